package ledger

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/quipudb/quipu/internal/ledger/format"
	"github.com/quipudb/quipu/internal/ledger/kv"
	"github.com/quipudb/quipu/internal/store"
)

// spreadItems returns operations that add the items from first up to end, each to one of the given number of sets.
func spreadItems(prefix string, sets, first, end int) (ops []store.Op) {
	for i := first; i < end; i++ {
		hash := uint32(i) * 0x9e3779b1
		ops = append(ops, itemOp(store.OpAddItem, fmt.Sprint(prefix, i%sets), fmt.Sprint(hash)))
	}
	return ops
}

// itemLookups commits the operations in small batches, and returns the number of items that were fetched for them.
func (l *memLedger) itemLookups(ops []store.Op) (n int) {
	l.t.Helper()
	for batch := range slices.Chunk(ops, 100) {
		l.lookups(batch...)
		for _, key := range l.storage.fetchedKeys {
			if format.IsItemKey([]byte(key)) {
				n++
			}
		}
	}
	return n
}

func (l *memLedger) wantItemLookups(when string, most int, ops []store.Op) {
	l.t.Helper()
	if got := l.itemLookups(ops); got > most {
		l.t.Errorf("%s: got %d lookups for %d items, want at most %d", when, got, len(ops), most)
	}
}

// TestFewItemsNeedLookups checks that neither repeated nor new items need many reads, in a large set or in
// many small ones.
func TestFewItemsNeedLookups(t *testing.T) {
	const n = 6000
	for _, sets := range []int{1, n / 4} {
		t.Run(fmt.Sprint("sets=", sets), func(t *testing.T) {
			l := newScanningLedger(t, 16<<20)
			l.wantItemLookups("new", 0, spreadItems("s", sets, 0, n))
			if got := l.cache.items.bytes(); got != 0 {
				t.Errorf("without a repeat, the cached items use %d bytes", got)
			}
			l.wantItemLookups("first repeat", n/10, spreadItems("s", sets, 0, n))
			l.wantItemLookups("second repeat", 0, spreadItems("s", sets, 0, n))
			l.wantItemLookups("added later", 0, slices.Repeat(spreadItems("s", sets, n, n+500), 2))
			l.reopen()
			l.wantItemLookups("repeat after a restart", n/10, spreadItems("s", sets, 0, n))
			l.wantItemLookups("new after a restart", n/10, spreadItems("s", sets, 2*n, 3*n))
		})
	}
}

// TestWideScanSkipsLargeSets checks that a large unused set takes little memory, and that its items are still found.
func TestWideScanSkipsLargeSets(t *testing.T) {
	const large, small = 20_000, 2000
	l := newScanningLedger(t, 16<<20)
	l.commit(addItems("large", 0, large)...)
	l.commit(spreadItems("s", 500, 0, small)...)
	l.reopen()
	l.wantItemLookups("new and repeated", small/2, spreadItems("s", 500, 0, 2*small))
	if cached, filtered := l.cache.items.items, l.cache.filter.items; cached > large/2 || filtered > large/2 {
		t.Errorf("got %d cached items and %d in the filter, want at most %d", cached, filtered, large/2)
	}
	if got := l.commit(addItems("large", 0, large)...).Value.Floor(); got != large {
		t.Errorf("got %d items, want %d", got, large)
	}
}

// TestItemCacheLimit checks that the cached items stay within the limit, follow the load and give way to names.
func TestItemCacheLimit(t *testing.T) {
	const cacheBytes, large, small = 512 << 10, 12_000, 1500
	l := newScanningLedger(t, cacheBytes)
	wantWithinLimit := func(when string, limit int64) {
		t.Helper()
		if got := l.Stats().CacheBytes; got > limit {
			t.Errorf("%s: the cache has %d bytes, want at most %d", when, got, limit)
		}
	}
	l.commit(addItems("large", 0, large)...)
	l.commit(addItems("small", 0, small)...)
	for batch := range slices.Chunk(addItems("large", 0, large), 500) {
		l.itemLookups(batch)
		wantWithinLimit("with a set that does not fit", cacheBytes)
	}
	l.itemLookups(slices.Repeat(addItems("small", 0, small), 3))
	l.wantItemLookups("after the load has moved", 0, addItems("small", 0, small))

	l.SetCacheBytes(cacheBytes / 8)
	wantWithinLimit("with a lower limit", cacheBytes/8)
	l.SetCacheBytes(cacheBytes)
	l.itemLookups(addItems("small", 0, small))
	l.commit(counters(store.OpAdd, cacheBytes/entryBytes, 1)...)
	if got := l.cache.items.bytes(); got != 0 {
		t.Errorf("the cached items use %d bytes that names need", got)
	}
}

