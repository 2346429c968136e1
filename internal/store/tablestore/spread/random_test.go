package spread

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestRandom counts from several nodes over a table that loses, delays and repeats
// calls, while nodes are killed, hang, come back as zombies and are replaced. Every
// add on a counter adds another power of two, so that each value tells which adds are
// in it:
//
//  1. a read holds every add that was answered as applied before it began, and every
//     one that an earlier read has shown;
//  2. nothing is in it twice, nor what was never sent or was answered as not applied;
//  3. each add is in one reset's former value, or in what is left, not in both.
//
// With every sixth seed the database dies in between, and loses the last seconds. Then this holds for what
// came before them, and again some minutes later for what has come since.
//
// QUIPU_SEEDS=n runs n seeds, QUIPU_SEED=s one. The order in which goroutines run is
// not repeated with the seed.
func TestRandom(t *testing.T) {
	exact, seeds := 0, memtable.Seeds(12)
	for _, seed := range seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				if seed%4 == 0 {
					c.db.KeepTogether()
				}
				c.logged = seed%2 == 1
				w := &world{cluster: c, ids: quipu.NewIDSource(nil), chaos: memtable.NewChaos(seed)}
				w.run(seed%6 == 1)
				exact += w.exact
			})
		})
	}
	if exact == 0 && len(seeds) > 6 {
		t.Error("no reset counter could be checked to the end: the test shows too little")
	}
}

const (
	randomNodes    = 3
	randomClients  = 6
	randomOps      = 80 // of each client
	randomCounters = 6  // every other one is reset now and then
	// randomRestarts bounds the zombies: each is asked, and each asks, as often as the others.
	randomRestarts = 15
)

// world is one run.
type world struct {
	*cluster
	chaos *memtable.Chaos
	mu    sync.Mutex
	nodes []*node // all that were started; the last of each name is the real one
	known [randomCounters]known
	ids   *quipu.IDSource
	exact int // counters with resets whose every add was found
	// forgetful: the database may yet lose what it acknowledges, or the nodes have yet to notice that.
	forgetful bool
	// apart: it may lose that an operation with a request id was there, and not what came of it.
	apart bool
}

// known is what is known of a counter, as sets of adds.
type known struct {
	mu sync.Mutex
	facts
}

type facts struct {
	next    int
	sent    set
	applied set  // answered so
	refused set  // answered as not applied
	seen    set  // in a read that has ended
	taken   set  // by resets
	lost    bool // a reset's outcome is unknown
}

// set is a set of adds, a bit for each.
type set struct{ hi, lo uint64 }

func bit(i int) set {
	if i < 64 {
		return set{0, 1 << i}
	}
	return set{1 << (i - 64), 0}
}

func (s set) and(o set) set     { return set{s.hi & o.hi, s.lo & o.lo} }
func (s set) or(o set) set      { return set{s.hi | o.hi, s.lo | o.lo} }
func (s set) without(o set) set { return set{s.hi &^ o.hi, s.lo &^ o.lo} }
func (s set) String() string    { return fmt.Sprintf("%x.%016x", s.hi, s.lo) }
func setOf(a Int128) set        { return set{uint64(a.hi), a.lo} }

func (w *world) node() *node {
	w.mu.Lock()
	defer w.mu.Unlock()
	// Mostly one of the last ones, sometimes a zombie.
	n := min(len(w.nodes), randomNodes)
	if w.chaos.IntN(8) == 0 {
		n = len(w.nodes)
	}
	return w.nodes[len(w.nodes)-1-w.chaos.IntN(n)]
}

