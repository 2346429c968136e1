package spread

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

func TestOperations(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", Config{})
		if got := a.total("n"); got != (Total{}) {
			t.Errorf("an unused name is %v", got)
		}
		for _, s := range []struct {
			by            *node
			op            Op
			before, after int64
			existed       bool
		}{
			{a, Op{Kind: quipu.KindReset}, 0, 0, false},
			{a, Op{Kind: quipu.KindDelete}, 0, 0, false},
			{a, Op{Kind: quipu.KindAdd, Sum: Int(5), Times: 1}, 0, 5, false},
			{b, Op{Kind: quipu.KindAdd, Sum: Int(-2), Times: 2}, 5, 3, true},
			{a, Op{Kind: quipu.KindAdd, Sum: Int(0), Times: 1}, 3, 3, true},
			{b, Op{Kind: quipu.KindSet, Value: 100}, 3, 100, true},
			{a, Op{Kind: quipu.KindAdd, Sum: Int(1), Times: 1}, 100, 101, true},
			{a, Op{Kind: quipu.KindReset}, 101, 0, true},
			{b, Op{Kind: quipu.KindAdd, Sum: Int(7), Times: 1}, 0, 7, true},
			{a, Op{Kind: quipu.KindDelete}, 7, 0, true},
			{b, Op{Kind: quipu.KindReset}, 0, 0, false},
			{b, Op{Kind: quipu.KindAdd, Sum: Int(2), Times: 1}, 0, 2, false},
			{b, Op{Kind: quipu.KindDelete}, 2, 0, true},
			{a, Op{Kind: quipu.KindSet, Value: -1}, 0, -1, false},
		} {
			s.op.Name = named("n")
			got := s.by.must(s.op)
			if got.Before.Sum != Int(s.before) || got.After.Sum != Int(s.after) || got.Before.Exists != s.existed {
				t.Errorf("%s %s %d: %v to %v, existed %v; want %d to %d, %v",
					s.op.Kind, s.op.Sum, s.op.Value, got.Before, got.After, got.Before.Exists, s.before, s.after, s.existed)
			}
			for _, n := range []*node{a, b} {
				if now := n.total("n"); now != got.After {
					t.Errorf("%s %s %d answered %v, then there is %v", s.op.Kind, s.op.Sum, s.op.Value, got.After, now)
				}
			}
		}
	})
}

// TestOneCall has operations on some names in one call: in order on each.
func TestOneCall(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a := c.start("a", Config{})
		set := func(v int64) Op { return Op{Name: named("x"), Kind: quipu.KindSet, Value: v} }
		ops := []Op{add("x", 1), add("y", 10), add("x", 2), set(50), add("y", 20), add("x", 3), add("x", 4), set(9), add("z", 1)}
		want := []string{"0 1", "0 10", "1 3", "3 50", "10 30", "50 53", "53 57", "57 9", "0 1"}
		for i, got := range a.Do(c.Context(), ops) {
			if s := fmt.Sprintf("%s %s", got.Before.Sum, got.After.Sum); s != want[i] || got.Code != quipu.CodeOK {
				t.Errorf("operation %d: %s, %s; want %s", i, s, got.Code, want[i])
			}
		}
		if len(a.Do(c.Context(), nil)) != 0 {
			t.Error("no operations have answers")
		}
	})
}

// TestFlightIsTwoCalls: what adds cost is one write and one read, however many
// counters they are on, new or not.
func TestFlightIsTwoCalls(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a := c.start("a", Config{})
		var ops []Op
		for i := range 500 {
			ops = append(ops, add(fmt.Sprint(i), 1))
		}
		counted := &countedTable{Table: a.db}
		a.Counters.table = counted
		for range 2 {
			for i, got := range a.Do(c.Context(), ops) {
				if got.Code != quipu.CodeOK {
					t.Fatalf("add %d: %s", i, got.Code)
				}
			}
		}
		if counted.writes != 2 || counted.reads != 2 || counted.others != 0 {
			t.Errorf("two flights took %d writes, %d reads, %d other calls", counted.writes, counted.reads, counted.others)
		}
	})
}

