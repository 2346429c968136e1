// Package rpc implements requests and responses between the nodes of a table store, on the persistent
// connections of package peer.
//
// A node needs no list of its peers. It dials a peer on the first call, and its hello carries the address that
// the peer dials to respond. Each message is an 8-byte call ID followed by the request or response.
package rpc

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/network/peer"
)

const (
	// MaxBytes is the maximum size of a request or a response.
	MaxBytes = peer.MaxMessageBytes - callIDBytes

	// protocolVersion must change when a node could misread the messages of another release.
	protocolVersion = 1

	kindRequest, kindResponse = 1, 2
	callIDBytes               = 8

	// responseTimeout is how long a response waits for the connection to the caller.
	responseTimeout = 5 * time.Second
	// idleTimeout is how long a disconnected peer is redialed after its last use.
	idleTimeout = 10 * time.Second
)

// Endpoint identifies one process.
type Endpoint struct {
	// ID is random and not zero. A restarted node has a new ID.
	ID   uint64
	Node string
	Addr string
}

// Handler returns the response to a request from the process with the given ID. It is called concurrently, and
// must limit the number of calls that it lets wait.
type Handler func(from uint64, request []byte) (response []byte)

// Transport makes and serves calls. It is safe for concurrent use, and stops when its peer.Transport is closed.
type Transport struct {
	// HandleOtherCall, if not nil, handles the requests of peer.Transport.Call, which this package does not use. It
	// reports whether it recognized the request, and must be set before Serve.
	HandleOtherCall func(request []byte) (response []byte, ok bool)

	peers  *peer.Transport
	logger *slog.Logger

	// Set by Serve.
	cluster [16]byte
	self    Endpoint
	handle  Handler

	mu       sync.Mutex
	remotes  map[uint64]*remote
	lastCall uint64
}

// remote is the state of one peer. It is guarded by Transport.mu.
type remote struct {
	addr      string
	connected bool        // the peer has a connection to this node
	rejection string      // the last reason that was logged
	idle      *time.Timer // removes the peer, unless it is connected
	// calls holds the channels of the calls that wait for a response. A channel is closed if the connection is lost.
	calls map[uint64]chan []byte
}

// New returns a Transport that uses peers exclusively. The caller must not call peers.Serve.
func New(peers *peer.Transport) *Transport {
	return &Transport{peers: peers, logger: peers.Logger, remotes: make(map[uint64]*remote)}
}

// Serve starts handling requests from the nodes of the cluster. It must be called once, before Call.
func (t *Transport) Serve(cluster [16]byte, self Endpoint, handle Handler) {
	t.cluster, t.self, t.handle = cluster, self, handle
	t.peers.Serve(peerHandler{t})
}

// Call sends a request once, and waits for the response until ctx is done. If the error matches peer.ErrNotSent,
// the peer will never handle the request.
func (t *Transport) Call(ctx context.Context, to Endpoint, request []byte) ([]byte, error) {
	responses := make(chan []byte, 1)
	t.mu.Lock()
	r := t.use(to)
	t.lastCall++
	id := t.lastCall
	r.calls[id] = responses
	t.mu.Unlock()
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		delete(r.calls, id)
	}()

	if err := t.send(ctx, to.ID, kindRequest, id, request); err != nil {
		return nil, err
	}
	select {
	case response, ok := <-responses:
		if !ok {
			return nil, fmt.Errorf("%w: connection from %s closed", peer.ErrNoResponse, to.Addr)
		}
		return response, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("%w from %s: %w", peer.ErrNoResponse, to.Addr, ctx.Err())
	}
}

func (t *Transport) send(ctx context.Context, to uint64, kind uint8, callID uint64, body []byte) error {
	message := binary.LittleEndian.AppendUint64(make([]byte, 0, callIDBytes+len(body)), callID)
	return t.peers.SendWhenConnected(ctx, to, kind, append(message, body...))
}

