package tablestore

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/journal"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// together submits an atomic group and returns its results, all with one code if it failed
// as a whole.
func together(s *Store, ops ...quipu.Op) []store.RecordResult {
	var b store.Batch
	for i := range ops {
		b.Add(&ops[i], store.Hash(ops[i].Tenant, ops[i].Name), false)
	}
	b.AddGroup(store.Group{Count: len(ops), AllOrNothing: true})
	ended := make(chan struct{})
	s.Submit(&b, func(*store.Batch) { close(ended) })
	<-ended
	if b.Code != quipu.CodeOK {
		b.Results = make([]store.RecordResult, len(ops))
		for i := range b.Results {
			b.Results[i].Code = b.Code
		}
	}
	return b.Results
}

// step is a group that moves a position from where it was read, and counts n times
// something else.
func step(at quipu.Result, to, n int64) []quipu.Op {
	first := set("pos", to)
	first.Options = &quipu.Options{If: quipu.Precondition{Kind: quipu.IfAbsent}}
	if at.Existed {
		first.Options.If = quipu.Precondition{Kind: quipu.IfRevision, Revision: at.Revision}
	}
	item := op(quipu.KindAddItem, "s")
	item.Item = fmt.Sprint(to)
	return []quipu.Op{first, set("check", -to), add("a", n), add("b", 2*n), item}
}

// TestLedWhole: a group on several names is carried out as a whole and once, at whatever
// moment of it another node comes in between, finishes what is open and goes on, and
// whatever becomes of the node's calls.
func TestLedWhole(t *testing.T) {
	for _, mode := range []Mode{Spread, Strict} {
		for _, fault := range []memtable.Fault{memtable.None, memtable.Refuse, memtable.Lose, memtable.LoseAnswer, memtable.Late} {
			t.Run(fmt.Sprint(mode, "/", fault), func(t *testing.T) {
				for moment := 1; ; moment++ {
					if !ledWhole(t, mode, fault, moment) {
						if moment < 15 {
							t.Errorf("there were only %d calls", moment-1)
						}
						return
					}
				}
			})
		}
	}
}

// ledWhole reports whether the group came to that moment.
func ledWhole(t *testing.T, mode Mode, fault memtable.Fault, moment int) bool {
	db := memtable.New()
	way := db.Share()
	one, other := openWith(t, way, Config{Node: "n1", Deadline: time.Minute}), openWith(t, db.Share(), Config{Node: "n2", Deadline: time.Minute})
	other.finishAfter = 0
	if err := one.SetMode(context.Background(), quipu.DefaultTenant, mode); err != nil {
		t.Fatal(err)
	}
	do(t, other, add("a", 1000), add("b", 2000))
	look := func() (pos, check quipu.Result) {
		r := together(other, op(quipu.KindGet, "pos"), op(quipu.KindGet, "check"))
		if r[0].Code != quipu.CodeOK || r[0].Value != -r[1].Value {
			t.Errorf("moment %d: the position is %+v, its check %+v", moment, r[0], r[1])
		}
		return r[0].Result, r[1].Result
	}
	var mu sync.Mutex
	calls, seen := 0, int64(0)
	way.Fail(func(c memtable.Call) memtable.Fault {
		mu.Lock()
		defer mu.Unlock()
		ours := c.Method == memtable.Read && c.Read.Key.Family == 'R' || c.Method == memtable.Write && c.Write.Key.Family == 'R'
		if ours || c.Method == memtable.Now {
			return memtable.None // its life goes on by itself
		}
		if calls++; calls != moment {
			return memtable.None
		}
		pos, _ := look()
		seen = pos.Value
		if r := together(other, step(pos, pos.Value+20, 10)...); r[0].Code != quipu.CodeOK {
			t.Errorf("moment %d: the other node's group: %+v", moment, r)
		}
		return fault
	})
	first := together(one, step(quipu.Result{}, 1, 1)...)[0]
	way.Fail(nil)
	way.DeliverAll()
	mu.Lock()
	defer mu.Unlock()
	if calls < moment {
		return false
	}
	pos, _ := look()
	applied := pos.Value == 21
	if seen == 1 && !applied || !applied && pos.Value != 20 || first.Code == quipu.CodeOK && !applied || first.Code.Outcome() == quipu.NotApplied && applied {
		t.Errorf("moment %d: the position was seen at %d and is %d; the node answered %+v", moment, seen, pos.Value, first)
	}
	want := int64(10)
	if applied {
		want++
	}
	if a, b := value(t, other, "a")-1000, value(t, other, "b")-2000; a != want || b != 2*want {
		t.Errorf("moment %d: a has %d more, b %d, want %d and twice that", moment, a, b, want)
	}
	if r := do(t, other, op(quipu.KindCount, "s"))[0]; r.Value != want/10+want%10 {
		t.Errorf("moment %d: %d items, want %d", moment, r.Value, want/10+want%10)
	}
	return true
}

