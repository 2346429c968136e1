package freeport

import (
	"slices"
	"sync"
	"testing"
)

// TestPortsAreReserved checks that no port is returned twice, even if nothing listens on it.
func TestPortsAreReserved(t *testing.T) {
	var mu sync.Mutex
	var ports []int
	var wg sync.WaitGroup
	for range 10 {
		wg.Go(func() {
			for range 20 {
				base, err := Block(40)
				if err != nil {
					t.Error(err)
					return
				}
				mu.Lock()
				for port := base; port < base+40; port++ {
					ports = append(ports, port)
				}
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	slices.Sort(ports)
	if n := len(slices.Compact(slices.Clone(ports))); n != len(ports) {
		t.Errorf("got %d distinct ports, want %d", n, len(ports))
	}
}
