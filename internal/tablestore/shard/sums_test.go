package shard

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

// TestSumsLargerThanCache checks that packed sums stay exact if only a part of them fits in the cache. Their values
// grow, some are flushed to blobs, and each owner has to learn them again.
func TestSumsLargerThanCache(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg.CacheBytes, f.cfg.Resources = 16<<10, newResources(f, 32<<10)
		rng, want := rand.New(rand.NewPCG(1, 2)), make(map[string]int64)
		for range 3 {
			o := f.acquire()
			for range 40 {
				var list store.FieldList
				for range 100 {
					field, n := fmt.Sprint(rng.IntN(500)), 1+rng.Int64N(1000)
					list.Add([]byte(field), store.Cell{Index: uint16(rng.IntN(store.MaxCells)), Value: quipu.Int(n)})
					want[field] += n
				}
				f.write(o, list.Op(store.OpAddCells, "t", "sums"))
			}
			s := o.Stats().Ledger
			if s.PartialSumMisses == 0 || s.CacheBytes > f.cfg.CacheBytes || s.ApplyCacheMisses > 0 {
				f.Errorf("got %+v, want a partly cached name within the limit, and no read under the lock", s)
			}
			page, err := o.List(f.Context(), store.ListRequest{
				Target: store.ListItems, Type: store.TypeSums, Tenant: "t", Name: "sums", Limit: limit.ListPage,
			})
			if err != nil || len(page.Entries) != len(want) {
				f.Fatalf("got %d fields (error %v), want %d", len(page.Entries), err, len(want))
			}
			for _, e := range page.Entries {
				if e.Value != quipu.Int(want[e.Name]) {
					f.Fatalf("field %s: got %v, want %d", e.Name, e.Value, want[e.Name])
				}
			}
			o.Close()
		}
	})
}
