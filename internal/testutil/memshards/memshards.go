// Package memshards provides a pool.Router over in-memory shards, with fault injection. Tests of the layers
// above the store use it in place of a table store.
package memshards

import (
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// Count is the number of shards.
const Count = 4

// Deadline is the deadline of the pools. It is long enough for large requests on a busy machine, so servers and
// clients in front of the shards should use it too.
const Deadline = time.Minute

// ShardOf returns a tenant's shard. A tenant that ends in a digit d is in shard d modulo Count.
func ShardOf(tenant string) int {
	if tenant == "" {
		return 0
	}
	return int(tenant[len(tenant)-1]) % Count
}

// Shards is a router and its shards. It is safe for concurrent use.
type Shards struct {
	*pool.Router

	mu     sync.Mutex
	faults [Count][]memstore.Fault
}

// New returns empty shards, which are closed when the test ends. limits may be nil. The test fails if a
// shard receives another shard's tenant, or a batch above limit.ShardBatchBytes.
func New(t testing.TB, limits *limit.Tenants) *Shards {
	s := new(Shards)
	pools := make([]*pool.Pool, Count)
	for shard := range pools {
		st := memstore.New(memstore.Config{Fault: func(b *store.Batch) memstore.Fault {
			checkBatch(t, shard, b)
			return s.nextFault(shard)
		}})
		cfg := pool.Config{Store: st, EntryBytes: limit.ShardBatchBytes, Limits: limits, Deadline: Deadline}
		var err error
		if pools[shard], err = pool.New(cfg); err != nil {
			t.Fatal(err)
		}
	}
	s.Router = pool.NewRouter(pools, ShardOf)
	t.Cleanup(s.Close)
	return s
}

func checkBatch(t testing.TB, shard int, b *store.Batch) {
	if b.Bytes > limit.ShardBatchBytes {
		t.Errorf("shard %d received a batch of %d bytes, want at most %d", shard, b.Bytes, limit.ShardBatchBytes)
	}
	for i := range b.Records {
		if op := &b.Records[i].Op; op.Kind != store.OpDropAll && ShardOf(op.Tenant) != shard {
			t.Errorf("shard %d received tenant %q, which is in shard %d", shard, op.Tenant, ShardOf(op.Tenant))
		}
	}
}

// Inject sets the faults of a shard's next batches, one fault per batch.
func (s *Shards) Inject(shard int, faults ...memstore.Fault) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.faults[shard] = faults
}

func (s *Shards) nextFault(shard int) memstore.Fault {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.faults[shard]) == 0 {
		return memstore.NoFault
	}
	fault := s.faults[shard][0]
	s.faults[shard] = s.faults[shard][1:]
	return fault
}
