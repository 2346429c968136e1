package tablestore

import (
	"sync"

	"github.com/quipudb/quipu/internal/store/tablestore/recent"
	"github.com/quipudb/quipu/internal/store/tablestore/redo"
)

// facts are remembered for all batches. It is safe for concurrent use.
type facts[K comparable, V any] struct {
	cfg recent.Config[K, V]

	mu   sync.Mutex
	all  *recent.Map[K, V]
	loss *redo.Loss // the last one
}

// newFacts remembers so many values. Each holds its own key.
func newFacts[K comparable, V any](most int, key func(*V) K) *facts[K, V] {
	cfg := recent.Config[K, V]{Most: most, Key: key}
	return &facts[K, V]{cfg: cfg, all: recent.New(cfg)}
}

func (f *facts[K, V]) get(k K) (v V, known bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if at := f.all.Get(k); at != nil {
		return *at, true
	}
	return v, false
}

// getAll calls f with the values of n keys, nil for those that are not known.
func (f *facts[K, V]) getAll(n int, key func(int) K, each func(int, *V)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.all.GetAll(n, key, each)
}

// forget forgets all, once for each loss.
func (f *facts[K, V]) forget(loss *redo.Loss) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.loss != loss {
		f.loss, f.all = loss, recent.New(f.cfg)
	}
}

func (f *facts[K, V]) put(v V) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.all.Put(v)
}
