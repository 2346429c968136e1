// Package peer implements the transport between the nodes of a cluster.
//
// Delivery is best effort. Messages are lost if a connection breaks or a queue is full, which the
// protocols in package raftstore tolerate. Messages on one connection arrive intact and in order. The
// package also provides Call, a single request and response on its own connection, which a node can
// use before it is a member.
//
// Message connections are unidirectional: a node dials each peer to send, and receives on the
// connections that its peers dialed. Every connection uses TLS 1.3 with certificates on both sides (see
// Credentials). The dialer then identifies itself in a hello message, which the listener's Handler accepts
// or rejects.
//
// To keep latency low, the common path has no handoff between goroutines. The caller of Flush writes
// to the socket, and the goroutine that reads a message also runs the Handler. A background goroutine
// writes only the data that the socket does not accept immediately.
package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
)

// Handler connects a Transport to the node. Its methods are called concurrently and must not call
// Transport.Close.
type Handler interface {
	// Hello returns the message that identifies this node on a new outbound connection. It must not
	// exceed MaxHelloBytes.
	Hello(to uint64) []byte
	// HandleHello validates the hello on an inbound connection and returns the sender's ID. If it
	// returns an error, the transport sends the error text to the dialer and closes the connection.
	HandleHello(hello []byte) (from uint64, err error)
	// HelloRejected is called when an authenticated peer rejects this node's hello. reason is the text
	// of the error from the peer's HandleHello.
	HelloRejected(to uint64, reason string)
	// ConnectionChanged is called before the first message of a peer's connection and after the last.
	// Calls for one peer are sequential.
	ConnectionChanged(from uint64, connected bool)
	// Receive handles a message and takes ownership of payload. Calls for one peer are sequential, and
	// later messages wait in the socket. If more is true, the next message has already arrived, so the
	// handler can defer work and process both together.
	Receive(from uint64, kind uint8, payload []byte, more bool)
	// HandleCall returns the response to a Call. The caller need not be a cluster member. ctx is
	// canceled when the caller disconnects.
	HandleCall(ctx context.Context, request []byte) ([]byte, error)
}

// Transport exchanges messages with a node's peers. It is safe for concurrent use.
type Transport struct {
	settings
	listener net.Listener
	handler  Handler
	peers    atomic.Pointer[[]*link] // copy on write

	ctx    context.Context // canceled by Close
	cancel context.CancelFunc
	tasks  sync.WaitGroup

	mu      sync.Mutex
	serving bool
	closed  bool
	inbound
}

// Listen opens the peer port. The transport handles no connections until Serve is called. ctx limits only
// the lookup of the listen address.
func Listen(ctx context.Context, cfg Config) (*Transport, error) {
	s, err := cfg.resolve()
	if err != nil {
		return nil, err
	}
	if cfg.Listen == "" {
		return nil, errors.New("peer: listen address is required")
	}
	lc := net.ListenConfig{KeepAliveConfig: s.keepAlive()}
	listener, err := lc.Listen(ctx, "tcp", cfg.Listen)
	if err != nil {
		return nil, fmt.Errorf("listen for peers: %w", err)
	}
	t := &Transport{settings: s, listener: listener, inbound: newInbound()}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.peers.Store(new([]*link))
	return t, nil
}

// Addr returns the address that the transport listens on.
func (t *Transport) Addr() string { return t.listener.Addr().String() }

// Serve starts accepting and dialing connections in the background. Call it only once.
func (t *Transport) Serve(h Handler) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return
	}
	t.handler, t.serving = h, true
	t.tasks.Go(t.acceptLoop)
	for _, l := range *t.peers.Load() {
		t.startLink(l)
	}
}

// startLink starts the link's goroutine if the transport is serving. The caller holds t.mu.
func (t *Transport) startLink(l *link) {
	if t.serving && !t.closed {
		t.tasks.Go(l.run)
	}
}

// SetPeers replaces the set of peers, given as a map from ID to address. It closes the connections to
// and from removed peers, and redials peers whose address changed. It does not block.
func (t *Transport) SetPeers(peers map[uint64]string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	previous := *t.peers.Load()
	var next []*link

	// Keep the links whose address is unchanged, and stop the others.
	for _, l := range previous {
		addr, ok := peers[l.id]
		if ok && addr == l.addr {
			next = append(next, l)
			continue
		}
		l.stop()
		if s := t.senders[l.id]; s != nil && !ok {
			s.conn.Close()
		}
	}

	// Start the missing links. A peer that is already known keeps its statistics.
	for id, addr := range peers {
		if findLink(next, id) != nil {
			continue
		}
		stats := new(peerStats)
		if l := findLink(previous, id); l != nil {
			stats = l.stats
		} else if s := t.senders[id]; s != nil {
			stats = s.stats
		}
		l := newLink(t, id, addr, stats)
		next = append(next, l)
		t.startLink(l)
	}
	t.peers.Store(&next)
}

// findLink returns the link to the given peer, or nil. Clusters are small enough for a linear search.
func findLink(links []*link, id uint64) *link {
	for _, l := range links {
		if l.id == id {
			return l
		}
	}
	return nil
}

// Send queues a message for the next Flush, without blocking or making a system call. The caller must
// not modify payload afterward, and the transport never does. The message is dropped if the peer is
// not connected, its queue is full, or payload exceeds MaxMessageBytes.
func (t *Transport) Send(to uint64, kind uint8, payload []byte) {
	if l := findLink(*t.peers.Load(), to); l != nil {
		l.send(message{kind: kind, payload: payload})
	}
}

// SendWhenConnected is like Send followed by Flush, but first waits until the peer is connected or ctx is
// done. If it returns an error, which matches ErrNotSent, the message was dropped. Otherwise the message
// may still be lost.
func (t *Transport) SendWhenConnected(ctx context.Context, to uint64, kind uint8, payload []byte) error {
	l := findLink(*t.peers.Load(), to)
	if l == nil {
		return fmt.Errorf("%w: unknown peer %d", ErrNotSent, to)
	}
	l.waitConnected(ctx)
	if !l.send(message{kind: kind, payload: payload}) {
		return fmt.Errorf("%w: %s is not connected, or its queue is full", ErrNotSent, l.addr)
	}
	l.flush()
	return nil
}

// Flush writes the queued messages without waiting for the network. It writes on the caller's
// goroutine, unless another goroutine is already writing to the same peer.
func (t *Transport) Flush() {
	for _, l := range *t.peers.Load() {
		l.flush()
	}
}

// Close flushes once, closes all connections, and waits for running Handler methods to return.
func (t *Transport) Close() error {
	t.Flush()
	t.mu.Lock()
	first := !t.closed
	t.closed = true
	t.mu.Unlock()
	var err error
	if first {
		t.cancel()
		err = t.listener.Close()
		t.closeAccepted()
	}
	t.tasks.Wait()
	return err
}
