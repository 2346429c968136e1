package pool

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/internal/store"
)

// maxFanOut is the number of shards that one read uses concurrently.
const maxFanOut = 16

// noShard is the shard of operations that do not lie in a single shard.
const noShard = -1

// fanOut calls f for the shards 0 to n-1. It returns the first error, which also cancels the other calls.
func fanOut(ctx context.Context, n int, f func(ctx context.Context, shard int) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(maxFanOut)
	for shard := range n {
		g.Go(func() error { return f(ctx, shard) })
	}
	return g.Wait()
}

// shardedReader implements store.Reader with one reader per shard.
type shardedReader struct {
	shards  []store.Reader
	shardOf func(tenant string) int
}

// commonShard returns the shard that holds all of ops, or noShard.
func (r *shardedReader) commonShard(ops []store.Op) int {
	shard := 0
	for i := range ops {
		switch {
		case ops[i].Kind == store.OpDropAll:
			return noShard
		case i == 0:
			shard = r.shardOf(ops[i].Tenant)
		case ops[i].Tenant != ops[i-1].Tenant && r.shardOf(ops[i].Tenant) != shard:
			return noShard
		}
	}
	return shard
}

// TryRead implements [store.Reader]. It returns false if ops span shards.
func (r *shardedReader) TryRead(ops []store.Op, results []store.Result) bool {
	shard := r.commonShard(ops)
	return shard != noShard && r.shards[shard].TryRead(ops, results)
}

// Read implements [store.Reader]. Each shard is read at its own point in time. The whole read fails if one of
// its shards fails.
func (r *shardedReader) Read(ctx context.Context, ops []store.Op, results []store.Result) error {
	if shard := r.commonShard(ops); shard != noShard {
		return r.shards[shard].Read(ctx, ops, results)
	}
	pieces := make([]piece, len(r.shards))
	for i := range ops {
		p := &pieces[r.shardOf(ops[i].Tenant)]
		p.ops, p.indexes = append(p.ops, ops[i]), append(p.indexes, i)
	}
	return fanOut(ctx, len(pieces), func(ctx context.Context, shard int) error {
		p := &pieces[shard]
		if len(p.ops) == 0 {
			return nil
		}
		p.results = make([]store.Result, len(p.ops))
		if err := r.shards[shard].Read(ctx, p.ops, p.results); err != nil {
			return err
		}
		for i, index := range p.indexes {
			results[index] = p.results[i]
		}
		return nil
	})
}

// List implements [store.Reader]. A list of tenants needs every shard, and reads each at its own point in time.
func (r *shardedReader) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	if req.Target != store.ListTenants {
		return r.shards[r.shardOf(req.Tenant)].List(ctx, req)
	}
	var mu sync.Mutex
	var merged store.ListPage
	err := fanOut(ctx, len(r.shards), func(ctx context.Context, shard int) error {
		page, err := r.shards[shard].List(ctx, req)
		if err == nil {
			mu.Lock()
			defer mu.Unlock()
			mergeTenantPage(&merged, page, req.Limit)
		}
		return err
	})
	if err != nil {
		return store.ListPage{}, err
	}
	return merged, nil
}

// mergeTenantPage merges page into dst. An incomplete page covers only the tenants up to its After, so the
// merged page must end there too. Otherwise the next page would skip tenants of that shard.
func mergeTenantPage(dst *store.ListPage, page store.ListPage, limit int) {
	if page.More && (!dst.More || page.After < dst.After) {
		dst.More, dst.After = true, page.After
	}
	dst.Now = max(dst.Now, page.Now)
	dst.Entries = slices.DeleteFunc(append(dst.Entries, page.Entries...), func(e store.ListEntry) bool {
		return dst.More && e.Name > dst.After
	})
	slices.SortFunc(dst.Entries, func(a, b store.ListEntry) int { return cmp.Compare(a.Name, b.Name) })
	if len(dst.Entries) > limit {
		dst.Entries, dst.More, dst.After = dst.Entries[:limit], true, dst.Entries[limit-1].Name
	}
}

// Size implements [store.Reader].
func (r *shardedReader) Size(ctx context.Context, tenant string) (int64, error) {
	return r.shards[r.shardOf(tenant)].Size(ctx, tenant)
}

// Random implements [store.Reader].
func (r *shardedReader) Random(ctx context.Context, tenant string) (string, bool, error) {
	return r.shards[r.shardOf(tenant)].Random(ctx, tenant)
}
