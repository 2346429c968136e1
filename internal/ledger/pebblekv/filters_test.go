package pebblekv

import (
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2"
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

// TestFilterOmitsExpiryIndex checks that the keys of the expiry index take no space in a filter, but can still be fetched.
func TestFilterOmitsExpiryIndex(t *testing.T) {
	s := mustOpen(t, Options{FS: vfs.NewMem(), Dir: "state"})
	defer s.Close()
	w := kv.WriteSet{State: new(kv.Buffer), IDs: new(kv.Buffer)}
	for i := range uint64(1000) {
		w.State.Add(kv.NumberKey(kv.PrefixExpiry, i), []byte("tenant"))
	}
	if err := s.Write(t.Context(), &w); err != nil {
		t.Fatal(err)
	}
	levels, err := s.db.SSTables(pebble.WithProperties())
	if err != nil {
		t.Fatal(err)
	}
	if size := slices.Concat(levels...)[0].Properties.FilterSize; size > 100 {
		t.Errorf("got a filter of %d bytes, want an empty one", size)
	}
	view, err := s.Fetch(t.Context(), [][]byte{kv.NumberKey(kv.PrefixExpiry, 7)})
	if err != nil {
		t.Fatal(err)
	}
	if value, err := view.Value(0); string(value) != "tenant" || err != nil {
		t.Errorf("got %q, %v; want the value", value, err)
	}
}
