package ledger

import (
	"fmt"
	"slices"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/ledger/pebblekv"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

// TestLoadBatchesFollowsRenames checks that Apply reads nothing for a field that a chain of renames
// has moved, unless the chain exceeds maxRenameSources. The result must be right in both cases.
func TestLoadBatchesFollowsRenames(t *testing.T) {
	for renames, wantMisses := range map[int]uint64{1: 0, maxRenameSources: 0, maxRenameSources + 1: 1} {
		l := newMemLedger(t, Options{})
		add := itemOp(store.OpAddField, "n0", "f")
		add.Value = quipu.Int(5)
		l.commit(add)
		l.reopen()
		l.storage.ledger = nil // allows a fetch under the lock

		var ops []store.Op
		for i := range renames {
			add.Name = fmt.Sprint("n", i+1)
			ops = append(ops, renameOp(fmt.Sprint("n", i), add.Name))
		}
		got := l.commit(append(ops, add)...)
		if misses := l.Stats().ApplyCacheMisses; got.Value != quipu.Int(10) || misses != wantMisses {
			t.Errorf("%d renames: got the value %d and %d cache misses, want 10 and %d",
				renames, got.Value.Floor(), misses, wantMisses)
		}
	}
}

// TestReadAheadAfterRenames fills a commit with long chains of renames, each followed by writes to
// stored fields. The number of sequential reads must stay small, both in Apply and on the fork that
// evaluates a later call.
func TestReadAheadAfterRenames(t *testing.T) {
	const maxFetches = 600
	for _, fields := range []int{1, 5000} {
		var setup, ops []store.Op
		for hash, bytes := 0, 0; bytes < limit.ShardBatchBytes; hash++ {
			name, first := fmt.Sprint("h", hash), len(ops)
			for i := 0; hash == 0 && i < maxRenameSources; i++ {
				ops = append(ops, renameOp(fmt.Sprint("absent", i), "target"))
			}
			ops = append(ops, renameOp(name, "target"))
			for i := range fields {
				add := itemOp(store.OpAddField, name, fmt.Sprint(i))
				add.Value = quipu.Int(5)
				setup = append(setup, add)
				add.Name = "target"
				ops = append(ops, add)
			}
			bytes += batchOf(ops[first:]...).Bytes
		}
		cl := newCallLedger(t, procedures{"increment": increment})
		cl.apply(cl.entry(0, setup...))
		if _, _, err := cl.Checkpoint(t.Context()); err != nil {
			t.Fatal(err)
		}
		cl.memory.ledger = nil // allows a fetch under the lock

		e := cl.entry(0, append(ops, callOp("increment"))...)
		cl.memory.fetches = 0
		cl.evaluate(e)
		evaluateFetches := cl.memory.fetches

		cl.cache.clearLookups()
		release, err := cl.LoadBatches(t.Context(), []*store.Batch{e.Batch})
		if err != nil {
			t.Fatal(err)
		}
		cl.memory.fetches = 0
		cl.apply(e)
		release()
		if max(evaluateFetches, cl.memory.fetches) > maxFetches {
			t.Errorf("%d fields: got %d fetches in Evaluate and %d in Apply, want at most %d",
				fields, evaluateFetches, cl.memory.fetches, maxFetches)
		}
		for i := range ops {
			if got := e.Batch.Results[i].Value.Floor(); ops[i].Kind == store.OpAddField && got != 10 {
				t.Fatalf("%d fields: operation %d: got %d, want 10", fields, i, got)
			}
		}
	}
}

// TestRenameOfExpiredNames checks that a rename treats names as absent if they have expired but have not been swept.
func TestRenameOfExpiredNames(t *testing.T) {
	tl := newTestLedger(t, pebblekv.Options{})
	ttl := store.Options{Expiry: store.Expiry{Mode: store.ExpirySet, Ms: 10}}
	tl.exec(op(store.OpSet, "expired", 1, ttl), op(store.OpSet, "source", 2),
		itemOp(store.OpAddField, "target", "f"), op(store.OpExpire, "target", 0, ttl))
	tl.checkpointAndReopen()
	tl.advanceClock(10)

	var moved []bool
	for _, source := range []string{"expired", "source"} {
		rename := op(store.OpRename, source, 0, store.Options{If: store.Precondition{Kind: store.IfItemAbsent}})
		rename.Options.NewName = "target"
		moved = append(moved, tl.exec(rename).Changed)
	}
	tl.checkpointAndReopen()
	size, err := tl.Size(t.Context(), quipu.DefaultTenant)
	got := tl.read(op(store.OpGet, "target", 0))
	if err != nil || !slices.Equal(moved, []bool{false, true}) || got.Value != quipu.Int(2) || size != 1 {
		t.Errorf("got moves %v, %+v and %d names (error %v), want only the second move, the value 2 and 1 name",
			moved, got, size, err)
	}
}