// TestLedRefusals: what a group on several names must look like, and that a refused one
// leaves nothing behind.
func TestLedRefusals(t *testing.T) {
	for _, mode := range []Mode{Spread, Strict} {
		t.Run(mode.String(), func(t *testing.T) {
			s := open(t, memtable.New(), "n1")
			if err := s.SetMode(t.Context(), quipu.DefaultTenant, mode); err != nil {
				t.Fatal(err)
			}
			item := op(quipu.KindAddItem, "set")
			item.Item = "x"
			do(t, s, item)
			codes := func(what string, ops []quipu.Op, want ...quipu.Code) {
				t.Helper()
				for i, r := range together(s, ops...) {
					if r.Code != want[min(i, len(want)-1)] {
						t.Errorf("%s: operation %d: %v", what, i, r.Code)
					}
				}
			}
			good := step(quipu.Result{}, 1, 1)
			codes("a set where a counter is needed", append(good[:3:3], add("set", 1)), quipu.CodeAborted, quipu.CodeAborted, quipu.CodeAborted, quipu.CodeWrongKind)
			leading := step(quipu.Result{}, 1, 1)[:3]
			leading[0].Name = "set"
			codes("a set that leads", leading, quipu.CodeWrongKind, quipu.CodeAborted)
			if r := together(s, leading...)[0]; !r.Existed || r.Kind != quipu.KindItems {
				t.Errorf("a set that leads: %+v", r)
			}
			codes("the precondition", step(quipu.Result{Existed: true, Revision: 5}, 1, 1), quipu.CodePrecondition, quipu.CodeAborted)
			codes("no precondition", []quipu.Op{add("a", 1), add("b", 1)}, quipu.CodeUnsupported)
			codes("a counter twice", append(good[:3:3], add("a", 1)), quipu.CodeUnsupported)
			both := op(quipu.KindAddItem, "a")
			both.Item = "x"
			codes("a counter that is a set too", append(good[:3:3], both), quipu.CodeAborted, quipu.CodeAborted, quipu.CodeAborted, quipu.CodeWrongKind)
			read := op(quipu.KindGet, "pos")
			read.Options = good[0].Options
			codes("reads with a precondition", []quipu.Op{read, op(quipu.KindGet, "a")}, quipu.CodeUnsupported)
			codes("a delete", append(good[:3:3], op(quipu.KindDelete, "a")), quipu.CodeUnsupported)
			for _, name := range []string{"pos", "check", "a", "b"} {
				if v := value(t, s, name); v != 0 {
					t.Errorf("%s is %d", name, v)
				}
			}
			codes("a good one", good, quipu.CodeOK)
		})
	}
}

