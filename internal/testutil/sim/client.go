package sim

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/testutil/history"
)

// clients are all that is known of what was sent and answered.
type clients struct {
	open     int  // requests that have not ended
	stopping bool // no new ones begin
	// orders holds what must be explained by one order of all; sums what only adds.
	orders, sums history.Recorder
	resent       int
	ids          uint64
	attempts     uint64
	hot          []string // names in sums
	edges        int
	news         []news
}

func (c *clients) counts() (applied, notApplied, unknown int) {
	a, n, u := c.orders.Counts()
	b, m, v := c.sums.Counts()
	return a + b, n + m, u + v
}

// request is what a client wants done; it is sent until its end is known.
type request struct {
	sim    *Sim
	client int
	ops    []quipu.Op
	began  time.Duration
	// keyed: it carries request ids, and may be repeated though its outcome is
	// unknown; read: it changes nothing.
	keyed, read bool
	logged      bool // it is read at a place in the log
	doubtful    bool // an attempt may have taken effect
	tries       int
	via         *node // nil is any
	ended       func(results []quipu.Result)
}

// attempt is a request on its way through one node.
type attempt struct {
	request *request
	serial  uint64
	life    *life
	until   time.Duration
	over    bool
	done    func(results []quipu.Result)
}

func sortedAttempts(set map[*attempt]struct{}) []*attempt {
	var all []*attempt
	for a := range set {
		all = append(all, a)
	}
	slices.SortFunc(all, func(a, b *attempt) int { return cmp.Compare(a.serial, b.serial) })
	return all
}

// startClients begins the load.
func (s *Sim) startClients() {
	for i := range 4 + s.rng.IntN(8) {
		pause := s.between(20*time.Millisecond, 300*time.Millisecond)
		s.after(s.between(0, pause), func() { s.nextOf(i, pause) })
	}
}

// nextOf has a client do something, and after it the next.
func (s *Sim) nextOf(client int, pause time.Duration) {
	c := &s.clients
	if c.stopping {
		return
	}
	next := func() { s.after(s.between(0, 2*pause), func() { s.nextOf(client, pause) }) }
	switch n := s.rng.IntN(100); {
	case n < 3:
		s.overflow(client, next)
	case n < 8:
		s.expire(client, next)
	case n < 35:
		s.count(client, next)
	default:
		s.act(client, next)
	}
}

// id makes a request id. Most have the time in them.
func (s *Sim) id() quipu.RequestID {
	s.clients.ids++
	if s.cfg.Store.Window == 0 && s.chance(20) { // with a short window it may count anew
		return quipu.RequestID{Key: fmt.Sprint("key-", s.clients.ids)}
	}
	var b [16]byte
	ms := uint64(epoch.Add(s.now).UnixMilli())
	binary.BigEndian.PutUint64(b[:], ms<<16|7<<12)
	binary.BigEndian.PutUint64(b[8:], 2<<62|s.clients.ids)
	return quipu.RequestID{Key: string(b[:]), Timed: true}
}

// count adds to hot counters, whose sums are checked at the end.
func (s *Sim) count(client int, next func()) {
	c := &s.clients
	for len(c.hot) < 5 {
		c.hot = append(c.hot, fmt.Sprint("sum-", len(c.hot)))
	}
	r := &request{sim: s, client: client, keyed: s.chance(60)}
	var calls []*history.Call
	for range 1 + s.rng.IntN(6) {
		// What is counted under ids only must be exact.
		name := c.hot[s.rng.IntN(2)]
		if !r.keyed {
			name = c.hot[2+s.rng.IntN(3)]
		}
		op := quipu.Op{Kind: quipu.KindAdd, Tenant: quipu.DefaultTenant, Name: name, Value: int64(1 + s.rng.IntN(9))}
		calls = append(calls, c.sums.Invoke(client, op))
		if r.keyed {
			op.Options = &quipu.Options{ID: s.id()}
		}
		r.ops = append(r.ops, op)
	}
	s.begin(r, func(results []quipu.Result) {
		for i, call := range calls {
			call.Return(results[i])
		}
		next()
	})
}

