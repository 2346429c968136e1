package leasetest

import "testing"

// TestMemory checks that the reference implementation passes the conformance tests.
func TestMemory(t *testing.T) {
	Run(t, func(*testing.T) Harness {
		m := NewMemory()
		return Harness{Service: m, Expire: m.Expire, SetPartitioned: m.SetPartitioned}
	})
}