func (w *world) begin(name string) {
	n := w.start(name, Config{FoldAt: 1 + w.chaos.IntN(3), Counters: 2})
	w.chaos.Befall(n.db)
	n.db.Tear(func(table.Read) memtable.Torn {
		return memtable.Torn{PlainFirst: w.chaos.IntN(2) == 0, Between: w.chaos.Delay}
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes = append(w.nodes, n)
}

func (w *world) run(dies bool) {
	for i := range randomNodes {
		w.begin(fmt.Sprint(i))
	}
	w.count(w.restart)
	if dies {
		w.setForgetful(true)
		w.apart = w.chaos.IntN(2) == 0
		w.count(func(stop chan struct{}) {
			var others sync.WaitGroup
			others.Go(func() { w.restart(stop) })
			w.chaos.Die(w.db, w.apart)
			others.Wait()
		})
		time.Sleep(5 * time.Minute)
		w.setForgetful(false)
		w.apart = false
		w.count(w.restart)
	}
	w.finish()
}

func (w *world) setForgetful(forgetful bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.forgetful = forgetful
}

func (w *world) isForgetful() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.forgetful
}

// count has clients take their steps, and beside them something else until stop is closed.
func (w *world) count(beside func(stop chan struct{})) {
	stop := make(chan struct{})
	var clients, others sync.WaitGroup
	others.Go(func() { beside(stop) })
	others.Go(func() { w.chaos.Deliver(stop) })
	for range randomClients {
		clients.Go(func() {
			for range randomOps {
				w.step()
			}
		})
	}
	clients.Wait()
	close(stop)
	others.Wait()
}

// restart replaces nodes. Those that were there go on, or are killed.
func (w *world) restart(stop chan struct{}) {
	for i := range randomRestarts {
		select {
		case <-stop:
			return
		case <-time.After(time.Duration(w.chaos.IntN(int(30 * time.Second)))):
		}
		w.mu.Lock()
		old := w.nodes[len(w.nodes)-randomNodes]
		w.mu.Unlock()
		w.begin(fmt.Sprint(i % randomNodes))
		if w.chaos.IntN(2) == 0 {
			old.kill()
		}
	}
}

func (w *world) step() {
	i := w.chaos.IntN(randomCounters)
	n, k, name := w.node(), &w.known[i], fmt.Sprint(i)
	ctx, cancel := context.WithTimeout(w.Context(), 20*time.Second)
	defer cancel()
	k.mu.Lock()
	before := k.facts
	k.mu.Unlock()
	switch what := w.chaos.IntN(10); {
	case what < 3:
		totals, err := n.Read(ctx, []registry.Name{named(name)})
		if err == nil {
			w.check(i, "read", totals[0].Sum, &before)
		}
	case what == 3 && i%2 == 1:
		a := n.Do(ctx, []Op{{Name: named(name), Kind: quipu.KindReset}})[0]
		k.mu.Lock()
		defer k.mu.Unlock()
		switch {
		case w.isForgetful():
			k.lost = true
		case a.Code == quipu.CodeOK:
			took := setOf(a.Before.Sum)
			if twice := took.and(k.taken); twice != (set{}) {
				w.Errorf("counter %d: a reset took %s again", i, twice)
			}
			k.taken = k.taken.or(took)
		case a.Code == quipu.CodeUnknown:
			k.lost = true
		}
	default:
		k.mu.Lock()
		if k.next == 126 {
			k.mu.Unlock()
			return
		}
		me := bit(k.next)
		k.next++
		k.sent = k.sent.or(me)
		k.mu.Unlock()
		op := Op{Name: named(name), Kind: quipu.KindAdd, Sum: Int128{int64(me.hi), me.lo}, Times: 1}
		if w.chaos.IntN(4) == 0 && !w.apart {
			op.ID = w.ids.Next()
		}
		a := n.Do(ctx, []Op{op})[0]
		for a.Code.Outcome() != quipu.Applied && !op.ID.IsZero() && w.Context().Err() == nil {
			// Whatever it came to, with its id it can be sent again, to anyone.
			ctx, cancel := context.WithTimeout(w.Context(), 20*time.Second)
			a = w.node().Do(ctx, []Op{op})[0]
			cancel()
		}
		if a.Code == quipu.CodeOK {
			if i%2 == 0 && !a.Replayed {
				before.applied = before.applied.or(me)
			}
			if a.Replayed {
				before = facts{} // its answer is from an earlier moment
			}
			w.check(i, "add", a.After.Sum, &before)
		}
		k.mu.Lock()
		defer k.mu.Unlock()
		switch outcome := a.Code.Outcome(); {
		case outcome == quipu.Applied && !w.isForgetful():
			k.applied = k.applied.or(me)
		case outcome == quipu.NotApplied:
			k.refused = k.refused.or(me)
		}
	}
}

// check holds a value against what was known before it was asked for.
func (w *world) check(i int, what string, value Int128, before *facts) {
	k := &w.known[i]
	k.mu.Lock()
	defer k.mu.Unlock()
	v := setOf(value)
	if extra := v.without(k.sent); extra != (set{}) {
		w.Errorf("counter %d: %s %s holds %s, which nobody sent, or something twice", i, what, v, extra)
	}
	if extra := v.and(before.refused); extra != (set{}) {
		w.Errorf("counter %d: %s %s holds %s, which was not applied", i, what, v, extra)
	}
	if i%2 == 1 {
		if again := v.and(before.taken); again != (set{}) {
			w.Errorf("counter %d: %s %s holds %s, which a reset took before", i, what, v, again)
		}
		return
	}
	if missing := before.applied.without(v); missing != (set{}) {
		w.Errorf("counter %d: %s %s lacks %s, which was applied before", i, what, v, missing)
	}
	if missing := before.seen.without(v); missing != (set{}) {
		w.Errorf("counter %d: %s %s lacks %s, which was seen before", i, what, v, missing)
	}
	if !w.isForgetful() {
		k.seen = k.seen.or(v)
	}
}

// finish lets all end that is under way, closes all lives, and looks at what is left.
func (w *world) finish() {
	for _, n := range w.nodes {
		n.db.Fail(nil)
		n.db.Answered(nil)
		n.db.Tear(nil)
	}
	time.Sleep(5 * time.Minute)
	last := w.start("last", eager)
	for round := range 2 {
		for i := range w.known {
			k := &w.known[i]
			left := last.total(fmt.Sprint(i)).Sum
			before := k.facts
			w.check(i, "what is left", left, &before)
			if i%2 == 0 || k.lost || round == 0 {
				continue
			}
			w.exact++
			if missing := k.applied.without(k.taken.or(setOf(left))); missing != (set{}) {
				w.Errorf("counter %d: %s is neither left nor was it taken by a reset", i, missing)
			}
		}
		if round > 0 {
			break
		}
		// Close all lives; what comes then must change nothing.
		for _, n := range w.nodes {
			n.kill()
		}
		if err := last.registry.Refresh(w.Context()); err != nil {
			w.Fatal(err)
		}
		for _, l := range last.registry.List() {
			if l.Ending == 0 && l.ID != last.registry.Self().ID {
				if err := last.registry.End(w.Context(), l.ID); err != nil {
					w.Fatal(err)
				}
			}
		}
		var before [randomCounters]Int128
		for i := range before {
			last.total(fmt.Sprint(i))
			time.Sleep(3 * time.Minute)
			before[i] = last.total(fmt.Sprint(i)).Sum
		}
		for _, n := range w.nodes {
			n.db.DeliverAll()
		}
		for i := range before {
			// A life that had no cell there may still be open.
			closed := w.partition(fmt.Sprint(i)).head.settled == last.registry.Known()
			if now := last.total(fmt.Sprint(i)).Sum; closed && now != before[i] {
				w.Errorf("counter %d: a call that came after all lives were closed changed %s to %s", i, before[i], now)
			}
		}
	}
}
