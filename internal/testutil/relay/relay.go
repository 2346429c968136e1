// Package relay stands between a client and the servers of others that it uses. Tests cut
// it, or have it go silent. Only tests call it.
package relay

import (
	"net"
	"sync"
	"testing"
)

// Relay leads to some servers.
type Relay struct {
	// Endpoints are where the client connects, one for each server.
	Endpoints []string

	mu      sync.Mutex
	state   State
	changed chan struct{} // closed at the next change of state
	conns   map[net.Conn]bool
	running sync.WaitGroup
}

// State says what becomes of what is sent.
type State int

const (
	Open   State = iota
	Cut          // connections are closed, also new ones as soon as they are made
	Silent       // connections stand, and what is sent waits
	gone
)

// New returns an open one that ends with the test.
func New(t testing.TB, servers []string) *Relay {
	t.Helper()
	r := &Relay{changed: make(chan struct{}), conns: make(map[net.Conn]bool)}
	var listeners []net.Listener
	for _, server := range servers {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		listeners = append(listeners, listener)
		r.Endpoints = append(r.Endpoints, listener.Addr().String())
		r.running.Go(func() { r.accept(listener, server) })
	}
	t.Cleanup(func() {
		for _, listener := range listeners {
			listener.Close()
		}
		r.Set(gone)
		r.running.Wait()
	})
	return r
}

// Set changes its state, also for the connections that stand.
func (r *Relay) Set(state State) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.state = state
	close(r.changed)
	r.changed = make(chan struct{})
	if state == Cut || state == gone {
		for c := range r.conns {
			c.Close()
		}
	}
}

// add reports whether the connection may stand.
func (r *Relay) add(c net.Conn) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.state == Cut || r.state == gone {
		c.Close()
		return false
	}
	r.conns[c] = true
	return true
}

func (r *Relay) remove(c net.Conn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c.Close()
	delete(r.conns, c)
}

func (r *Relay) accept(listener net.Listener, server string) {
	for {
		client, err := listener.Accept()
		if err != nil {
			return
		}
		if !r.add(client) {
			continue
		}
		r.running.Go(func() {
			defer r.remove(client)
			served, err := net.Dial("tcp", server)
			if err != nil || !r.add(served) {
				return // that server is down
			}
			defer r.remove(served)
			r.running.Go(func() { r.pass(served, client) })
			r.pass(client, served)
		})
	}
}

// pass passes on what one side sends, until a side has gone.
func (r *Relay) pass(from, to net.Conn) {
	defer from.Close()
	defer to.Close()
	buf := make([]byte, 16<<10)
	for {
		n, err := from.Read(buf)
		if err != nil {
			return
		}
		r.speak()
		if _, err := to.Write(buf[:n]); err != nil {
			return
		}
	}
}

// speak waits while the relay is silent.
func (r *Relay) speak() {
	for {
		r.mu.Lock()
		state, changed := r.state, r.changed
		r.mu.Unlock()
		if state != Silent {
			return
		}
		<-changed
	}
}
