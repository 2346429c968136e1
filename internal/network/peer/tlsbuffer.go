package peer

import (
	"bufio"
	"net"
	"os"
	"slices"
	"sync"
)

// tlsBuffer sits between a tls.Conn and its socket, so that TLS can be used without blocking. It passes
// reads and writes through during the handshake.
//
// After startBuffering, it holds writes in memory. This lets the caller of Flush encrypt without waiting
// for the network.
//
// After startReadAhead, it reads many TLS records with one system call. A tls.Conn returns one record at
// a time and does not report whether it has more, so the receiver finds out by setting bufferedOnly.
type tlsBuffer struct {
	net.Conn

	// The reading goroutine owns these fields.
	readAhead    *bufio.Reader
	bufferedOnly bool // Read fails instead of reading from the socket

	mu             sync.Mutex
	buffering      bool
	pending, spare []byte
}

func (b *tlsBuffer) startReadAhead() { b.readAhead = bufio.NewReaderSize(b.Conn, readBufferBytes) }

// Read is called by tls.Conn.
func (b *tlsBuffer) Read(p []byte) (int, error) {
	switch {
	case b.readAhead == nil:
		return b.Conn.Read(p)
	case b.bufferedOnly && b.readAhead.Buffered() == 0:
		return 0, os.ErrDeadlineExceeded // a tls.Conn can continue reading after a timeout
	}
	return b.readAhead.Read(p)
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

// reserve makes space for the encrypted form of the given number of bytes.
func (b *tlsBuffer) reserve(bytes int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pending = slices.Grow(b.pending, bytes+bytes/256) // TLS adds 22 bytes per 16 KiB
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
