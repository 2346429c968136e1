package lsm

import (
	"bytes"
	"context"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/sync/semaphore"

	"github.com/quipudb/quipu/internal/ledger/kv"
	"github.com/quipudb/quipu/internal/ledger/pebblekv"
)

const (
	// maxReaders limits the concurrent lookups of one shard, and separately its scans. That includes abandoned ones.
	maxReaders = 64
	// A Fetch uses up to readersPerFetch readers, each for at least minKeysPerReader keys.
	readersPerFetch, minKeysPerReader = 16, 4
)

// read calls do for each index below n, concurrently, and each with its own iterator. Pebble cannot
// cancel a read of a file, so do may still be running after read has returned an error. It must
// therefore not refer to a layer, which would keep all later layers in memory.
func (s *Store) read(
	ctx context.Context, readers *semaphore.Weighted, opts pebble.IterOptions, n int, do func(*pebble.Iterator, int),
) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	err := readers.Acquire(ctx, int64(n))
	if err != nil {
		if cause := s.Err(); cause != nil {
			return cause
		}
		return err
	}
	results := make(chan error, n)
	for i := range n {
		go func() {
			defer readers.Release(1)
			it, err := s.db.NewIter(&opts)
			if err == nil {
				do(it, i)
				err = it.Close() // also returns the error of the last move
			}
			results <- err
		}()
	}
	for ; n > 0 && err == nil; n-- {
		select {
		case err = <-results:
		case <-ctx.Done():
		}
	}
	if cause := s.Err(); cause != nil {
		return cause
	}
	if cause := ctx.Err(); cause != nil {
		return cause
	}
	return err
}

func bounds(r kv.Range) pebble.IterOptions {
	return pebble.IterOptions{LowerBound: bytes.Clone(r.Start), UpperBound: bytes.Clone(r.End)}
}

// uuidOf returns the UUIDv7 in the key of a request ID, or "" for any other key.
func uuidOf(key []byte) string {
	if key[0] != kv.PrefixUUID {
		return ""
	}
	return string(key[1 : 1+kv.UUIDBytes])
}

func (s *Store) loadMaxUUID() error {
	return s.read(s.ctx, s.scanners, bounds(kv.Family(kv.PrefixUUID)), 1, func(it *pebble.Iterator, _ int) {
		if it.Last() {
			s.maxUUID = uuidOf(it.Key())
		}
	})
}

// MayContainID implements kv.Storage. A new UUIDv7 usually sorts after all that were flushed.
func (s *Store) MayContainID(uuid string) bool {
	prefix := string(rune(kv.PrefixUUID)) + uuid
	s.mu.RLock()
	defer s.mu.RUnlock()
	found := uuid <= s.maxUUID
	for l := s.oldest; l != nil && !found; l = l.next {
		l.entries.Ascend(prefix, func(key string, _ []byte) bool {
			found = strings.HasPrefix(key, prefix)
			return false
		})
	}
	return found
}

// Fetch implements kv.Storage.
func (s *Store) Fetch(ctx context.Context, keys [][]byte) (kv.KeyView, error) {
	type lookup struct {
		key   []byte
		index int
	}
	values := make([][]byte, len(keys))
	v := &keyView{store: s, keys: keys, values: values}
	var missing []lookup
	s.mu.RLock()
	v.overlay = s.oldest
	for i, key := range keys {
		if _, ok := v.overlay.get(key); !ok {
			missing = append(missing, lookup{bytes.Clone(key), i})
		}
	}
	s.mu.RUnlock()
	if len(missing) == 0 {
		return v, nil
	}

	slices.SortFunc(missing, func(a, b lookup) int { return bytes.Compare(a.key, b.key) })
	parts := slices.Collect(slices.Chunk(missing, max(len(missing)/readersPerFetch+1, minKeysPerReader)))
	filtersFit := pebblekv.FiltersFit(s.resources.filterBytes.Load(), s.resources.blocks.MaxSize())
	options := pebble.IterOptions{UseL6Filters: filtersFit}
	err := s.read(ctx, s.lookups, options, len(parts), func(it *pebble.Iterator, part int) {
		for _, l := range parts[part] {
			if it.SeekPrefixGE(l.key) { // a key is its own prefix
				values[l.index] = copyValue(it)
			}
			if it.Error() != nil || ctx.Err() != nil {
				return
			}
		}
	})
	if err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return v, nil
}

// copyValue returns the current value, which is never nil. After a failure, it.Error returns the error.
func copyValue(it *pebble.Iterator) []byte {
	value, _ := it.ValueAndErr()
	return append([]byte{}, value...)
}

// keyView implements kv.KeyView without I/O. The values from Pebble reflect all layers before overlay. They may reflect
// later layers too, but those layers take precedence.
type keyView struct {
	store        *Store
	overlay      *layer
	keys, values [][]byte
}

func (v *keyView) Value(i int) ([]byte, error) {
	v.store.mu.RLock()
	defer v.store.mu.RUnlock()
	if value, ok := v.overlay.get(v.keys[i]); ok {
		return value, nil
	}
	return v.values[i], nil
}

func (v *keyView) Close() { *v = keyView{} }

// FetchRange implements kv.Storage.
func (s *Store) FetchRange(ctx context.Context, r kv.Range, limit int) (kv.RangeView, error) {
	v := &rangeView{store: s, start: string(r.Start), end: string(r.End)}
	if v.start >= v.end {
		return v, nil
	}
	s.mu.RLock()
	overlay := s.oldest
	s.mu.RUnlock()
	err := s.read(ctx, s.scanners, bounds(r), 1, func(it *pebble.Iterator, _ int) {
		for ok := it.First(); ok; ok = it.Next() {
			key := bytes.Clone(it.Key())
			if len(v.pairs) == max(limit, 1) {
				v.end, v.next = string(key), key
				return
			}
			v.pairs = append(v.pairs, pair{key, copyValue(it)})
		}
	})
	if err != nil {
		return nil, err
	}
	v.overlay = overlay // only now; see read
	return v, nil
}

type pair struct{ key, value []byte }

// rangeView implements kv.RangeView. Like keyView, it combines copied pairs with the overlay.
type rangeView struct {
	store      *Store
	overlay    *layer
	start, end string // of the fetched part
	pairs      []pair
	next       []byte // nil if the fetched part is the whole range
}

func (v *rangeView) Scan(visit func(key, value []byte) bool) (next []byte, err error) {
	v.store.mu.RLock()
	defer v.store.mu.RUnlock()
	overlay, pairs := seekOverlay(v.overlay, v.start), v.pairs
	for {
		key, value, ok := overlay.next()
		ok = ok && key < v.end
		for ; len(pairs) > 0 && (!ok || string(pairs[0].key) <= key); pairs = pairs[1:] {
			replaced := ok && string(pairs[0].key) == key
			if !replaced && !visit(pairs[0].key, pairs[0].value) {
				return nil, nil
			}
		}
		if !ok {
			return v.next, nil
		}
		if value != nil && !visit([]byte(key), value) {
			return nil, nil
		}
	}
}

func (v *rangeView) Close() { *v = rangeView{} }
