package peer

import (
	"net"
	"syscall"
	"time"
)

// What one write takes: whoever writes is not held for long, and a connection
// needs little memory beside its queue.
const (
	writeMessages = 256
	writeBytes    = 256 << 10 // a larger message goes alone
	// copiedBytes: a smaller payload is copied behind its header, which costs
	// less than another piece for the kernel to gather.
	copiedBytes = 4 << 10
	// callerRounds and callerBytes bound what a caller of Flush writes.
	callerRounds = 3
	callerBytes  = writeBytes
)

// outlet is the sending end of a connection. busy is guarded by the link's
// lock; who has set it owns the rest until it hands over or clears it.
type outlet struct {
	*session
	raw    syscall.RawConn // nil: only write can be used
	link   *link
	handed chan struct{} // tells the connection's goroutine that it owns
	busy   bool

	taken  []message // from the queue, not yet sent
	bytes  int       // of their payloads
	small  []byte    // headers and small payloads
	pieces net.Buffers
	rest   net.Buffers // of pieces, what is not yet written

	try     func(fd uintptr) bool // tryOnce; made once, since making it takes memory
	written int                   // by try
}

func newOutlet(l *link, s *session) *outlet {
	o := &outlet{session: s, raw: rawConn(s.conn), link: l, handed: make(chan struct{}, 1)}
	o.try = o.tryOnce
	if s.records != nil {
		s.records.collect()
	}
	return o
}

// handOver makes the connection's goroutine the owner. It never blocks: there
// is one owner, so one at most to tell.
func (o *outlet) handOver() { o.handed <- struct{}{} }

// frame turns the taken messages into pieces to be written.
func (o *outlet) frame() {
	need := len(o.taken) * headerBytes
	for _, m := range o.taken {
		if len(m.payload) <= copiedBytes {
			need += len(m.payload)
		}
	}
	if cap(o.small) < need {
		o.small = make([]byte, 0, need) // below it must not move: pieces point into it
	}
	small, begun := o.small[:0], 0
	o.pieces = o.pieces[:0]
	for _, m := range o.taken {
		small = o.seal.appendHeader(small, m.kind, m.payload)
		if len(m.payload) <= copiedBytes {
			small = append(small, m.payload...)
			continue
		}
		o.pieces = append(o.pieces, small[begun:], m.payload)
		begun = len(small)
	}
	if begun < len(small) {
		o.pieces = append(o.pieces, small[begun:])
	}
	o.small = small
	if o.records != nil {
		for _, p := range o.pieces {
			o.inner.Write(p) // into memory; if TLS has ended, reading finds it
		}
		clear(o.pieces)
		o.pieces = append(o.pieces[:0], o.records.take())
	}
	o.rest = o.pieces
}

// sent counts what was taken and forgets it.
func (o *outlet) sent() {
	o.link.tally.sentMessages.Add(uint64(len(o.taken)))
	o.link.tally.sentBytes.Add(uint64(len(o.taken)*headerBytes + o.bytes))
	clear(o.taken)
	clear(o.pieces)
	o.taken, o.rest = o.taken[:0], nil
}

// writeNow writes what was taken as far as the network takes it at once; false
// if something is left, also if the connection is broken, which write will find.
func (o *outlet) writeNow() bool {
	o.frame()
	if !o.tryWrite() {
		return false
	}
	o.sent()
	return true
}

// write writes what was taken, or what writeNow left, and waits for it.
func (o *outlet) write() error {
	if len(o.rest) == 0 {
		o.frame()
	}
	o.conn.SetWriteDeadline(o.link.t.writeDeadline(o.bytes))
	if _, err := o.rest.WriteTo(o.conn); err != nil {
		return err
	}
	o.conn.SetWriteDeadline(time.Time{})
	o.sent()
	return nil
}