// TestUntold: of counters that nobody asks for only the first add of a life reads, and they
// are counted all the same.
func TestUntold(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", eager)
		ops := []Op{add("told", 1), add("x", 1), add("y", 1)}
		ops[1].Untold, ops[2].Untold = true, true
		counted := &countedTable{Table: a.db}
		a.Counters.table = counted
		for i, partitions := range []int{3, 1, 1} {
			counted.partitions = 0
			for k, got := range a.Do(c.Context(), ops) {
				if got.Code != quipu.CodeOK || k == 0 && got.After.Sum != Int(int64(i+1)) || k > 0 && got != (Answer{Untold: true}) {
					t.Errorf("flight %d, add %d: %v", i, k, got)
				}
			}
			if counted.partitions != partitions {
				t.Errorf("flight %d read %d partitions, want %d", i, counted.partitions, partitions)
			}
		}
		// Under a life that others have ended they count until it is closed.
		b.end(a)
		a.Do(c.Context(), ops[1:])
		b.expect("x", 4)
		b.closed("x")
		a.Do(c.Context(), ops[1:]) // under a new life
		b.expect("x", 5)
	})
}

func TestBeyond64Bits(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", Config{})
		a.must(add("n", math.MaxInt64))
		got := b.must(add("n", math.MaxInt64))
		if v, fits := got.After.Sum.Int64(); fits || v != math.MaxInt64 || got.After.Sum.String() != "18446744073709551614" {
			t.Errorf("twice the largest is %s", got.After.Sum)
		}
		if got = a.must(add("n", -math.MaxInt64)); got.After.Sum != Int(math.MaxInt64) {
			t.Errorf("what was added beyond 64 bits is lost: %s", got.After.Sum)
		}
	})
}

// TestOutcomes: what is answered agrees with what is counted, now and later.
func TestOutcomes(t *testing.T) {
	for _, s := range []struct {
		name  string
		fault memtable.Fault
		times int // how often it strikes; -1 until the deadline
		want  quipu.Code
		least int64 // counted in the end
		most  int64
	}{
		{"refused once", memtable.Refuse, 1, quipu.CodeOK, 1, 1},
		{"lost once", memtable.Lose, 1, quipu.CodeOK, 1, 1},
		{"answer lost once", memtable.LoseAnswer, 1, quipu.CodeOK, 1, 1},
		{"late once", memtable.Late, 1, quipu.CodeOK, 1, 1},
		{"repeated later", memtable.Repeat, -1, quipu.CodeOK, 1, 1},
		{"refused to the end", memtable.Refuse, -1, quipu.CodeDeadline, 0, 0},
		{"lost to the end", memtable.Lose, -1, quipu.CodeUnknown, 0, 1},
		{"answers lost to the end", memtable.LoseAnswer, -1, quipu.CodeUnknown, 0, 1},
	} {
		t.Run(s.name, func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				a := c.start("a", Config{})
				strikes := s.times
				a.db.Fail(func(call memtable.Call) memtable.Fault {
					if !counting(call, memtable.Write) || strikes == 0 {
						return memtable.None
					}
					strikes--
					return s.fault
				})
				if got := a.do(add("n", 1)); got.Code != s.want {
					t.Fatalf("answered %s, want %s", got.Code, s.want)
				}
				a.db.Fail(nil)
				a.must(add("n", 10))
				a.must(add("n", 100))
				a.db.DeliverAll()
				time.Sleep(time.Minute)
				if now, _ := a.total("n").Sum.Int64(); now < 110+s.least || now > 110+s.most {
					t.Errorf("counted %d, want %d to %d", now, 110+s.least, 110+s.most)
				}
			})
		})
	}
}

// TestRefusedButBuiltOn: an add whose write had no effect may still be in a later write
// of the same node. Then nobody may be told that it was not applied.
func TestRefusedButBuiltOn(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a := c.start("a", Config{})
		first := string(appendCell(nil, amount{Int(1), 1}))
		reached, released := make(chan struct{}), make(chan struct{})
		a.db.Fail(func(call memtable.Call) memtable.Fault {
			switch {
			case !counting(call, memtable.Write):
			case string(call.Write.Cells[0].Value) == first:
				return memtable.Refuse
			default:
				close(reached)
				<-released
			}
			return memtable.None
		})
		one, two := make(chan Answer), make(chan Answer)
		go func() { one <- a.do(add("n", 1)) }()
		synctest.Wait()
		go func() { two <- a.Do(c.Context(), []Op{add("n", 10)})[0] }()
		<-reached
		if got := <-one; got.Code != quipu.CodeUnknown {
			t.Errorf("the first add is answered %s", got.Code)
		}
		close(released)
		if got := <-two; got.Code != quipu.CodeOK || got.After.Sum != Int(11) {
			t.Errorf("the second add: %v", got)
		}
	})
}