// TestLeftIsFinished: groups whose node has died in the middle are finished by the others'
// sweeps, also beside one that can't be.
func TestLeftIsFinished(t *testing.T) {
	db := memtable.New()
	way := db.Share()
	dead := openWith(t, way, Config{Node: "n1", Deadline: time.Second})
	do(t, dead, add("a", 1))
	way.Fail(func(c memtable.Call) memtable.Fault {
		if posts(c, "b") {
			return memtable.Refuse
		}
		return memtable.None
	})
	for _, leader := range []string{"first", "pos"} {
		group := step(quipu.Result{}, 1, 5)
		group[0].Name = leader
		if r := together(dead, group...)[0]; r.Code != quipu.CodeUnknown {
			t.Fatalf("%+v", r)
		}
	}
	way = db.Share()
	way.Fail(func(c memtable.Call) memtable.Fault {
		if c.Method == memtable.Read && c.Read.Key.ID == quipu.DefaultTenant+"\x00first" && c.Read.Key.Family == 'C' {
			return memtable.Refuse
		}
		return memtable.None
	})
	other := openWith(t, way, Config{Node: "n2", Now: func() time.Time { return time.Now().Add(2 * leftAfter) }})
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	if next, err := other.finishLeft(ctx, ""); err != nil || next != "" {
		t.Fatal(next, err)
	}
	expect(t, other, map[string]int64{"a": 11, "b": 10})
}

// TestLedReads: reads that begin with the leader see each group as a whole, at whatever
// moment of theirs it is written.
func TestLedReads(t *testing.T) {
	for moment, reached := 1, true; reached; moment++ {
		db := memtable.New()
		way := db.Share()
		reader, writer := open(t, way, "n1"), open(t, db.Share(), "n2")
		first := together(writer, step(quipu.Result{}, 1, 1)...)[0].Result
		first.Existed = true
		var mu sync.Mutex
		calls := 0
		way.Fail(func(c memtable.Call) memtable.Fault {
			mu.Lock()
			defer mu.Unlock()
			if c.Method == memtable.Read && c.Read.Key.Family != 'R' {
				if calls++; calls == moment {
					together(writer, step(first, 2, 1)...)
				}
			}
			return memtable.None
		})
		r := together(reader, op(quipu.KindGet, "pos"), op(quipu.KindGet, "check"), op(quipu.KindGet, "a"))
		if r[0].Value < 1 || r[1].Value != -r[0].Value || r[2].Value != r[0].Value {
			t.Errorf("moment %d: %+v", moment, r)
		}
		mu.Lock()
		reached = calls >= moment
		mu.Unlock()
	}
}

// position is the name that leads a step.
var position = registry.NewName(quipu.DefaultTenant, "pos")

// inModes runs a test of two nodes that count in tenants of each mode, the first through a way
// of its own.
func inModes(t *testing.T, f func(t *testing.T, one, other *Store, way *memtable.Table)) {
	for _, mode := range []Mode{Spread, Strict} {
		t.Run(mode.String(), func(t *testing.T) {
			db := memtable.New()
			way := db.Share()
			one, other := openWith(t, way, Config{Node: "n1", Deadline: 2 * time.Second}), open(t, db.Share(), "n2")
			one.finishAfter, other.finishAfter = 0, 0
			if err := other.SetMode(t.Context(), quipu.DefaultTenant, mode); err != nil {
				t.Fatal(err)
			}
			f(t, one, other, way)
		})
	}
}

// expect compares counters with what they should be.
func expect(t *testing.T, s *Store, want map[string]int64) {
	t.Helper()
	for name, v := range want {
		if got := value(t, s, name); got != v {
			t.Errorf("%s is %d, want %d", name, got, v)
		}
	}
}

// posts reports whether a call carries out an operation of a group on a counter.
func posts(c memtable.Call, name string) bool {
	return c.Method == memtable.Change && c.Change.Key.Family != 'J' && c.Change.Key.ID == quipu.DefaultTenant+"\x00"+name &&
		slices.ContainsFunc(c.Change.Set, func(c table.Cell) bool { return c.Name[0] == 'p' })
}

// begin writes a group to the journal of the position, and leaves it open.
func begin(t *testing.T, s *Store, ops ...quipu.Op) *journal.Entry {
	t.Helper()
	last, err := s.journals.Last(t.Context(), position)
	if err != nil {
		t.Fatal(err)
	}
	e, err := s.journals.Write(t.Context(), last, ops)
	if err != nil {
		t.Fatal(err)
	}
	return e
}

