package peer

import (
	"net"
	"sync"
)

// records stands between TLS and its socket. During the handshake it is the
// socket; from collect on, what TLS writes is kept until somebody takes it. So
// the goroutine that flushes encrypts, too, and never waits for the network.
type records struct {
	net.Conn

	mu         sync.Mutex
	collecting bool
	kept, free []byte
}

// collect is called when nobody writes.
func (r *records) collect() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.collecting = true
}

// Write is called by TLS: mostly under the hands of the one who sends, but also
// when the other side asks for new keys.
func (r *records) Write(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.collecting {
		return r.Conn.Write(p)
	}
	r.kept = append(r.kept, p...)
	return len(p), nil
}

// take returns what was kept; it stays unchanged until the next take.
func (r *records) take() []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	taken := r.kept
	if cap(r.free) > 2*writeBytes { // one large message needed it
		r.free = nil
	}
	r.kept, r.free = r.free[:0], taken
	return taken
}