// act does one operation on names that all clients use for a while.
func (s *Sim) act(client int, next func()) {
	c := &s.clients
	round := int(s.now / (1500 * time.Millisecond))
	op := quipu.Op{Tenant: quipu.DefaultTenant, Name: fmt.Sprint("c", s.rng.IntN(3), "-", round), Kind: quipu.KindAdd, Value: 1}
	switch n := s.rng.IntN(20); {
	case n < 6:
	case n < 8:
		op.Options = &quipu.Options{HasUpper: true, Upper: 3}
	case n < 9:
		op.Kind, op.Value = quipu.KindSet, int64(s.rng.IntN(4))
	case n < 10:
		op.Kind, op.Value = quipu.KindReset, 0
	case n < 11:
		op.Kind, op.Value = quipu.KindDelete, 0
	case n < 15:
		op.Kind, op.Value = quipu.KindGet, 0
	default:
		op.Name, op.Value, op.Item = fmt.Sprint("s-", round), 0, fmt.Sprint("i", s.rng.IntN(4))
		op.Kind = []quipu.Kind{quipu.KindAddItem, quipu.KindAddItem, quipu.KindRemoveItem, quipu.KindHasItem, quipu.KindCount}[n-15]
		if op.Kind == quipu.KindCount {
			op.Item = ""
		}
	}
	call := c.orders.Invoke(client, op)
	r := &request{sim: s, client: client, read: op.Kind.Reads(), logged: s.chance(40), keyed: !op.Kind.Reads() && s.chance(60)}
	if r.keyed {
		o := quipu.Options{}
		if op.Options != nil {
			o = *op.Options
		}
		o.ID = s.id()
		op.Options = &o
	}
	r.ops = []quipu.Op{op}
	s.begin(r, func(results []quipu.Result) {
		call.Return(results[0])
		next()
	})
}

// overflow sends adds on a counter of its own that leave the range of its values,
// all together: what the pool folds must answer as one by one.
func (s *Sim) overflow(client int, next func()) {
	s.clients.edges++
	name := fmt.Sprint("edge-", s.clients.edges)
	value := int64(math.MaxInt64 - 5)
	r := &request{sim: s, client: client}
	add := func(delta int64) {
		r.ops = append(r.ops, quipu.Op{Kind: quipu.KindAdd, Tenant: quipu.DefaultTenant, Name: name, Value: delta})
	}
	add(value)
	for range 2 + s.rng.IntN(6) {
		add(int64(s.rng.IntN(8)) - 2)
	}
	s.begin(r, func(results []quipu.Result) {
		if results[0].Code == quipu.CodeOK {
			for i, op := range r.ops[1:] {
				want := quipu.CodeOK
				if op.Value > math.MaxInt64-value {
					want = quipu.CodeOverflow
				} else {
					value += op.Value
				}
				if got := results[i+1]; got.Code != want || got.Value != value {
					s.fail("add %d to %s answers %v, %d; want %v, %d", op.Value, name, got.Code, got.Value, want, value)
				}
			}
		}
		next()
	})
}

// clockTolerance is how far log time may be from the true time: the median of the
// clocks travels once a second.
const clockTolerance = 5 * time.Second

const longestTTL = 15 * time.Second

