// Package faultproxy implements a TCP proxy that injects network faults without root privileges.
// Tests and quipu simulate use it to cut connections, stall them, and lose requests or responses.
package faultproxy

import (
	"context"
	"net"
	"sync"
)

// State determines how a Proxy treats all of its connections.
type State int

const (
	// Open forwards data.
	Open State = iota
	// Cut closes existing connections, and closes new connections as soon as they are accepted.
	Cut
	// Stalled keeps connections open and holds their data until the state changes.
	Stalled
)

// Direction is the direction in which data crosses a Proxy.
type Direction int

// The two directions of a connection.
const (
	ToServer Direction = iota
	ToClient
)

// DropFunc is called, possibly concurrently, for each read on the connection from the given client
// address. If it returns true, the proxy discards the data and closes the connection. Dropping
// data ToServer loses a request. Dropping data ToClient loses a response. All calls for one
// connection receive the same client pointer, so it can serve as a map key.
type DropFunc func(client net.Addr, direction Direction) bool

// Proxy forwards connections to one server. It is safe for concurrent use.
type Proxy struct {
	listener net.Listener
	server   string
	drop     DropFunc
	wg       sync.WaitGroup

	mu      sync.Mutex
	state   State
	changed chan struct{}      // closed and replaced by Set
	conns   context.Context    // the parent of every connection's context; done while the proxy is Cut
	cut     context.CancelFunc // cancels conns
}

// Listen starts an Open proxy to server (host:port) on a free loopback port. drop may be nil.
func Listen(server string, drop DropFunc) (*Proxy, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	return New(listener, server, drop), nil
}

// New is like Listen, but takes ownership of an existing listener.
func New(listener net.Listener, server string, drop DropFunc) *Proxy {
	p := &Proxy{listener: listener, server: server, drop: drop, changed: make(chan struct{})}
	p.conns, p.cut = context.WithCancel(context.Background())
	p.wg.Go(p.accept)
	return p
}

// Addr returns the host:port that clients connect to.
func (p *Proxy) Addr() string { return p.listener.Addr().String() }

// Set changes the state of existing and future connections.
func (p *Proxy) Set(state State) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.state = state
	close(p.changed)
	p.changed = make(chan struct{})
	if state == Cut {
		p.cut()
	} else if p.conns.Err() != nil {
		p.conns, p.cut = context.WithCancel(context.Background())
	}
}

// Close closes the listener and all connections, and waits for the proxy's goroutines to exit.
func (p *Proxy) Close() {
	p.listener.Close()
	p.Set(Cut)
	p.wg.Wait()
}

func (p *Proxy) accept() {
	for {
		client, err := p.listener.Accept()
		if err != nil {
			return
		}
		p.wg.Go(func() { p.serve(client) })
	}
}

func (p *Proxy) serve(client net.Conn) {
	defer client.Close()
	p.mu.Lock()
	ctx, cancel := context.WithCancel(p.conns)
	p.mu.Unlock()
	defer cancel()

	server, err := new(net.Dialer).DialContext(ctx, "tcp", p.server)
	if err != nil {
		return // The server is down or the proxy is Cut. The client sees a closed connection.
	}
	defer server.Close()
	for _, direction := range []Direction{ToServer, ToClient} {
		p.wg.Go(func() {
			defer cancel()
			p.forward(ctx, client, server, direction)
		})
	}
	<-ctx.Done()
}

// forward copies data in one direction until the connection closes or data is dropped.
func (p *Proxy) forward(ctx context.Context, client, server net.Conn, direction Direction) {
	src, dst := client, server
	if direction == ToClient {
		src, dst = server, client
	}
	buf := make([]byte, 64<<10)
	for {
		n, readErr := src.Read(buf)
		if n == 0 || !p.waitWhileStalled(ctx) {
			return
		}
		if p.drop != nil && p.drop(client.RemoteAddr(), direction) {
			return
		}
		if _, err := dst.Write(buf[:n]); err != nil || readErr != nil {
			return
		}
	}
}

// waitWhileStalled blocks while the proxy is Stalled, and reports whether the connection that ctx
// belongs to is still open.
func (p *Proxy) waitWhileStalled(ctx context.Context) bool {
	for {
		p.mu.Lock()
		state, changed := p.state, p.changed
		p.mu.Unlock()
		if state != Stalled {
			return ctx.Err() == nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}
