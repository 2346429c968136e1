package tablestore

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// usedElsewhere is what another cluster tells of an add.
func usedElsewhere(o quipu.Op, answer int64) store.UsedID {
	return store.UsedID{
		Tenant: o.Tenant, Name: o.Name, ID: o.Options.ID,
		Receipt: store.Receipt{Fingerprint: store.Fingerprint(&o), Result: quipu.Result{Kind: quipu.KindCounter, Value: answer, Delta: o.Value}},
	}
}

// TestMovedIDsOfAllNodes: when one node has taken request ids from another cluster the others
// answer for them too, though they knew a moment ago that there were none.
func TestMovedIDsOfAllNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, ids := memtable.New(), quipu.NewIDSource(nil)
		a, b := open(t, db.Share(), "a"), open(t, db.Share(), "b")
		keyed := func() quipu.Op {
			o := add("n", 1)
			o.Options = &quipu.Options{ID: ids.Next()}
			return o
		}
		moved := keyed()
		for range 30 { // b is busy until the ids are there
			do(t, b, keyed())
			time.Sleep(markTrusted / 10)
		}
		taken := make(chan error)
		go func() {
			_, err := a.ImportIDs(t.Context(), []store.UsedID{usedElsewhere(moved, 100)})
			taken <- err
		}()
		for ended := false; !ended; {
			select {
			case err := <-taken:
				if ended = true; err != nil {
					t.Fatal(err)
				}
			default:
				do(t, b, keyed())
				time.Sleep(markTrusted / 10)
			}
		}
		if got := do(t, b, moved)[0]; !got.Replayed || got.Value != 100 {
			t.Errorf("the other node answers %+v", got)
		}
	})
}

// TestPartOfMarkAway: where a partition of the mark does not answer, operations with request ids
// go on.
func TestPartOfMarkAway(t *testing.T) {
	db := memtable.New()
	db.Fail(func(c memtable.Call) memtable.Fault {
		if c.Method == memtable.Read && (c.Read.Key == markKey(0) || c.Read.Key == markKey(2)) {
			return memtable.Refuse
		}
		return memtable.None
	})
	s := open(t, db, "a")
	o := add("n", 1)
	o.Options = &quipu.Options{ID: quipu.NewIDSource(nil).Next()}
	if got := do(t, s, o)[0]; got.Code != quipu.CodeOK || got.Value != 1 {
		t.Errorf("%+v", got)
	}
}

// TestMarkUnread: who waits for another one to read the mark waits no longer than he has time.
func TestMarkUnread(t *testing.T) {
	db := memtable.New()
	reached, release := make(chan struct{}, markCopies), make(chan struct{})
	db.Fail(func(c memtable.Call) memtable.Fault {
		if c.Method == memtable.Read && c.Read.Key.Family == familyMoved {
			reached <- struct{}{}
			<-release
		}
		return memtable.None
	})
	s := open(t, db, "a")
	first := make(chan error)
	go func() {
		_, err := s.moved.present(t.Context())
		first <- err
	}()
	<-reached
	over, cancel := context.WithCancel(t.Context())
	cancel()
	second := make(chan error, 1)
	go func() {
		_, err := s.moved.present(over)
		second <- err
	}()
	select {
	case err := <-second:
		if !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	case <-time.After(time.Second):
		t.Error("it waits on")
	}
	close(release)
	if err := <-first; err != nil {
		t.Error(err)
	}
}

// TestMarkInPart: a node that could write a part of the mark only does not take it for whole when
// it reads that part.
func TestMarkInPart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		here, there := db.Share(), db.Share()
		a, b := open(t, here, "a"), open(t, there, "b")
		moved := add("n", 1)
		moved.Options = &quipu.Options{ID: quipu.NewIDSource(nil).Next()}
		used := []store.UsedID{usedElsewhere(moved, 100)}
		writable := false
		here.Fail(func(c memtable.Call) memtable.Fault {
			switch {
			case c.Method == memtable.Read && (c.Read.Key == markKey(1) || c.Read.Key == markKey(2)),
				c.Method == memtable.Write && (c.Write.Key == markKey(1) || c.Write.Key == markKey(2)) && !writable:
				return memtable.Refuse
			}
			return memtable.None
		})
		there.Fail(func(c memtable.Call) memtable.Fault {
			if c.Method == memtable.Read && c.Read.Key == markKey(0) {
				return memtable.Refuse
			}
			return memtable.None
		})
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if _, err := a.ImportIDs(ctx, used); err == nil {
			t.Error("ids were taken though not all nodes look for them")
		}
		writable = true
		if n, err := a.ImportIDs(t.Context(), used); n != 1 || err != nil {
			t.Fatal(n, err)
		}
		if got := do(t, b, moved)[0]; !got.Replayed || got.Value != 100 {
			t.Errorf("the other node answers %+v", got)
		}
	})
}

