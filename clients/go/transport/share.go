package transport

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"
)

// Concurrent calls share requests, as in TigerBeetle's clients and in Nagle's algorithm (RFC 896). An attempt
// is sent at once if its queue is idle. Otherwise it may have to wait in a group. Two rules keep groups large:
//
//  1. A shared request stays in flight until its callers have resumed. Their next calls then join the
//     waiting group, instead of missing it by microseconds.
//  2. A second request needs half as many calls as the first, because a small request costs nearly as
//     much as a large one.
//
// A group is also sent when it has no room for the next attempt, or after maxGroupWait.
//
// Only single attempts are shared. Each call keeps its own deadline, retries and outcome.

const (
	maxInFlight = 2
	// maxGroupEntries is the server's limit for quota requests.
	maxGroupEntries = 100
	// maxGroupBytes keeps a request within a proxy's buffer, so that the proxy can retry it. It leaves room for
	// the longest text around the entries.
	maxGroupBytes = 32<<10 - len(`{"requests":[]}`)
)

// maxGroupWait keeps requests to a hung node from holding up the calls that a proxy would send to another node. Only
// the tests in e2e/clients change it.
var maxGroupWait = 100 * time.Millisecond

type sharer struct {
	send func(context.Context, message) reply

	mu     sync.Mutex          // also guards each queue and flight, and each group's members
	queues map[queueKey]*queue // those with a request in flight
}

type queueKey struct {
	server           *server
	target, shareKey string
}

type queue struct {
	key      queueKey
	inFlight []*flight
	waiting  *group // or nil
}

// flight is a request in flight.
type flight struct {
	calls    int
	start    time.Time
	answered bool // its callers are resuming
}

func (f *flight) mayBeHung() bool {
	return !f.answered && time.Since(f.start) >= maxGroupWait
}

// maySend reports whether a request with the given number of calls may be sent now.
func (q *queue) maySend(calls int) bool {
	if len(q.inFlight) == 0 {
		return true
	}
	first := q.inFlight[0]
	if len(q.inFlight) >= maxInFlight || first.answered {
		return false
	}
	return 2*calls >= first.calls || first.mayBeHung()
}

// isStuck reports whether every regular slot holds a request that may be hung. Only then is a request beyond
// the limit replaced when it ends. Otherwise each stall would add a slot for good, and make groups smaller.
func (q *queue) isStuck() bool {
	hung := 0
	for _, f := range q.inFlight {
		if f.mayBeHung() {
			hung++
		}
	}
	return hung >= maxInFlight
}

func (q *queue) addFlight(calls int) *flight {
	f := &flight{calls: calls, start: time.Now()}
	q.inFlight = append(q.inFlight, f)
	return f
}

// group is the attempts that share one request.
type group struct {
	members        []*member // those whose callers still wait
	entries, bytes int
	timer          *time.Timer
	blocked        sync.WaitGroup // the callers that have not resumed

	// These fields are set when the group is sent.
	sent   []*member // the members at that time
	flight *flight
	ctx    context.Context
	abort  context.CancelFunc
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
	if q.waiting == nil && q.maySend(1) {
		f := q.addFlight(1)
		s.mu.Unlock()
		defer func() { s.start(q, s.finish(q, f)) }()
		return s.send(ctx, m)
	}
	self := &member{m, make(chan reply, 1)}
	g := s.join(q, self)
	if q.maySend(len(g.members)) {
		s.start(q, q.take())
	}
	s.mu.Unlock()

	shared := s.wait(ctx, g, self)
	if !shared.isRefusal() {
		return shared
	}
	// The whole request was refused, perhaps because of another member.
	alone := s.send(ctx, m)
	alone.repeated = alone.repeated || shared.repeated || isForeign(shared.err)
	return alone
}

// wait returns the result of m's attempt.
func (s *sharer) wait(ctx context.Context, g *group, m *member) reply {
	defer g.blocked.Done()
	select {
	case r := <-m.reply:
		return r
	case <-ctx.Done():
		return s.leave(g, m, ctx.Err())
	}
}

func (g *group) hasRoom(m message) bool {
	return g.entries+len(m.bodies) <= maxGroupEntries && g.bytes+m.size() <= maxGroupBytes
}

// join adds m to the waiting group, and returns that group. The caller must hold s.mu.
func (s *sharer) join(q *queue, m *member) *group {
	if q.waiting != nil && !q.waiting.hasRoom(m.message) {
		s.start(q, q.take())
	}
	g := q.waiting
	if g == nil {
		g = new(group)
		g.timer = time.AfterFunc(maxGroupWait, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			if q.waiting == g {
				s.start(q, q.take())
			}
		})
		q.waiting = g
	}
	g.members = append(g.members, m)
	g.blocked.Add(1)
	g.entries += len(m.message.bodies)
	g.bytes += m.message.size()
	return g
}

// leave removes a member whose context has ended, and returns the result of its attempt.
func (s *sharer) leave(g *group, m *member, cause error) reply {
	s.mu.Lock()
	defer s.mu.Unlock()
	g.members = slices.DeleteFunc(g.members, func(other *member) bool { return other == m })
	if g.flight == nil {
		g.entries -= len(m.message.bodies)
		g.bytes -= m.message.size()
		return reply{err: notSent(cause), unsent: true}
	}
	if len(g.members) == 0 {
		g.abort()
	}
	return reply{err: unknown("no response from "+m.message.server.url, cause)}
}

// finish records the end of a request. It returns the group to send in its place, or nil.
func (s *sharer) finish(q *queue, f *flight) (next *group) {
	s.mu.Lock()
	defer s.mu.Unlock()
	q.inFlight = slices.DeleteFunc(q.inFlight, func(other *flight) bool { return other == f })
	if q.waiting != nil && (q.isStuck() || q.maySend(len(q.waiting.members))) {
		next = q.take()
	}
	if len(q.inFlight) == 0 {
		delete(s.queues, q.key)
	}
	return next
}

// take puts the waiting group in flight and returns it, or returns nil if all its members have left.
// The caller must hold sharer.mu, and must send the group.
func (q *queue) take() *group {
	g := q.waiting
	q.waiting = nil
	g.timer.Stop()
	if len(g.members) == 0 {
		return nil
	}
	g.sent = slices.Clone(g.members)
	g.flight = q.addFlight(len(g.sent))
	// The request needs no deadline, because every member has one.
	g.ctx, g.abort = context.WithCancel(context.Background())
	return g
}

// start sends g, unless it is nil, and then each group that takes its place. They use one goroutine,
// because a new one would have to grow its stack again.
func (s *sharer) start(q *queue, g *group) {
	if g == nil {
		return
	}
	go func() {
		for g != nil {
			s.sendGroup(g)
			g = s.finish(q, g.flight)
		}
	}()
}

// sendGroup returns when the callers of g have resumed. It does not wait for application code.
func (s *sharer) sendGroup(g *group) {
	whole := s.send(g.ctx, combine(g.sent))
	g.abort()
	s.mu.Lock()
	g.flight.answered = true
	s.mu.Unlock()
	distribute(whole, g.sent)
	g.blocked.Wait()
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

// isRefusal reports whether the request as a whole was refused for its content. A 413 can come with
// a result for each entry.
func (r *reply) isRefusal() bool {
	if r.err != nil {
		return !isTemporary(r.err)
	}
	return r.status == http.StatusRequestEntityTooLarge
}
