package transport

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"
)

// Concurrent calls share requests, as in TigerBeetle's clients and in Nagle's algorithm (RFC 896). An attempt is sent at once
// if few requests are in flight. Otherwise it joins a group, which is sent when one of those requests ends, when the group
// has no room for the next attempt, or after maxGroupWait.
//
// Only single attempts are shared. Each call keeps its own deadline, retries and outcome.

const (
	maxInFlight = 2
	// maxGroupEntries is the server's limit for quota requests.
	maxGroupEntries = 100
	// maxGroupBytes keeps a request within a proxy's buffer, so that the proxy can retry it. It leaves room for
	// the longest text around the entries.
	maxGroupBytes = 32<<10 - len(`{"requests":[]}`)
	// maxGroupWait keeps requests to a hung node from holding up the calls that a proxy would send to another node.
	maxGroupWait = 100 * time.Millisecond
)

type sharer struct {
	send func(context.Context, message) reply

	mu     sync.Mutex          // also guards each queue, and each group's members
	queues map[queueKey]*queue // those with a request in flight
}

type queueKey struct {
	server           *server
	target, shareKey string
}

type queue struct {
	key      queueKey
	inFlight int
	waiting  *group // or nil
}

// group is the attempts that share one request.
type group struct {
	members        []*member // those whose callers still wait
	entries, bytes int
	timer          *time.Timer
	abort          context.CancelFunc // nil until the group is sent
}

type member struct {
	message message
	reply   chan reply
}

// share is like s.send, but may combine m with other messages.
func (s *sharer) share(ctx context.Context, shareKey string, m message) reply {
	if ctx.Err() != nil || !new(group).hasRoom(m) {
		return s.send(ctx, m)
	}
	key := queueKey{m.server, m.target, shareKey}
	s.mu.Lock()
	q := s.queues[key]
	if q == nil {
		q = &queue{key: key}
		s.queues[key] = q
	}
	if q.inFlight < maxInFlight {
		q.inFlight++
		s.mu.Unlock()
		defer s.finish(q)
		return s.send(ctx, m)
	}
	self := &member{m, make(chan reply, 1)}
	g := s.join(q, self)
	s.mu.Unlock()

	select {
	case <-ctx.Done():
		return s.leave(g, self, ctx.Err())
	case shared := <-self.reply:
		if !shared.isRefusal() {
			return shared
		}
		// The whole request was refused, perhaps because of another member.
		alone := s.send(ctx, m)
		alone.repeated = alone.repeated || shared.repeated || isForeign(shared.err)
		return alone
	}
}

func (g *group) hasRoom(m message) bool {
	return g.entries+len(m.bodies) <= maxGroupEntries && g.bytes+m.size() <= maxGroupBytes
}

// join adds m to the waiting group, and returns that group. The caller must hold s.mu.
func (s *sharer) join(q *queue, m *member) *group {
	if q.waiting != nil && !q.waiting.hasRoom(m.message) {
		s.flush(q)
	}
	g := q.waiting
	if g == nil {
		g = new(group)
		g.timer = time.AfterFunc(maxGroupWait, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			if q.waiting == g {
				s.flush(q)
			}
		})
		q.waiting = g
	}
	g.members = append(g.members, m)
	g.entries += len(m.message.bodies)
	g.bytes += m.message.size()
	return g
}

// leave removes a member whose context has ended, and returns the result of its attempt.
func (s *sharer) leave(g *group, m *member, cause error) reply {
	s.mu.Lock()
	defer s.mu.Unlock()
	g.members = slices.DeleteFunc(g.members, func(other *member) bool { return other == m })
	if g.abort == nil {
		g.entries -= len(m.message.bodies)
		g.bytes -= m.message.size()
		return reply{err: notSent(cause), unsent: true}
	}
	if len(g.members) == 0 {
		g.abort()
	}
	return reply{err: unknown("no response from "+m.message.server.url, cause)}
}

// finish records the end of a request.
func (s *sharer) finish(q *queue) {
	s.mu.Lock()
	defer s.mu.Unlock()
	q.inFlight--
	if q.waiting != nil {
		s.flush(q)
	}
	if q.inFlight == 0 {
		delete(s.queues, q.key)
	}
}

// flush starts to send the waiting group. The caller must hold s.mu.
func (s *sharer) flush(q *queue) {
	g := q.waiting
	q.waiting = nil
	g.timer.Stop()
	if len(g.members) == 0 {
		return
	}
	// The request needs no deadline, because every member has one.
	ctx, abort := context.WithCancel(context.Background())
	g.abort = abort
	q.inFlight++
	members := slices.Clone(g.members)
	go func() {
		defer abort()
		whole := s.send(ctx, combine(members))
		s.finish(q)
		distribute(whole, members)
	}()
}

func combine(members []*member) message {
	combined := members[0].message
	combined.bodies = make([][]byte, 0, len(members))
	for _, m := range members {
		combined.bodies = append(combined.bodies, m.message.bodies...)
	}
	return combined
}

// distribute gives each member its part of a reply.
func distribute(whole reply, members []*member) {
	for _, m := range members {
		part := whole
		if whole.err == nil {
			n := len(m.message.bodies)
			part.results, whole.results = whole.results[:n], whole.results[n:]
		}
		m.reply <- part
	}
}

// isRefusal reports whether the request as a whole was refused for its content. A 413 can come with a result for each entry.
func (r *reply) isRefusal() bool {
	if r.err != nil {
		return !isTemporary(r.err)
	}
	return r.status == http.StatusRequestEntityTooLarge
}