// TestCachedItemsOfEqualSetIDs is like TestScansOfEqualSetIDs for the cached items.
func TestCachedItemsOfEqualSetIDs(t *testing.T) {
	l := newScanningLedger(t, 4<<20)
	add := func(tenant string, first, end int) int64 {
		ops := addItems("set", first, end)
		for i := range ops {
			ops[i].Tenant = tenant
		}
		return l.commit(ops...).Value.Floor()
	}
	for i, tenant := range []string{"a", "b"} {
		l.meta.LastSetID, l.cache.saved.lastSetID = 0, 0
		add(tenant, 100*i, 100*i+100)
	}
	l.reopen()
	add("a", 0, 100)
	if got := add("b", 0, 200); got != 200 {
		t.Errorf("got %d items, want 200", got)
	}
}

// randomItemBatch returns two copies of a batch that mostly adds, removes and reads items, in one large set
// and many small ones per tenant. It may be rolled back.
func (h *modelHarness) randomItemBatch() (a, b *store.Batch) {
	set := func() (name string, items int) {
		if h.rng.IntN(2) == 0 {
			return "large", 500
		}
		return fmt.Sprint("small", h.rng.IntN(40)), 8
	}
	ops := make([]store.Op, 1+h.rng.IntN(100))
	for i := range ops {
		name, items := set()
		switch n := h.rng.IntN(1000); {
		case n < 700:
			ops[i] = itemOp(store.OpAddItem, name, fmt.Sprint(h.rng.IntN(items)))
		case n < 850:
			ops[i] = itemOp(store.OpRemoveItem, name, fmt.Sprint(h.rng.IntN(items)))
		default:
			ops[i] = itemOp(store.OpHasItem, name, fmt.Sprint(h.rng.IntN(items)))
		}
	}
	if h.rng.IntN(6) == 0 {
		name, _ := set()
		target, _ := set()
		ops[h.rng.IntN(len(ops))] = h.disruptiveOp(name, target)
	}
	return h.inRandomTenant(ops)
}

// disruptiveOp returns an operation that removes or renames a set or packed sums, or that fails on them.
func (h *modelHarness) disruptiveOp(name, target string) store.Op {
	ops := []store.Op{
		op(store.OpDelete, name, 0), renameOp(name, target), op(store.OpDropTenant, "", 0),
		op(store.OpExpire, name, 0, store.Options{Expiry: store.Expiry{Mode: store.ExpirySet, Ms: 500}}),
		op(store.OpAdd, name, 1),
	}
	return ops[h.rng.IntN(len(ops))]
}

// inRandomTenant returns two copies of a batch that applies ops in one of two tenants. It may be all-or-nothing.
func (h *modelHarness) inRandomTenant(ops []store.Op) (a, b *store.Batch) {
	tenant, atomic := []string{"a", "b"}[h.rng.IntN(2)], h.rng.IntN(4) == 0
	for i := range ops {
		ops[i].Tenant = tenant
	}
	a, b = batchOf(ops...), batchOf(ops...)
	if atomic {
		a.AddGroup(store.Group{Count: len(ops), AllOrNothing: true})
		b.AddGroup(store.Group{Count: len(ops), AllOrNothing: true})
	}
	return a, b
}

// TestItemsAgainstModel checks the results of operations on sets while the filter and the item cache learn
// and forget.
func TestItemsAgainstModel(t *testing.T) {
	for seed := range uint64(6) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			h := newMemoryHarness(t, rand.New(rand.NewPCG(seed, 41)))
			mostCached := 0
			h.runLearning(64<<(10+2*(seed%3)), 400, h.randomItemBatch, func() {
				mostCached = max(mostCached, h.ledger.cache.items.items)
			})
			if mostCached < 100 {
				t.Errorf("at most %d items were cached, which tests too little", mostCached)
			}
		})
	}
}

// runLearning applies batches between restarts, sweeps and changes of the cache's limit. Batches and scans also run
// during checkpoints, some of which fail. It calls inspect after each batch.
func (h *modelHarness) runLearning(cacheBytes int64, steps int, newBatch func() (a, b *store.Batch), inspect func()) {
	h.opts.CacheBytes = cacheBytes
	h.ledger.SetCacheBytes(cacheBytes)
	h.memory.partLength = func(limit int) int { return h.rng.IntN(limit/4 + 1) }
	errInjected := errors.New("injected")
	for step := range steps {
		applyBatch := func() {
			a, b := newBatch()
			h.advanceClock()
			h.withLoaded(a, func() { h.withoutFetch(func() { h.applyBatch(step, a, b) }) })
			h.ledger.ContinueScans(h.t.Context())
			inspect()
		}
		applyBatch()
		h.memory.onWrite = func(*kv.WriteSet) error {
			if applyBatch(); h.rng.IntN(10) == 0 {
				return errInjected
			}
			return nil
		}
		if _, _, err := h.ledger.Checkpoint(h.t.Context()); err != nil && !errors.Is(err, errInjected) {
			h.t.Fatal(err)
		}
		h.memory.onWrite = nil
		switch h.rng.IntN(30) {
		case 0:
			h.checkpoint()
			h.checkpoint() // the first call may have been a retry
			h.reopen()
		case 1:
			h.ledger.SetCacheBytes(cacheBytes >> h.rng.IntN(4))
		case 2:
			h.sweep()
		}
	}
	h.compare(h.ledger)
}
