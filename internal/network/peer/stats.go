package peer

import (
	"cmp"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Stats tells of one peer since it became one. A message that was being written
// when the connection broke counts neither as sent nor as dropped.
type Stats struct {
	ID   uint64
	Addr string
	// Connected says whether messages can be sent to it, and Since when that
	// last changed; zero if it never did.
	Connected bool
	Since     time.Time

	SentMessages, SentBytes         uint64
	ReceivedMessages, ReceivedBytes uint64
	// Dropped were not sent: the queue was full, or there was no connection.
	Dropped      uint64
	LastReceived time.Time

	// Refusal is how the peer last refused this node, and Failure why there
	// was no connection the last time; empty if that never happened.
	Refusal, Failure string
}

// tally counts for one peer.
type tally struct {
	sentMessages, sentBytes, receivedMessages, receivedBytes, dropped atomic.Uint64
	lastReceived                                                      atomic.Int64 // Unix time in ns

	mu               sync.Mutex
	refusal, failure string
}

func (c *tally) received(payloadBytes int) {
	c.receivedMessages.Add(1)
	c.receivedBytes.Add(uint64(headerBytes + payloadBytes))
	c.lastReceived.Store(time.Now().UnixNano())
}

func (c *tally) failed(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failure = err.Error()
	var r refusal
	if errors.As(err, &r) {
		c.refusal = string(r)
	}
}

// Stats tells of each peer, in the order of their ids.
func (t *Transport) Stats() []Stats {
	var all []Stats
	for _, l := range *t.peers.Load() {
		c := l.tally
		s := Stats{
			ID: l.id, Addr: l.addr,
			SentMessages: c.sentMessages.Load(), SentBytes: c.sentBytes.Load(),
			ReceivedMessages: c.receivedMessages.Load(), ReceivedBytes: c.receivedBytes.Load(),
			Dropped: c.dropped.Load(),
		}
		if ns := c.lastReceived.Load(); ns != 0 {
			s.LastReceived = time.Unix(0, ns)
		}
		c.mu.Lock()
		s.Refusal, s.Failure = c.refusal, c.failure
		c.mu.Unlock()
		l.mu.Lock()
		s.Connected, s.Since = l.out != nil, l.since
		l.mu.Unlock()
		all = append(all, s)
	}
	slices.SortFunc(all, func(a, b Stats) int { return cmp.Compare(a.ID, b.ID) })
	return all
}
