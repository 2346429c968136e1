package peer

import (
	"bufio"
	"syscall"
	"time"
)

// These limits keep each write short and a connection's buffers small.
const (
	maxBatchMessages = 256
	maxBatchBytes    = 256 << 10 // a larger message is written alone
	// recordBytes is the largest payload of a TLS record.
	recordBytes = 16 << 10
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

	batch     []message     // dequeued but not completely written
	bytes     int           // total payload size in batch
	records   *bufio.Writer // combines small frames into one TLS record
	unwritten []byte        // the part of the encrypted batch that remains to be written

	writeFunc func(fd uintptr) bool // the writeFD method value, cached to avoid an allocation
}

func newFrameWriter(l *link, s *session) *frameWriter {
	w := &frameWriter{
		session: s, raw: rawConn(s.conn), link: l, handoffs: make(chan struct{}, 1),
		records: bufio.NewWriterSize(s.stream, recordBytes),
	}
	w.writeFunc = w.writeFD
	s.tlsBuffer.startBuffering()
	return w
}

// handOff passes ownership to the link's goroutine. It never blocks, because only the single owner
// sends on the buffered channel.
func (w *frameWriter) handOff() { w.handoffs <- struct{}{} }

// encodeBatch frames and encrypts the batch into w.unwritten. Writes to tlsBuffer succeed, so it fails
// only after TLS has detected corrupt input.
func (w *frameWriter) encodeBatch() error {
	w.tlsBuffer.reserve(len(w.batch)*headerBytes + w.bytes)
	for _, m := range w.batch {
		w.records.Write(appendHeader(w.records.AvailableBuffer(), m.kind, len(m.payload)))
		w.records.Write(m.payload)
	}
	if err := w.records.Flush(); err != nil { // also reports an error from the writes above
		return err
	}
	w.unwritten = w.tlsBuffer.take()
	return nil
}

// finishBatch counts the batch as sent and releases its payloads.
func (w *frameWriter) finishBatch() {
	w.link.stats.sentMessages.Add(uint64(len(w.batch)))
	w.link.stats.sentBytes.Add(uint64(len(w.batch)*headerBytes + w.bytes))
	clear(w.batch)
	w.batch = w.batch[:0]
	w.unwritten = nil
}

// writeNonblocking writes as much of the batch as the socket accepts immediately, and reports whether
// that was all of it. It also returns false on an error, which writeBlocking then reports.
func (w *frameWriter) writeNonblocking() bool {
	if w.encodeBatch() != nil || w.raw.Write(w.writeFunc) != nil || len(w.unwritten) > 0 {
		return false
	}
	w.finishBatch()
	return true
}

// writeBlocking writes the batch, or the remainder left by writeNonblocking.
func (w *frameWriter) writeBlocking() error {
	if len(w.unwritten) == 0 {
		if err := w.encodeBatch(); err != nil {
			return err
		}
	}
	w.conn.SetWriteDeadline(w.link.transport.writeDeadline(w.bytes))
	if _, err := w.conn.Write(w.unwritten); err != nil {
		return err
	}
	w.conn.SetWriteDeadline(time.Time{})
	w.finishBatch()
	return nil
}