// TestGroupUnread: where the ids of an atomic group can't all be looked up it is to be sent again,
// and not taken for another one.
func TestGroupUnread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, id := memtable.New(), quipu.NewIDSource(nil).Next()
		s := open(t, db, "a")
		first, second := op(quipu.KindAddItem, "s"), op(quipu.KindAddItem, "other")
		first.Item, second.Item = "x", "x"
		first.Options, second.Options = &quipu.Options{ID: id}, &quipu.Options{ID: id}
		if _, err := s.ImportIDs(t.Context(), []store.UsedID{usedElsewhere(first, 1), usedElsewhere(second, 1)}); err != nil {
			t.Fatal(err)
		}
		away := sliceOfMoved(registry.NewName(second.Tenant, second.Name), id.Time())
		db.Fail(func(c memtable.Call) memtable.Fault {
			if c.Method == memtable.Read && c.Read.Key == away {
				return memtable.Refuse
			}
			return memtable.None
		})
		group := func() *store.Batch {
			b := new(store.Batch)
			b.Reset()
			for _, o := range []quipu.Op{first, second} {
				b.Add(&o, store.Hash(o.Tenant, o.Name), false)
			}
			b.Groups = []store.Group{{Count: 2, AllOrNothing: true}}
			ended := make(chan struct{})
			s.Submit(b, func(*store.Batch) { close(ended) })
			<-ended
			return b
		}
		if b := group(); b.Code != quipu.CodeDeadline {
			t.Errorf("half of the ids are away: %v, %+v", b.Code, b.Results)
		}
		db.Fail(nil)
		if b := group(); b.Code != quipu.CodeOK || !b.Results[0].Replayed || !b.Results[1].Replayed {
			t.Errorf("they are back: %v, %+v", b.Code, b.Results)
		}
	})
}

// TestMovedIDsAreSwept: long after nobody may ask for them nothing is left but the mark.
func TestMovedIDsAreSwept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, ids := memtable.New(), quipu.NewIDSource(nil)
		s := open(t, db, "a")
		timed, plain := add("n", 1), add("n", 1)
		timed.Options, plain.Options = &quipu.Options{ID: ids.Next()}, &quipu.Options{ID: quipu.RequestID{Key: "plain"}}
		used := []store.UsedID{usedElsewhere(timed, 1), usedElsewhere(plain, 2)}
		used[1].Result.Now = time.Now().UnixMilli()
		if n, err := s.ImportIDs(t.Context(), used); n != 2 || err != nil {
			t.Fatal(n, err)
		}
		left := func() int {
			t.Helper()
			if next, err := s.moved.sweep(t.Context(), ""); next != "" || err != nil {
				t.Fatal(next, err)
			}
			partitions, _, err := db.Scan(t.Context(), familyMoved, "", 100)
			if err != nil {
				t.Fatal(err)
			}
			return len(partitions) - markCopies
		}
		if n := left(); n != 2 {
			t.Errorf("%d partitions of ids at once", n)
		}
		time.Sleep(72 * time.Hour)
		if n := left(); n != 0 {
			t.Errorf("%d partitions of ids after three days", n)
		}
	})
}

// TestMovedIDsFarApart: ids of one name are found, however many others lie between them.
func TestMovedIDsFarApart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ids := open(t, memtable.New(), "a"), quipu.NewIDSource(nil)
		var ops []quipu.Op
		var used []store.UsedID
		for i := range 100 {
			o := add("n", 1)
			o.Options = &quipu.Options{ID: ids.Next()}
			ops, used = append(ops, o), append(used, usedElsewhere(o, int64(i)))
		}
		if n, err := s.ImportIDs(t.Context(), used); n != len(used) || err != nil {
			t.Fatal(n, err)
		}
		for k, r := range do(t, s, ops[99], ops[0], ops[40], ops[41]) {
			if want := []int64{99, 0, 40, 41}[k]; !r.Replayed || r.Value != want {
				t.Errorf("%+v, want value %d", r, want)
			}
		}
	})
}

// TestMovedIDsUnknown: who brings request ids is told that they may be there where the
// database did not say: he would take them for known before when he brings them again.
func TestMovedIDsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		s := open(t, db, "a")
		moved := add("n", 1)
		moved.Options = &quipu.Options{ID: quipu.NewIDSource(nil).Next()}
		slice := sliceOfMoved(registry.NewName(moved.Tenant, moved.Name), moved.ID().Time())
		db.Fail(func(c memtable.Call) memtable.Fault {
			if c.Method == memtable.Write && c.Write.Key == slice {
				return memtable.LoseAnswer
			}
			return memtable.None
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := s.ImportIDs(ctx, []store.UsedID{usedElsewhere(moved, 100)}); !errors.Is(err, quipu.ErrUnknown) {
			t.Errorf("%v", err)
		}
		db.Fail(nil)
		if got := do(t, s, moved)[0]; !got.Replayed {
			t.Errorf("%+v", got)
		}
	})
}
