package pebblekv

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/ledger/kv"
)

// TestLowestLevelFilters checks that the filters of the lowest level are used only if they fit in the block cache.
func TestLowestLevelFilters(t *testing.T) {
	for cacheBytes, want := range map[int64]bool{1 << 20: true, 1 << 10: false} {
		opts := Options{FS: vfs.NewMem(), Dir: "state", BlockCacheBytes: cacheBytes}
		s := mustOpen(t, opts)
		w := kv.WriteSet{State: new(kv.Buffer), IDs: new(kv.Buffer)}
		for i := range uint64(10_000) {
			w.State.Add(kv.NumberKey(kv.PrefixName, 2*i), []byte("value"))
		}
		if err := s.Write(t.Context(), &w); err != nil { // the first table goes to the lowest level
			t.Fatal(err)
		}
		checkAndClose := func(when string) {
			defer s.Close()
			if _, err := s.Fetch(t.Context(), [][]byte{kv.NumberKey(kv.PrefixName, 1)}); err != nil {
				t.Fatal(err)
			}
			if hits := s.Metrics().Filter.Hits; (hits > 0) != want {
				t.Errorf("%s, with a cache of %d bytes: got %d filter hits, want any: %v", when, cacheBytes, hits, want)
			}
		}
		checkAndClose("after a write")
		s = mustOpen(t, opts)
		checkAndClose("after a restart")
	}
}