// TestStuckBesideOthers: a counter whose partition takes no writes leaves the answers of
// those that were written beside it as they are.
func TestStuckBesideOthers(t *testing.T) {
	for _, fault := range []memtable.Fault{memtable.Refuse, memtable.Lose} {
		inCluster(t, func(c *cluster) {
			a := c.start("a", Config{})
			a.db.Fail(func(call memtable.Call) memtable.Fault {
				if counting(call, memtable.Write) && call.Write.Key == named("stuck").Key(family) {
					return fault
				}
				return memtable.None
			})
			ctx, cancel := context.WithTimeout(c.Context(), 5*time.Second)
			defer cancel()
			got := a.Do(ctx, []Op{add("stuck", 1), add("n", 1)})
			if got[0].Code.Outcome() == quipu.Applied || got[1].Code != quipu.CodeOK {
				t.Errorf("fault %d: answered %s beside %s", fault, got[1].Code, got[0].Code)
			}
		})
	}
}

// TestUnknownBecomesDefinite: what is unknown is written again without any caller, so
// that it does not stay open.
func TestUnknownBecomesDefinite(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a := c.start("a", Config{})
		a.db.Fail(func(call memtable.Call) memtable.Fault {
			if counting(call, memtable.Write) {
				return memtable.Late
			}
			return memtable.None
		})
		if got := a.do(add("n", 1)); got.Code != quipu.CodeUnknown {
			t.Fatalf("answered %s", got.Code)
		}
		a.db.Fail(nil)
		time.Sleep(10 * time.Second)
		a.expect("n", 1)
		if _, unsure := a.inMemory(); unsure > 0 {
			t.Error("the counter is still not definite")
		}
	})
}

// TestForgotten counts on more counters than a node keeps in memory.
func TestForgotten(t *testing.T) {
	const counters, rounds = 40, 5
	inCluster(t, func(c *cluster) {
		a := c.start("a", Config{Counters: 5})
		for range rounds {
			for i := range counters {
				a.must(add(fmt.Sprint(i), 1))
			}
		}
		if kept, _ := a.inMemory(); kept > 10 {
			t.Errorf("%d counters are in memory, want 10 at most", kept)
		}
		for i := range counters {
			a.expect(fmt.Sprint(i), rounds)
		}
	})
}

// TestNotForgottenWhileUnsure: a write that may yet take effect must not be built upon
// without it. Without that rule the node would read its cell without the late write,
// and then write over it what somebody has seen.
func TestNotForgottenWhileUnsure(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{Counters: 1}), c.start("b", Config{})
		a.must(add("n", 1))
		a.db.Fail(func(call memtable.Call) memtable.Fault {
			if counting(call, memtable.Write) && call.Write.Key == named("n").Key(family) {
				return memtable.Late
			}
			return memtable.None
		})
		if got := a.do(add("n", 10)); got.Code != quipu.CodeUnknown {
			t.Fatalf("answered %s", got.Code)
		}
		for i := range 10 {
			a.must(add(fmt.Sprint(i), 1))
		}
		// The late write comes after the node has read its cell again, if it does.
		a.db.Fail(func(call memtable.Call) memtable.Fault {
			if counting(call, memtable.Write) && call.Write.Key == named("n").Key(family) && a.db.Late() > 0 {
				a.db.DeliverAll()
				b.expect("n", 11)
			}
			return memtable.None
		})
		a.must(add("n", 100))
		b.expect("n", 111)
	})
}

// TestConcurrent adds on one counter from all sides, many calls at once on each node.
func TestConcurrent(t *testing.T) {
	const nodes, callers, each = 3, 8, 50
	inCluster(t, func(c *cluster) {
		var wg sync.WaitGroup
		var last *node
		for i := range nodes {
			n := c.start(fmt.Sprint(i), Config{})
			last = n
			for range callers {
				wg.Go(func() {
					for range each {
						if got := n.do(add("n", 1)); got.Code != quipu.CodeOK {
							t.Errorf("add: %s", got.Code)
						}
					}
				})
			}
		}
		wg.Wait()
		last.expect("n", nodes*callers*each)
	})
}

