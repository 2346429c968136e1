package peer

import (
	"net"
	"sync"
)

// tlsBuffer sits between a tls.Conn and its socket. It passes writes through during the handshake, and
// holds them in memory after startBuffering. This lets the caller of Flush encrypt without blocking on
// the network.
type tlsBuffer struct {
	net.Conn

	mu             sync.Mutex
	buffering      bool
	pending, spare []byte
}

// startBuffering switches to buffered writes. No write may be in progress.
func (b *tlsBuffer) startBuffering() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.buffering = true
}

// Write is called by tls.Conn, usually on the sending goroutine. The reading goroutine also calls it
// when the peer requests a key update.
func (b *tlsBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.buffering {
		return b.Conn.Write(p)
	}
	b.pending = append(b.pending, p...)
	return len(p), nil
}

// take removes and returns the buffered bytes. The slice is valid until the next call.
func (b *tlsBuffer) take() []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	data := b.pending
	if cap(b.spare) > 2*maxBatchBytes { // do not retain a buffer that grew for one large message
		b.spare = nil
	}
	b.pending, b.spare = b.spare[:0], data
	return data
}