// expire makes a counter that expires, and looks at it later.
func (s *Sim) expire(client int, next func()) {
	s.clients.edges++
	name := fmt.Sprint("expires-", s.clients.edges)
	ttl := s.between(100*time.Millisecond, longestTTL).Truncate(time.Millisecond)
	r := &request{sim: s, client: client, ops: []quipu.Op{{
		Kind: quipu.KindAdd, Tenant: quipu.DefaultTenant, Name: name, Value: 1,
		Options: &quipu.Options{Expiry: quipu.Expiry{Mode: quipu.ExpirySet, Ms: ttl.Milliseconds()}},
	}}}
	s.begin(r, func(results []quipu.Result) {
		next()
		made := results[0]
		if made.Code != quipu.CodeOK {
			return
		}
		s.timely(made.Now, name)
		s.after(s.between(0, 2*ttl), func() {
			look := &request{sim: s, client: client, read: true, logged: s.chance(50), ops: []quipu.Op{{Kind: quipu.KindGet, Tenant: quipu.DefaultTenant, Name: name}}}
			s.begin(look, func(results []quipu.Result) {
				if got := results[0]; got.Code == quipu.CodeOK {
					s.timely(got.Now, name)
					// Beside the log it may be seen until an entry has moved log time.
					if exists := got.Now < made.ExpireAt; got.Existed != exists && (exists || look.logged) {
						s.fail("%s expires at %d; at %d it exists: %v", name, made.ExpireAt, got.Now, got.Existed)
					}
				}
			})
		})
	})
}

// timely checks a log time that was just answered. It is never ahead. It stands
// still while few clocks are heard of which one is wrong, and while nobody leads,
// until the next leader has heard another clock.
func (s *Sim) timely(ms int64, name string) {
	off := time.UnixMilli(ms).Sub(epoch.Add(s.now))
	if off > clockTolerance || off < -clockTolerance && s.now-s.troubled() > 2*clockTolerance {
		s.fail("an answer on %s has the log time %v off the true one", name, off)
	}
}

// askEach writes through each node: one that holds its callers up is not noticed
// by those who ask others as well.
func (s *Sim) askEach() {
	for _, n := range s.nodes {
		r := &request{sim: s, via: n, ops: []quipu.Op{{Kind: quipu.KindAdd, Tenant: quipu.DefaultTenant, Name: "last", Value: 1}}}
		s.begin(r, func(results []quipu.Result) {
			if code := results[0].Code; code != quipu.CodeOK || r.tries > 1 {
				s.fail("%s answers %v to a write, at the %d. attempt, when all is well", n.name, code, r.tries)
			}
		})
	}
}

// begin sends a request until it has ended.
func (s *Sim) begin(r *request, ended func([]quipu.Result)) {
	s.clients.open++
	r.began = s.now
	r.ended = func(results []quipu.Result) {
		s.clients.open--
		if !r.read {
			s.clients.acknowledged(s.now, results)
		}
		s.checkAges()
		for _, x := range results {
			s.note(uint64(x.Code), uint64(x.Value), x.Revision)
		}
		if s.log != nil {
			s.logf("client %d: %v", r.client, describeResults(r.ops, results))
		}
		ended(results)
	}
	r.send()
}

// send sends it through any node.
func (r *request) send() {
	s := r.sim
	r.tries++
	n := s.nodes[s.rng.IntN(len(s.nodes))]
	if r.via != nil {
		n = r.via
	}
	if !n.serves() {
		s.after(s.between(0, 50*time.Millisecond), r.send) // refused by the machine
		return
	}
	l := n.life
	s.clients.attempts++
	wait := s.between(100*time.Millisecond, 8*time.Second)
	a := &attempt{request: r, serial: s.clients.attempts, life: l, until: s.now + wait}
	a.done = r.answered
	s.after(s.latency(), func() { a.submit(wait) })
	if !r.read && r.keyed && s.chance(3) {
		// It loses patience, and asks another node meanwhile.
		s.after(s.between(0, wait), func() { a.end(quipu.CodeUnknown) })
	}
}