func TestClaim(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", Config{})
		claim := func(n *node, name string, kind, want quipu.NameKind) {
			t.Helper()
			got, err := n.Claim(c.Context(), []registry.Name{named(name)}, kind)
			if err != nil || got[0] != want {
				t.Errorf("%s claimed as a %s is a %s, %v; want a %s", name, kind, got, err, want)
			}
		}
		claim(a, "set", quipu.KindItems, quipu.KindItems)
		claim(b, "set", quipu.KindItems, quipu.KindItems)
		claim(b, "set", quipu.KindCounter, quipu.KindItems)
		for _, kind := range []quipu.Kind{quipu.KindAdd, quipu.KindSet, quipu.KindReset, quipu.KindDelete} {
			if got := b.do(Op{Name: named("set"), Kind: kind, Sum: Int(1), Times: 1}); got.Code != quipu.CodeWrongKind {
				t.Errorf("%s on a set: %s", kind, got.Code)
			}
		}
		if got := a.total("set"); got != (Total{Kind: quipu.KindItems}) {
			t.Errorf("a set is %v", got)
		}
		claim(a, "unused", quipu.KindCounter, quipu.KindCounter)
		claim(b, "unused", quipu.KindItems, quipu.KindCounter)
		if got := a.total("unused"); got.Exists || got.Kind != quipu.KindCounter {
			t.Errorf("a counter that nobody has used is %v", got)
		}
		if got := b.do(add("unused", 1)); got.Before.Exists || !got.After.Exists || got.After.Sum != Int(1) {
			t.Errorf("its first add: %+v", got)
		}
		a.must(add("counter", 1))
		claim(b, "counter", quipu.KindItems, quipu.KindCounter)
		a.must(Op{Name: named("counter"), Kind: quipu.KindDelete})
		claim(b, "counter", quipu.KindItems, quipu.KindCounter)
	})
}

// TestClaimBesideAdd makes names sets while others begin to count there: each is one
// of both, and all are told which.
func TestClaimBesideAdd(t *testing.T) {
	const names = 300
	inCluster(t, func(c *cluster) {
		a, b, d := c.start("a", Config{}), c.start("b", Config{}), c.start("d", Config{})
		for _, n := range []*node{a, b, d} {
			n.db.Fail(shaken)
			n.db.Answered(func(call memtable.Call) { shaken(call) })
			n.db.Tear(func(table.Read) memtable.Torn {
				return memtable.Torn{PlainFirst: rand.N(2) == 0, Between: func() { shaken(memtable.Call{}) }}
			})
		}
		sets := 0
		for i := range names {
			name := fmt.Sprint(i)
			var kinds [2]quipu.NameKind
			var added Answer
			var wg sync.WaitGroup
			for k, n := range []*node{b, d} {
				wg.Go(func() {
					got, err := n.Claim(c.Context(), []registry.Name{named(name)}, quipu.KindItems)
					if err != nil {
						t.Error(err)
						return
					}
					kinds[k] = got[0]
				})
			}
			wg.Go(func() {
				time.Sleep(rand.N(10 * time.Millisecond))
				added = a.do(add(name, 1))
			})
			wg.Wait()
			is := quipu.KindCounter
			if added.Code == quipu.CodeWrongKind {
				is = quipu.KindItems
				sets++
			} else if added.Code != quipu.CodeOK {
				t.Fatalf("add: %s", added.Code)
			}
			if kinds[0] != is || kinds[1] != is || d.total(name).Kind != is {
				t.Errorf("%s is a %s to who added, a %s and a %s to who claimed, a %s to who reads", name, is, kinds[0], kinds[1], d.total(name).Kind)
			}
		}
		if sets == 0 || sets == names {
			t.Errorf("%d of %d are sets: the test shows nothing", sets, names)
		}
	})
}

// TestAddBeforeClaimEnds: who adds where a claim was noted makes the name a counter, though the
// other has found no cells.
func TestAddBeforeClaimEnds(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", Config{})
		reached, release := b.hold(memtable.Change, 2)
		claimed := make(chan quipu.NameKind)
		go func() {
			got, err := b.Claim(c.Context(), []registry.Name{named("n")}, quipu.KindItems)
			if err != nil {
				t.Error(err)
			}
			claimed <- got[0]
		}()
		<-reached
		a.must(add("n", 1))
		release()
		if got := <-claimed; got != quipu.KindCounter {
			t.Errorf("a name on which an add was answered is claimed as a %s", got)
		}
		b.expect("n", 1)
	})
}