// TestLedOvertaken: a node that goes on with its group after others have finished that, refused,
// and carried out the next one, does nothing more of it, and can't tell what came of it.
func TestLedOvertaken(t *testing.T) {
	inModes(t, func(t *testing.T, one, other *Store, _ *memtable.Table) {
		do(t, other, add("pos", 5), add("a", 100), add("b", 100))
		lead := func(n int64, kind quipu.PreconditionKind) quipu.Op {
			first := add("pos", n)
			first.Options = &quipu.Options{If: quipu.Precondition{Kind: kind}}
			return first
		}
		refused := begin(t, one, lead(1, quipu.IfAbsent), add("a", 1), add("b", 1))
		if r := together(other, lead(10, quipu.IfExists), add("a", 10)); r[0].Code != quipu.CodeOK {
			t.Fatalf("%+v", r)
		}
		if r, err := one.post(t.Context(), refused); !errors.Is(err, quipu.ErrUnknown) {
			t.Errorf("%+v, %v", r, err)
		}
		expect(t, other, map[string]int64{"pos": 15, "a": 110, "b": 100})
	})
}

// TestLedAnswers: a group is not answered with what others have made of its counters since.
func TestLedAnswers(t *testing.T) {
	inModes(t, func(t *testing.T, one, other *Store, way *memtable.Table) {
		do(t, other, add("a", 1000), add("b", 2000))
		var once atomic.Bool
		way.Fail(func(c memtable.Call) memtable.Fault {
			if posts(c, "a") && once.CompareAndSwap(false, true) {
				pos := together(other, op(quipu.KindGet, "pos"), op(quipu.KindGet, "check"))[0]
				together(other, step(pos.Result, 2, 10)...)
			}
			return memtable.None
		})
		if r := together(one, step(quipu.Result{}, 1, 1)...); r[2].Code != quipu.CodeUnknown {
			t.Errorf("%+v", r[2])
		}
		expect(t, other, map[string]int64{"pos": 2, "a": 1011, "b": 2022})
	})
}

// TestLedRefusedForEver: a group that was refused is not carried out when its precondition
// holds later, by a node that had come upon it before.
func TestLedRefusedForEver(t *testing.T) {
	inModes(t, func(t *testing.T, one, other *Store, _ *memtable.Table) {
		do(t, other, set("pos", 5), add("a", 100))
		refused := begin(t, one, step(quipu.Result{}, 1, 1)...)
		seen, err := one.journals.Last(t.Context(), position)
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range []*Store{other, one} {
			if s == one {
				do(t, other, op(quipu.KindDelete, "pos"))
			}
			if r, err := s.post(t.Context(), seen); err != nil || r[0].Code != quipu.CodePrecondition || r[2].Code != quipu.CodeAborted {
				t.Errorf("entry %d: %+v, %v", refused.Number, r, err)
			}
		}
		expect(t, other, map[string]int64{"pos": 0, "a": 100})
	})
}

// TestLedRefusedUnderWay: where others have refused a group, the change of its leader that was
// under way has no effect any more.
func TestLedRefusedUnderWay(t *testing.T) {
	inModes(t, func(t *testing.T, one, other *Store, way *memtable.Table) {
		do(t, other, add("a", 100))
		var sent atomic.Bool
		way.Fail(func(c memtable.Call) memtable.Fault {
			switch {
			case posts(c, "pos"):
				sent.Store(true)
				return memtable.Late
			case sent.Load() && c.Method == memtable.Settle:
				return memtable.Refuse
			}
			return memtable.None
		})
		if r := together(one, step(quipu.Result{}, 1, 1)...); r[0].Code != quipu.CodeUnknown {
			t.Fatalf("%+v", r[0])
		}
		do(t, other, add("pos", 7))
		if r := together(other, op(quipu.KindGet, "pos"), op(quipu.KindGet, "check")); r[0].Value != 7 || r[1].Value != 0 {
			t.Errorf("%+v", r)
		}
		way.DeliverAll()
		expect(t, other, map[string]int64{"pos": 7, "check": 0, "a": 100})
	})
}

