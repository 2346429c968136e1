package freeport

import (
	"net"
	"slices"
	"sync"
	"testing"
)

func TestAddr(t *testing.T) {
	addr, err := Addr()
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if port := l.Addr().(*net.TCPAddr).Port; port < first || port >= end {
		t.Errorf("port %d", port)
	}
}

// TestFoundOnce: nobody gets a port that another has found, though nobody listens there.
func TestFoundOnce(t *testing.T) {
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
		t.Errorf("%d ports, %d of them different", len(ports), n)
	}
}
