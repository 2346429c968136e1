package peer

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"
)

// After a connection has broken, or could not be made, the next attempt begins
// after a pause that grows from attempt to attempt.
const (
	firstPause   = 10 * time.Millisecond
	longestPause = 500 * time.Millisecond
	refusedPause = time.Second
	// steady is how long a connection must have lasted to count as good.
	steady = time.Second
)

// Kinds of the first frame on a connection, and of the answer to it.
const (
	kindHello   = 1
	kindRequest = 2

	kindAccepted = 1 // or the answer to a request
	kindRefused  = 2 // the payload says why
	kindBusy     = 3 // the request was not looked at
)

// message is one that waits in a queue.
type message struct {
	kind    uint8
	payload []byte
}

// link keeps the connection to one peer and what waits to be sent on it.
type link struct {
	t     *Transport
	id    uint64
	addr  string
	tally *tally
	ctx   context.Context
	stop  context.CancelFunc
	// retry ends a pause: the peer has been heard of.
	retry chan struct{}

	mu    sync.Mutex
	out   *outlet   // nil while not connected
	since time.Time // when that last changed
	queue []message
	bytes int // of the payloads in queue
}

func newLink(t *Transport, id uint64, addr string, tally *tally) *link {
	l := &link{t: t, id: id, addr: addr, tally: tally, retry: make(chan struct{}, 1)}
	l.ctx, l.stop = context.WithCancel(t.ctx)
	return l
}

func (l *link) send(m message) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.out == nil || len(l.queue) >= l.t.QueueMessages || l.bytes+len(m.payload) > l.t.QueueBytes || len(m.payload) > MaxMessageBytes {
		l.tally.dropped.Add(1)
		return
	}
	l.queue = append(l.queue, m)
	l.bytes += len(m.payload)
}

// take moves messages from the queue to the outlet, which has none and is the
// caller's; false if there are none. l.mu is held.
func (l *link) take(o *outlet) bool {
	n, bytes := 0, 0
	for n < len(l.queue) && n < writeMessages {
		size := len(l.queue[n].payload)
		if n > 0 && bytes+size > writeBytes {
			break
		}
		bytes += size
		n++
	}
	o.taken, o.bytes = append(o.taken[:0], l.queue[:n]...), bytes
	l.queue = slices.Delete(l.queue, 0, n)
	l.bytes -= bytes
	return n > 0
}

// flush writes what is queued unless somebody else is writing. It takes what
// was queued meanwhile, too, but only for some rounds; then, or when the
// network takes no more, the connection's own goroutine goes on.
func (l *link) flush() {
	l.mu.Lock()
	defer l.mu.Unlock()
	o := l.out
	if o == nil || o.busy || len(l.queue) == 0 {
		return
	}
	o.busy = true
	for round := 0; l.out == o && l.take(o); round++ {
		if round == callerRounds || o.bytes > callerBytes || o.raw == nil {
			o.handOver()
			return
		}
		l.mu.Unlock()
		done := o.writeNow()
		l.mu.Lock()
		if !done {
			o.handOver()
			return
		}
	}
	o.busy = false
}

// run keeps the connection until the link is stopped.
func (l *link) run() {
	pause := firstPause
	var last string
	for l.ctx.Err() == nil {
		began := time.Now()
		o, err := l.connect()
		tried := time.Since(began)
		if err == nil {
			l.t.Logger.Info("connected to peer", "peer", l.id, "addr", l.addr)
			began, last = time.Now(), ""
			err = l.serve(o)
			if time.Since(began) >= steady {
				pause = firstPause
			}
		}
		if l.ctx.Err() != nil {
			return
		}
		l.tally.failed(err)
		wait := pause/2 + rand.N(pause) - tried
		pause = min(2*pause, longestPause)
		var refused refusal
		cause := causeOf(err)
		if errors.As(err, &refused) {
			wait = refusedPause
			l.t.handler.Refused(l.id, string(refused)) // who knows whether it is worth a word
		} else if cause != last { // say it once, not at each attempt
			l.t.Logger.Warn("no connection to peer", "peer", l.id, "addr", l.addr, "err", err)
		}
		last = cause
		l.rest(wait)
	}
}

// causeOf leaves out the ports, which differ each time.
func causeOf(err error) string {
	var op *net.OpError
	if errors.As(err, &op) {
		err = op.Err
	}
	return err.Error()
}

// rest waits, less long if the peer is heard of.
func (l *link) rest(pause time.Duration) {
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-l.retry:
	case <-l.ctx.Done():
	}
}

// heard is told that the peer has connected to this node: so it lives.
func (l *link) heard() {
	select {
	case l.retry <- struct{}{}:
	default:
	}
}

// refusal is what a peer said when it refused a hello.
type refusal string

func (r refusal) Error() string { return "refused: " + string(r) }

func (l *link) connect() (*outlet, error) {
	s, err := l.t.dial(l.ctx, l.addr)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(l.ctx, func() { s.conn.Close() })
	defer stop()
	if err := l.introduce(s); err != nil {
		s.conn.Close()
		return nil, err
	}
	s.noDeadline()
	return newOutlet(l, s), nil
}

func (l *link) introduce(s *session) error {
	hello := l.t.handler.Hello(l.id)
	if len(hello) > MaxHelloBytes {
		return fmt.Errorf("this node's hello has %d bytes, the limit is %d", len(hello), MaxHelloBytes)
	}
	if err := s.write(kindHello, hello); err != nil {
		return err
	}
	kind, reason, err := s.in.next(MaxHelloBytes)
	switch {
	case err != nil:
		return fmt.Errorf("no answer to the hello: %w", err)
	case kind != kindAccepted:
		return refusal(reason)
	}
	return nil
}

// serve writes what is handed over until the connection breaks.
func (l *link) serve(o *outlet) error {
	stop := context.AfterFunc(l.ctx, func() { o.conn.Close() })
	defer stop()
	// Nothing comes on this connection: reading finds its end.
	var ended sync.WaitGroup
	broken := make(chan error, 1)
	ended.Go(func() {
		_, _, err := o.in.next(0)
		broken <- err
	})
	defer ended.Wait()
	defer o.conn.Close()

	l.mu.Lock()
	l.out, l.since = o, time.Now()
	l.mu.Unlock()
	defer l.disconnect(o)
	for {
		select {
		case err := <-broken:
			return fmt.Errorf("the connection broke: %w", err)
		case <-o.handed:
			if err := l.writeRest(o); err != nil {
				return fmt.Errorf("write: %w", err)
			}
		}
	}
}

// writeRest writes all that waits; the outlet was handed over to it.
func (l *link) writeRest(o *outlet) error {
	for {
		if err := o.write(); err != nil {
			return err
		}
		l.mu.Lock()
		if !l.take(o) {
			o.busy = false
			l.mu.Unlock()
			return nil
		}
		l.mu.Unlock()
	}
}

// disconnect drops what waits: it is older than the next connection.
func (l *link) disconnect(o *outlet) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.out, l.since = nil, time.Now()
	l.tally.dropped.Add(uint64(len(l.queue)))
	clear(l.queue)
	l.queue, l.bytes = l.queue[:0], 0
}
