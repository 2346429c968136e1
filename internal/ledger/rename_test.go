package ledger

import (
	"fmt"
	"slices"
	"testing"

	"github.com/quipudb/quipu"
)

// TestLoadBatchesFollowsRenames checks that Apply reads nothing for a field that a chain of renames has moved, unless the
// chain exceeds maxRenameSources. The result must be right in both cases.
func TestLoadBatchesFollowsRenames(t *testing.T) {
	for renames, wantMisses := range map[int]uint64{1: 0, maxRenameSources: 0, maxRenameSources + 1: 1} {
		l := newMemLedger(t, Options{})
		add := itemOp(quipu.KindAddField, "n0", "f")
		add.Value = 5
		l.commit(add)
		l.reopen()
		l.storage.ledger = nil // allows a fetch under the lock

		var ops []quipu.Op
		for i := range renames {
			add.Name = fmt.Sprint("n", i+1)
			ops = append(ops, itemOp(quipu.KindRename, fmt.Sprint("n", i), add.Name))
		}
		got := l.commit(append(ops, add)...)
		if misses := l.Stats().ApplyCacheMisses; got.Value != 10 || misses != wantMisses {
			t.Errorf("%d renames: got the value %d and %d cache misses, want 10 and %d", renames, got.Value, misses, wantMisses)
		}
	}
}

// TestRenameOfExpiredNames checks that a rename treats names as absent if they have expired but have not been swept.
func TestRenameOfExpiredNames(t *testing.T) {
	tl := newTestLedger(t, DiskOptions{})
	ttl := quipu.Options{Expiry: quipu.Expiry{Mode: quipu.ExpirySet, Ms: 10}}
	tl.exec(op(quipu.KindSet, "expired", 1, ttl), op(quipu.KindSet, "source", 2),
		itemOp(quipu.KindAddField, "target", "f"), op(quipu.KindExpire, "target", 0, ttl))
	tl.checkpointAndReopen()
	tl.advanceClock(10)

	var moved []bool
	for _, source := range []string{"expired", "source"} {
		rename := op(quipu.KindRename, source, 0, quipu.Options{If: quipu.Precondition{Kind: quipu.IfItemAbsent}})
		rename.Item = "target"
		moved = append(moved, tl.exec(rename).Changed)
	}
	tl.checkpointAndReopen()
	size, err := tl.Size(t.Context(), quipu.DefaultTenant)
	if got := tl.read(op(quipu.KindGet, "target", 0)); err != nil || !slices.Equal(moved, []bool{false, true}) || got.Value != 2 || size != 1 {
		t.Errorf("got moves %v, %+v and %d names (error %v), want only the second move, the value 2 and 1 name", moved, got, size, err)
	}
}
