package ledger

import (
	"fmt"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/ledger/pebblekv"
	"github.com/quipudb/quipu/internal/store"
)

// duringLoad calls Load for op and runs do in the middle of its disk read.
func (tl *testLedger) duringLoad(op store.Op, do func()) {
	tl.t.Helper()
	tl.onRead = func() error { do(); return nil }
	tl.load(op)
	if tl.onRead != nil {
		tl.t.Fatal("Load did not read an sstable")
	}
}

// TestLoadRacesWithApply checks that Load discards a value that a concurrent entry made obsolete.
func TestLoadRacesWithApply(t *testing.T) {
	t.Run("tenant dropped", func(t *testing.T) {
		tl := newTestLedger(t, pebblekv.Options{})
		tl.addFiller()
		tl.exec(op(store.OpSet, "x", 5))
		tl.checkpointAndReopen()
		tl.read(op(store.OpGet, "!", 0)) // cache the tenant
		tl.duringLoad(op(store.OpGet, "x", 0), func() { tl.exec(op(store.OpDropTenant, "", 0)) })
		if got := tl.exec(op(store.OpAdd, "x", 1)); got.Value != quipu.Int(1) {
			t.Errorf("add after the drop: got value %d, want 1", got.Value.Floor())
		}
	})
	t.Run("set recreated", func(t *testing.T) {
		tl := newTestLedger(t, pebblekv.Options{})
		tl.addFiller()
		tl.exec(itemOp(store.OpAddItem, "s", "i"))
		tl.addFiller()
		tl.checkpointAndReopen()
		tl.read(op(store.OpStat, "s", 0))
		tl.duringLoad(itemOp(store.OpAddItem, "s", "i"), func() {
			tl.exec(op(store.OpDelete, "s", 0), itemOp(store.OpAddItem, "s", "j"))
		})
		if got := tl.exec(itemOp(store.OpAddItem, "s", "i")); !got.Changed || got.Value != quipu.Int(2) {
			t.Errorf("add the old set's item to the new set: got %+v, want Changed and count 2", got)
		}
	})
	t.Run("request ID expired", func(t *testing.T) {
		tl := newTestLedger(t, pebblekv.Options{})
		tl.addFiller()
		add := op(store.OpAdd, "x", 1, store.Options{ID: store.RequestID{Key: fmt.Sprintf("k%030d", 1)}})
		tl.exec(add)
		tl.advanceClock(testRetentionMs)
		tl.checkpointAndReopen()
		tl.read(op(store.OpGet, "x", 0))
		tl.duringLoad(add, func() { tl.advanceClock(testRetentionMs) })
		if got := tl.exec(add); got.Replayed || got.Value != quipu.Int(2) {
			t.Errorf("retry after two retention periods: got %+v, want a new add with value 2", got)
		}
	})
}

// TestFullyCachedTenant checks that looking up a new name skips the disk if and only if all of the
// tenant's names are cached.
func TestFullyCachedTenant(t *testing.T) {
	tl := newTestLedger(t, pebblekv.Options{})
	tl.addFiller()
	tl.exec(op(store.OpSet, "deleted", 1), op(store.OpDelete, "deleted", 0))
	if _, _, err := tl.Checkpoint(t.Context()); err != nil {
		t.Fatal(err)
	}
	tl.onRead = func() error { t.Error("unexpected disk read"); return nil }
	for _, o := range []store.Op{
		op(store.OpAdd, "new", 1), itemOp(store.OpAddItem, "set", "i"), op(store.OpGet, "none", 0),
	} {
		if !tl.Resident([]store.Op{o}, nil, nil) {
			t.Errorf("Resident for %v of a new name: got false, want true", o.Kind)
		}
		tl.load(o)
		if got := tl.exec(o); got.Existed {
			t.Errorf("%v of a new name: got %+v, want Existed false", o.Kind, got)
		}
	}
	tl.onRead = nil

	tl.checkpointAndReopen()
	tl.load(op(store.OpGet, "new", 0))
	if got := tl.exec(op(store.OpAdd, "set", 1)); got.Code != quipu.CodeWrongKind {
		t.Errorf("add to an uncached item set: got %+v, want code %v", got, quipu.CodeWrongKind)
	}
	if tl.Resident([]store.Op{op(store.OpAdd, "!", 1)}, nil, nil) {
		t.Error("Resident for a new name in a partly cached tenant: got true, want false")
	}
	tl.exec(op(store.OpDropTenant, "", 0))
	if !tl.Resident([]store.Op{op(store.OpAdd, "!", 1)}, nil, nil) {
		t.Error("Resident for a new name in an empty tenant: got false, want true")
	}
}
