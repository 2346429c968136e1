// Package peer keeps the connections between the nodes of a cluster and carries
// messages over them.
//
// Messages are like datagrams: any may be lost, when a connection breaks or a
// queue is full, and the protocols above (package raftstore) tolerate that.
// Those of one connection arrive in the order in which they were sent, each
// whole and unchanged. Besides, Call asks a node one question, as a node does
// that is no member yet.
//
// Each node opens one connection to each of its peers, sends on it, and
// receives on those that the others opened. Nothing is read from a connection
// before both sides have proved themselves (handshake.go); then the one who
// dialled says who it is, which the Handler judges.
//
// Messages are written by the goroutine that calls Flush and received on the
// goroutine that reads: nothing passes between goroutines on the way from one
// node's code to the other's. Only what the network does not take at once is
// written by a goroutine of the connection.
package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
)

// Handler is what a node does with what others send. Its methods are called
// concurrently, and none may call Close.
type Handler interface {
	// Hello is what this node says of itself on each connection that it opens,
	// at most MaxHelloBytes.
	Hello(to uint64) []byte
	// Greet judges the hello of a node that has connected: its id, or an error
	// whose text is sent back before the connection is closed.
	Greet(hello []byte) (from uint64, err error)
	// Refused is told that a peer has refused this node's hello, and why: what its
	// Greet said. The other side had proved itself.
	Refused(to uint64, reason string)
	// Receive takes a message from an accepted peer; payload belongs to the
	// callee. One goroutine at a time calls it for each peer; while it works
	// the next messages wait in the socket. more: the next one has arrived, and
	// follows at once, so that what both want can be done together.
	Receive(from uint64, kind uint8, payload []byte, more bool)
	// Answer answers a Call, of a node that need not be a member. Its context
	// ends when the caller has gone.
	Answer(ctx context.Context, request []byte) ([]byte, error)
}

// Transport sends and receives. All methods but Serve may be called at any
// time by any goroutine.
type Transport struct {
	settings
	listener net.Listener
	handler  Handler
	peers    atomic.Pointer[[]*link] // replaced, never changed

	ctx   context.Context // ends with Close
	close context.CancelFunc
	tasks sync.WaitGroup

	mu      sync.Mutex
	serving bool
	closed  bool
	gate
}

// Listen opens the port for other nodes. They are served from Serve on.
func Listen(cfg Config) (*Transport, error) {
	s, err := cfg.complete()
	if err != nil {
		return nil, err
	}
	if cfg.Listen == "" {
		return nil, errors.New("peer: no address to listen on")
	}
	lc := net.ListenConfig{KeepAliveConfig: s.keepAlive()}
	listener, err := lc.Listen(context.Background(), "tcp", cfg.Listen)
	if err != nil {
		return nil, fmt.Errorf("listen for other nodes: %w", err)
	}
	t := &Transport{settings: s, listener: listener, gate: newGate()}
	t.ctx, t.close = context.WithCancel(context.Background())
	t.peers.Store(new([]*link))
	return t, nil
}

// Addr is the address that the transport listens on.
func (t *Transport) Addr() string { return t.listener.Addr().String() }

// Serve begins to accept and to open connections. It returns at once and is
// called once.
func (t *Transport) Serve(h Handler) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return
	}
	t.handler, t.serving = h, true
	t.tasks.Go(t.accept)
	for _, l := range *t.peers.Load() {
		t.start(l)
	}
}

// start runs a link; t.mu is held.
func (t *Transport) start(l *link) {
	if t.serving && !t.closed {
		t.tasks.Go(l.run)
	}
}

// SetPeers says to whom connections are kept: id → address. It replaces what
// was said before: connections to others are closed, in both directions, and a
// peer whose address has changed is connected to anew. It waits for nothing.
func (t *Transport) SetPeers(peers map[uint64]string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	former := *t.peers.Load()
	var next []*link
	for _, l := range former {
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
	for id, addr := range peers {
		if find(next, id) != nil {
			continue
		}
		tally := new(tally)
		if l := find(former, id); l != nil {
			tally = l.tally
		} else if s := t.senders[id]; s != nil {
			tally = s.tally
		}
		l := newLink(t, id, addr, tally)
		next = append(next, l)
		t.start(l)
	}
	t.peers.Store(&next)
}

// find is a search through a handful.
func find(links []*link, id uint64) *link {
	for _, l := range links {
		if l.id == id {
			return l
		}
	}
	return nil
}

// Send queues a message; it never blocks and makes no system call. Nobody may
// change the payload any more, and the transport does not either. If the peer's queue is full, or there is no
// connection to it, the message is dropped.
func (t *Transport) Send(to uint64, kind uint8, payload []byte) {
	if l := find(*t.peers.Load(), to); l != nil {
		l.send(message{kind: kind, payload: payload})
	}
}

// Flush writes what Send queued, on the caller's goroutine unless somebody is
// writing to that peer already. It does not wait for the network.
func (t *Transport) Flush() {
	for _, l := range *t.peers.Load() {
		l.flush()
	}
}

// Close sends what the network takes at once, closes all connections and
// returns when no method of the Handler runs any more.
func (t *Transport) Close() error {
	t.Flush()
	t.mu.Lock()
	first := !t.closed
	t.closed = true
	t.mu.Unlock()
	var err error
	if first {
		t.close()
		err = t.listener.Close()
		t.closeAccepted()
	}
	t.tasks.Wait()
	return err
}