// TestLedNamesStay: a counter of an open group does not become a set before that is finished.
func TestLedNamesStay(t *testing.T) {
	inModes(t, func(t *testing.T, one, other *Store, way *memtable.Table) {
		way.Fail(func(c memtable.Call) memtable.Fault {
			if posts(c, "a") {
				return memtable.Refuse
			}
			return memtable.None
		})
		if r := together(one, step(quipu.Result{}, 1, 1)...); r[0].Code != quipu.CodeUnknown {
			t.Fatalf("%+v", r[0])
		}
		item := op(quipu.KindAddItem, "a")
		item.Item = "x"
		if r := do(t, other, item)[0]; r.Code != quipu.CodeWrongKind {
			t.Errorf("an item: %+v", r)
		}
		together(other, op(quipu.KindGet, "pos"), op(quipu.KindGet, "a"))
		expect(t, other, map[string]int64{"pos": 1, "a": 1, "b": 2})
	})
}

// TestLedShortDeadline: a node whose deadline is shorter than others' groups are usually left to
// them finishes one all the same.
func TestLedShortDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		one, other := open(t, db, "n1"), openWith(t, db.Share(), Config{Node: "n2", Deadline: finishAfter / 2})
		begin(t, one, step(quipu.Result{}, 1, 1)...)
		if r := together(other, op(quipu.KindGet, "pos"), op(quipu.KindGet, "a")); r[0].Value != 1 || r[1].Value != 1 {
			t.Errorf("%+v", r)
		}
	})
}

// TestLedLooksFail: who waits for the writer of an open entry goes on when a look at it fails.
func TestLedLooksFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, looks := memtable.New(), 0
		one, way := open(t, db, "n1"), db.Share()
		begin(t, one, step(quipu.Result{}, 1, 1)...)
		way.Fail(func(c memtable.Call) memtable.Fault {
			if c.Read != nil && c.Read.Key.Family == 'J' {
				if looks++; looks == 3 {
					return memtable.Refuse
				}
			}
			return memtable.None
		})
		if r := together(open(t, way, "n2"), op(quipu.KindGet, "pos"), op(quipu.KindGet, "a")); r[0].Value != 1 || r[1].Value != 1 {
			t.Errorf("%+v", r)
		}
	})
}

// TestLedForgotten: where the database has lost the last entries of a journal, and one is open again that
// was finished, the next ones are carried out all the same.
func TestLedForgotten(t *testing.T) {
	inModes(t, func(t *testing.T, one, other *Store, way *memtable.Table) {
		look := func(s *Store) quipu.Result {
			return together(s, op(quipu.KindGet, "pos"), op(quipu.KindGet, "check"))[0].Result
		}
		begin(t, one, step(quipu.Result{}, 1, 1)...)
		lose := way.CheckpointOf(func(k table.Key) bool { return k.Family == 'J' })
		together(other, step(look(other), 2, 10)...)
		together(other, step(look(other), 3, 100)...)
		lose()
		if r := together(one, step(look(one), 4, 1000)...)[0]; r.Code != quipu.CodeOK {
			t.Errorf("%+v", r)
		}
		expect(t, other, map[string]int64{"pos": 4, "check": -4, "a": 1111, "b": 2222})
	})
}

// TestLedInPart: where a counter of a strict tenant is at the end of 64 bits and the others have counted, nobody is
// told that nothing was applied.
func TestLedInPart(t *testing.T) {
	s := open(t, memtable.New(), "n1")
	if err := s.SetMode(t.Context(), quipu.DefaultTenant, Strict); err != nil {
		t.Fatal(err)
	}
	do(t, s, set("full", math.MaxInt64))
	lead := set("pos", 7)
	lead.Options = &quipu.Options{If: quipu.Precondition{Kind: quipu.IfAbsent}}
	if r := together(s, lead, add("full", 1), add("n", 3)); r[0].Code != quipu.CodeUnknown || value(t, s, "n") != 3 {
		t.Errorf("%+v, and n is %d", r, value(t, s, "n"))
	}
}
