package peer

import (
	"cmp"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Stats describes the traffic with one peer since it was added. A message that was being written when
// the connection broke counts as neither sent nor dropped.
type Stats struct {
	ID   uint64
	Addr string
	// Connected reports whether the outbound connection is up. Since is when that last changed, or
	// zero if it never did.
	Connected bool
	Since     time.Time

	SentMessages, SentBytes         uint64
	ReceivedMessages, ReceivedBytes uint64
	// Dropped counts messages that were discarded without being written. See Transport.Send.
	Dropped      uint64
	LastReceived time.Time

	// LastRejection is the peer's latest reason for rejecting this node's hello, and LastError is the
	// latest connection error. They are not cleared on reconnect.
	LastRejection, LastError string
}

// peerStats accumulates the Stats of one peer.
type peerStats struct {
	sentMessages, sentBytes, receivedMessages, receivedBytes, dropped atomic.Uint64
	lastReceived                                                      atomic.Int64 // Unix time in ns

	mu                       sync.Mutex
	lastRejection, lastError string
}

func (c *peerStats) recordReceive(payloadBytes int) {
	c.receivedMessages.Add(1)
	c.receivedBytes.Add(uint64(headerBytes + payloadBytes))
	c.lastReceived.Store(time.Now().UnixNano())
}

func (c *peerStats) recordError(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastError = err.Error()
	var r rejectionError
	if errors.As(err, &r) {
		c.lastRejection = string(r)
	}
}

// Stats returns the statistics of all peers, sorted by ID.
func (t *Transport) Stats() []Stats {
	var all []Stats
	for _, l := range *t.peers.Load() {
		c := l.stats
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
		s.LastRejection, s.LastError = c.lastRejection, c.lastError
		c.mu.Unlock()
		l.mu.Lock()
		s.Connected, s.Since = l.writer != nil, l.since
		l.mu.Unlock()
		all = append(all, s)
	}
	slices.SortFunc(all, func(a, b Stats) int { return cmp.Compare(a.ID, b.ID) })
	return all
}