// submit gives the operations to the node.
func (a *attempt) submit(wait time.Duration) {
	r, l, s := a.request, a.life, a.request.sim
	if l.dead || l.pool == nil {
		a.end(quipu.CodeNotReady) // the connection was refused
		return
	}
	l.requests[a] = struct{}{}
	deadline := l.node.now().Add(wait)
	ended := func(results []quipu.Result) {
		if a.over || l.dead {
			return
		}
		a.over = true
		delete(l.requests, a)
		results = slices.Clone(results)
		// Only a deadline makes the outcome unknown while the node lives.
		if results[0].Code == quipu.CodeUnknown && s.now < a.until && !l.dead {
			s.after(0, func() {
				if !l.dead {
					s.fail("%s, which lives, answers unknown %v before the deadline", l.node.name, a.until-s.now)
				}
			})
		}
		s.after(s.latency(), func() { a.done(results) })
	}
	if r.read && !r.logged {
		results := make([]quipu.Result, len(r.ops))
		l.store.WhenCurrent(wait, func(err error) {
			if err == nil {
				own, _ := l.store.Stale()
				err = own.Read(context.Background(), r.ops, results)
			}
			if err != nil {
				results[0] = quipu.Result{Code: quipu.CodeNotReady}
			}
			ended(results)
		})
		return
	}
	l.pool.Submit(&pool.Submission{Ops: slices.Clone(r.ops), Deadline: deadline, Done: func(x *pool.Submission) { ended(x.Results) }})
}

// end ends the wait with one code for all operations, unless it has ended.
func (a *attempt) end(code quipu.Code) {
	if a.over {
		return
	}
	a.over = true
	delete(a.life.requests, a)
	results := make([]quipu.Result, len(a.request.ops))
	for i := range results {
		results[i].Code = code
	}
	s := a.request.sim
	s.after(s.latency(), func() { a.done(results) })
}

// answered decides whether the answer is the request's end.
func (r *request) answered(results []quipu.Result) {
	s := r.sim
	code := results[0].Code
	again := false
	switch {
	case code == quipu.CodeUnknown:
		r.doubtful = r.doubtful || !r.read
		again = r.keyed || r.read
	case code.Retryable():
		again = true
	case code == quipu.CodeIDExpired:
		// Where an earlier attempt may have been applied nobody can tell any more.
		for i := range results {
			if results[i].Code = quipu.CodeNotReady; r.doubtful {
				results[i].Code = quipu.CodeUnknown
			}
		}
	case code == quipu.CodeIDAhead && s.now-s.faults.wrongClock <= 2*clockTolerance:
		// While there are two voters and one clock is wrong, nobody can tell which: log time
		// may stand still, as timely has it.
		again = true
	case code != quipu.CodeOK && r.doubtful:
		// It speaks of this attempt: an earlier one may yet be on its way, and its id is
		// free.
		for i := range results {
			results[i].Code = quipu.CodeUnknown
		}
	}
	if again {
		s.clients.resent++
		s.after(s.between(0, 100*time.Millisecond), r.send)
		return
	}
	r.ended(results)
	if r.keyed && code == quipu.CodeOK && s.chance(10) {
		s.repeat(r, results)
	}
}

// repeat sends a request once more whose answer is known, as a proxy may: soon, or
// about when its id may be forgotten.
func (s *Sim) repeat(r *request, first []quipu.Result) {
	pause := s.between(0, time.Second)
	if w := s.cfg.Store.Window; w > 0 && s.chance(50) {
		pause = s.between(w-min(w, 3*time.Second), w+3*time.Second)
	}
	s.after(pause, func() {
		if s.clients.stopping {
			return
		}
		again := &request{sim: s, client: r.client, ops: r.ops, keyed: true}
		s.begin(again, func(results []quipu.Result) {
			for i, got := range results {
				switch {
				case first[i].Code != quipu.CodeOK:
				case got.Code.Retryable(): // it was too old
				case got.Code == quipu.CodeOK && got.Replayed && got.Value == first[i].Value && got.Revision == first[i].Revision:
				default:
					s.fail("%s, sent again %v later, answers %+v; first it was %+v", r.ops[i].Name, s.now-r.began, got, first[i])
				}
			}
		})
	})
}