// use returns the state of a peer, and starts dialing the peer if it is new. t.mu must be held.
func (t *Transport) use(e Endpoint) *remote {
	r := t.remotes[e.ID]
	switch {
	case r == nil:
		r = &remote{addr: e.Addr, calls: make(map[uint64]chan []byte)}
		r.idle = time.AfterFunc(idleTimeout, func() { t.removeIfDisconnected(e.ID) })
		t.remotes[e.ID] = r
		t.updatePeers()
	case !r.connected:
		r.idle.Reset(idleTimeout)
	}
	return r
}

func (t *Transport) removeIfDisconnected(id uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.remotes[id]; r != nil && !r.connected {
		delete(t.remotes, id)
		t.updatePeers()
	}
}

// updatePeers passes the addresses to the peer transport. t.mu must be held.
func (t *Transport) updatePeers() {
	addrs := make(map[uint64]string, len(t.remotes))
	for id, r := range t.remotes {
		addrs[id] = r.addr
	}
	t.peers.SetPeers(addrs)
}

// hello is the first message of a connection, encoded as JSON.
type hello struct {
	Protocol int
	Cluster  [16]byte
	From     Endpoint
	To       uint64
}

// peerHandler implements peer.Handler.
type peerHandler struct{ *Transport }

func (t peerHandler) Hello(to uint64) []byte {
	data, _ := json.Marshal(hello{protocolVersion, t.cluster, t.self, to}) // cannot fail for these types
	return data
}

func (t peerHandler) HandleHello(data []byte) (uint64, error) {
	var h hello
	switch err := json.Unmarshal(data, &h); {
	case err != nil || h.Protocol == 0:
		return 0, errors.New("this node uses a table store, but the dialer does not")
	case h.Protocol != protocolVersion:
		return 0, fmt.Errorf("the dialer uses forwarding protocol %d, but this node uses %d", h.Protocol, protocolVersion)
	case h.Cluster != t.cluster:
		return 0, fmt.Errorf("the dialer belongs to cluster %x, but this node belongs to %x", h.Cluster, t.cluster)
	case h.To != t.self.ID:
		return 0, fmt.Errorf("this address belongs to another incarnation or node (%s)", t.self.Node)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.use(h.From)
	return h.From.ID, nil
}

func (t peerHandler) HelloRejected(to uint64, reason string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.remotes[to]; r != nil && r.rejection != reason {
		r.rejection = reason
		t.logger.Warn("peer rejected connection", "addr", r.addr, "reason", reason)
	}
}

func (t peerHandler) ConnectionChanged(from uint64, connected bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	r := t.remotes[from]
	if r == nil {
		return
	}
	if r.connected = connected; !connected {
		r.idle.Reset(idleTimeout)
		for _, responses := range r.calls {
			close(responses)
		}
		clear(r.calls)
	}
}

func (t peerHandler) Receive(from uint64, kind uint8, message []byte, _ bool) {
	if len(message) < callIDBytes {
		return
	}
	id, body := binary.LittleEndian.Uint64(message), message[callIDBytes:]
	switch kind {
	case kindRequest:
		go func() {
			response := t.handle(from, body)
			ctx, cancel := context.WithTimeout(context.Background(), responseTimeout)
			defer cancel()
			_ = t.send(ctx, from, kindResponse, id, response) // on failure, the caller times out
		}()
	case kindResponse:
		t.mu.Lock()
		defer t.mu.Unlock()
		if r := t.remotes[from]; r != nil && r.calls[id] != nil {
			r.calls[id] <- body
			delete(r.calls, id)
		}
	}
}

func (t peerHandler) HandleCall(_ context.Context, request []byte) ([]byte, error) {
	if t.HandleOtherCall != nil {
		if response, ok := t.HandleOtherCall(request); ok {
			return response, nil
		}
	}
	return nil, errors.New("this node uses a table store: other nodes join it through the database")
}
