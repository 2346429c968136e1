package ledger

import (
	"fmt"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/ledger/bloom"
	"github.com/quipudb/quipu/internal/store"
)

// addItems returns operations that add the items from first up to end to a set, in an order that is not sorted.
func addItems(set string, first, end int) (ops []store.Op) {
	for i := first; i < end; i++ {
		ops = append(ops, itemOp(store.KindAddItem, set, fmt.Sprint(i)))
	}
	return ops
}

// TestItemFilter checks that new items are read from the storage only if the filter does not cover their set, and that
// stored items are always found.
func TestItemFilter(t *testing.T) {
	const capacity = 1000
	l := newMemLedger(t, Options{CacheBytes: capacity * bloom.BitsPerKey / 8 * itemFilterDivisor})
	sizes := make(map[string]int)
	// grow adds n new items to a set, and then adds all of its items again.
	grow := func(when, set string, n int, covered bool) {
		t.Helper()
		l.storage.fetchedKeys = nil
		l.commit(addItems(set, sizes[set], sizes[set]+n)...)
		if reads := len(l.storage.fetchedKeys); covered && reads > n/20 || !covered && reads < n {
			t.Errorf("%s: got %d reads for %d new items, want a filter: %v", when, reads, n, covered)
		}
		sizes[set] += n
		if got := l.commit(addItems(set, 0, sizes[set])...); got.Value != quipu.Int(int64(sizes[set])) {
			t.Fatalf("%s: got %d items, want %d", when, got.Value.Floor(), sizes[set])
		}
	}
	grow("new set", "a", 100, true)
	grow("stored set", "a", 100, true)
	l.reopen()
	grow("new set after a restart", "b", 100, true)
	grow("set from before the restart", "a", 2*capacity, false)
	grow("an old set does not fill the filter", "b", capacity, true)
	grow("new set after the filter was full", "c", 100, true)
	grow("set from the full filter", "b", 100, false)
	grow("set in the second filter", "c", 100, true)
}
