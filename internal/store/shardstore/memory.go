package shardstore

import (
	"cmp"
	"slices"
	"sync"

	"github.com/quipudb/quipu/internal/store/shardstore/shard"
)

// cacheBudget divides Config.CacheBytes among the running shards. It is safe for concurrent use.
//
// A cache that shrinks keeps most of its memory, so each shard in turn could come to hold the whole budget. If the
// caches hold a quarter more than the budget, the shard with the most unused memory is released and reacquired.
type cacheBudget struct {
	total int64

	mu       sync.Mutex
	caches   map[*shard.Shard]cacheSize
	wasteful *shard.Shard // to be reacquired, or nil
}

// cacheSize holds the limit of a cache, and the most that it has used within its limits.
type cacheSize struct{ limit, peak int64 }

// balance sets the limits of the caches according to their use.
func (b *cacheBudget) balance(owners []*owner) {
	b.mu.Lock()
	defer b.mu.Unlock()
	var shards []*shard.Shard
	var used []int64
	for _, o := range owners {
		if sh := o.running.Load(); sh != nil {
			shards, used = append(shards, sh), append(used, sh.Stats().Ledger.CacheBytes)
		}
	}
	previous := b.caches
	b.caches, b.wasteful = make(map[*shard.Shard]cacheSize), nil
	var held, maxUnused int64
	for i, limit := range divideCache(b.total, used) {
		sh := shards[i]
		sh.SetCacheBytes(limit)
		peak := max(previous[sh].peak, min(used[i], previous[sh].limit))
		b.caches[sh], held = cacheSize{limit, peak}, held+peak
		if peak-limit > maxUnused {
			b.wasteful, maxUnused = sh, peak-limit
		}
	}
	if held <= b.total+b.total/4 {
		b.wasteful = nil
	}
}

func (b *cacheBudget) shouldReacquire(sh *shard.Shard) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return sh == b.wasteful
}

// divideCache returns the limits of caches that use the given numbers of bytes. Their sum is at most total.
//
// The division is max-min fair. Each cache asks for twice its use, so that it can grow until the next division, and
// for at least a quarter of an even share. The largest cache gets the remainder.
func divideCache(total int64, used []int64) []int64 {
	order := make([]int, len(used))
	for i := range order {
		order[i] = i
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(used[a], used[b]) })
	limits, remaining := make([]int64, len(used)), total
	for done, i := range order {
		left := int64(len(used) - done)
		limits[i] = remaining / left
		if left > 1 {
			limits[i] = min(limits[i], max(2*used[i], total/int64(4*len(used))))
		}
		remaining -= limits[i]
	}
	return limits
}
