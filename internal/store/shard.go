package store

import "github.com/cespare/xxhash/v2"

// ShardOf returns the index of a tenant's shard, in a table store with the given number of shards.
// Stored data depends on it, so the computation must never change.
func ShardOf(tenant string, shards int) int {
	return int(xxhash.Sum64String(tenant) % uint64(shards))
}
