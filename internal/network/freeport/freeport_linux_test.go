package freeport

import (
	"errors"
	"syscall"
	"testing"
)

// TestPortsAreReserved checks that a port cannot be returned twice, even if nothing listens on it.
//
// It reserves only a few ports, because the tests of other packages share the range.
func TestPortsAreReserved(t *testing.T) {
	const n = 3
	base, err := Block(n)
	if err != nil {
		t.Fatal(err)
	}
	for port := base; port < base+n; port++ {
		if err := reserveAll(port, 1); !errors.Is(err, syscall.EADDRINUSE) {
			t.Errorf("reserve port %d again: got %v, want EADDRINUSE", port, err)
		}
	}
}
