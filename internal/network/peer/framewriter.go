package peer

import (
	"net"
	"syscall"
	"time"
)

// These limits keep each write short and a connection's buffers small.
const (
	maxBatchMessages = 256
	maxBatchBytes    = 256 << 10 // a larger message is written alone
	// Payloads up to maxCopyBytes are copied after their header, which is cheaper than passing another
	// buffer to writev.
	maxCopyBytes = 4 << 10
	// maxInlineWrites and maxInlineBytes limit the number and size of the writes made by a caller of
	// Flush.
	maxInlineWrites = 3
	maxInlineBytes  = maxBatchBytes
)

// frameWriter writes batches of messages to a connection. busy is guarded by link.mu. The goroutine
// that sets busy owns the writer until it clears busy or calls handOff.
type frameWriter struct {
	*session
	raw      syscall.RawConn // nil if nonblocking writes are unsupported
	link     *link
	handoffs chan struct{} // passes ownership to the link's goroutine
	busy     bool

	batch     []message // dequeued but not completely written
	bytes     int       // total payload size in batch
	scratch   []byte    // headers and small payloads
	buffers   net.Buffers
	unwritten net.Buffers // the suffix of buffers that remains to be written

	writevFunc func(fd uintptr) bool // the writev method value, cached to avoid an allocation
	written    int                   // result of the last writev
}

func newFrameWriter(l *link, s *session) *frameWriter {
	w := &frameWriter{session: s, raw: rawConn(s.conn), link: l, handoffs: make(chan struct{}, 1)}
	w.writevFunc = w.writev
	if s.tlsBuffer != nil {
		s.tlsBuffer.startBuffering()
	}
	return w
}

// handOff passes ownership to the link's goroutine. It never blocks, because only the single owner
// sends on the buffered channel.
func (w *frameWriter) handOff() { w.handoffs <- struct{}{} }

// encodeBatch frames the batch into w.buffers, and encrypts it if TLS is enabled.
func (w *frameWriter) encodeBatch() {
	need := len(w.batch) * headerBytes
	for _, m := range w.batch {
		if len(m.payload) <= maxCopyBytes {
			need += len(m.payload)
		}
	}
	if cap(w.scratch) < need {
		w.scratch = make([]byte, 0, need) // must not be reallocated below, because buffers alias it
	}
	scratch := w.scratch[:0]
	start := 0 // scratch[start:] has not been added to w.buffers yet
	w.buffers = w.buffers[:0]
	for _, m := range w.batch {
		scratch = w.tagger.appendHeader(scratch, m.kind, m.payload)
		if len(m.payload) <= maxCopyBytes {
			scratch = append(scratch, m.payload...)
			continue
		}
		w.buffers = append(w.buffers, scratch[start:], m.payload)
		start = len(scratch)
	}
	if start < len(scratch) {
		w.buffers = append(w.buffers, scratch[start:])
	}
	w.scratch = scratch
	if w.tlsBuffer != nil {
		for _, p := range w.buffers {
			w.stream.Write(p) // writes to tlsBuffer; the reading goroutine detects TLS failures
		}
		clear(w.buffers)
		w.buffers = append(w.buffers[:0], w.tlsBuffer.take())
	}
	w.unwritten = w.buffers
}

// finishBatch counts the batch as sent and releases its payloads.
func (w *frameWriter) finishBatch() {
	w.link.stats.sentMessages.Add(uint64(len(w.batch)))
	w.link.stats.sentBytes.Add(uint64(len(w.batch)*headerBytes + w.bytes))
	clear(w.batch)
	clear(w.buffers)
	w.batch = w.batch[:0]
	w.unwritten = nil
}

// writeNonblocking writes as much of the batch as the socket accepts immediately, and reports whether
// that was all of it. It also returns false on an error, which writeBlocking then reports.
func (w *frameWriter) writeNonblocking() bool {
	w.encodeBatch()
	if !w.tryWrite() {
		return false
	}
	w.finishBatch()
	return true
}

// writeBlocking writes the batch, or the remainder left by writeNonblocking.
func (w *frameWriter) writeBlocking() error {
	if len(w.unwritten) == 0 {
		w.encodeBatch()
	}
	w.conn.SetWriteDeadline(w.link.transport.writeDeadline(w.bytes))
	if _, err := w.unwritten.WriteTo(w.conn); err != nil {
		return err
	}
	w.conn.SetWriteDeadline(time.Time{})
	w.finishBatch()
	return nil
}