// TestClaimNotedMeanwhile: who finds a claim that another has noted only after the cells
// were read must read them again. An add may have come between, and was answered.
func TestClaimNotedMeanwhile(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b, d := c.start("a", Config{}), c.start("b", Config{}), c.start("d", Config{})
		claim := func(n *node) quipu.NameKind {
			got, err := n.Claim(c.Context(), []registry.Name{named("n")}, quipu.KindItems)
			if err != nil {
				t.Error(err)
				return quipu.KindNone
			}
			return got[0]
		}
		reached, release := d.hold(memtable.Change, 1)
		noted, goOn := make(chan struct{}), make(chan struct{})
		d.db.Answered(func(call memtable.Call) {
			if counting(call, memtable.Change) {
				d.db.Answered(nil)
				close(noted)
				<-goOn
			}
		})
		others := make(chan quipu.NameKind)
		go func() { others <- claim(d) }()
		<-reached // it has read that there is nothing, and is about to note its claim
		reads := 0
		b.db.Tear(func(r table.Read) memtable.Torn {
			if r.Key.Family != family {
				return memtable.Torn{}
			}
			if reads++; reads != 2 {
				return memtable.Torn{}
			}
			return memtable.Torn{PlainFirst: true, Between: func() {
				a.must(add("n", 1))
				release()
				<-noted
			}}
		})
		if got := claim(b); got != quipu.KindCounter {
			t.Errorf("a name on which an add was answered is claimed as a %s", got)
		}
		close(goOn)
		if got := <-others; got != quipu.KindCounter {
			t.Errorf("the other is told that it is a %s", got)
		}
		a.expect("n", 1)
	})
}

// TestCloseSettles: an orderly stop leaves nothing unknown behind.
func TestCloseSettles(t *testing.T) {
	inCluster(t, func(c *cluster) {
		a, b := c.start("a", Config{}), c.start("b", Config{})
		a.db.Fail(func(call memtable.Call) memtable.Fault {
			if counting(call, memtable.Write) {
				return memtable.Lose
			}
			return memtable.None
		})
		ctx, cancel := context.WithTimeout(c.Context(), 100*time.Millisecond)
		defer cancel()
		if got := a.Do(ctx, []Op{add("n", 1)})[0]; got.Code != quipu.CodeUnknown {
			t.Fatalf("answered %s", got.Code)
		}
		a.db.Fail(nil)
		a.Close()
		b.expect("n", 1)
		synctest.Wait()
	})
}

// TestOneUnreadable: a counter that can't be read has its own end, and does not keep those
// beside it from theirs.
func TestOneUnreadable(t *testing.T) {
	inCluster(t, func(c *cluster) {
		n := c.start("n1", Config{Counters: 2}) // it soon forgets a counter
		ctx, cancel := context.WithTimeout(c.Context(), time.Hour)
		defer cancel()
		for _, forgotten := range []bool{false, true} {
			n.must(add("good", 1))
			n.must(add("bad", 1))
			if forgotten {
				for i := range 20 {
					n.must(add(fmt.Sprint("other", i), 1))
				}
			}
			n.db.Fail(func(c memtable.Call) memtable.Fault {
				if c.Method == memtable.Read && c.Read.Key == named("bad").Key(family) {
					return memtable.Refuse
				}
				return memtable.None
			})
			want := quipu.CodeUnknown // written, but what it comes to is not known
			if forgotten {
				want = quipu.CodeDeadline // how much this node has added is not known: nothing was written
			}
			began := time.Now()
			answers := n.Do(ctx, []Op{add("bad", 1), add("good", 1)})
			if answers[0].Code != want || answers[1].Code != quipu.CodeOK || time.Since(began) > 5*time.Second {
				t.Errorf("forgotten %v: after %v %+v", forgotten, time.Since(began), answers)
			}
			totals, err := n.Read(ctx, []registry.Name{named("bad"), named("good")})
			if table.ReadError(err, 0) == nil || table.ReadError(err, 1) != nil || totals[1] != answers[1].After {
				t.Errorf("they are read as %v, %v", totals, err)
			}
			n.db.Fail(nil)
		}
		n.expect("bad", 3)
		n.expect("good", 4)
	})
}
