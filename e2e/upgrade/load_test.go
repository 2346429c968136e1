//go:build integration

package upgrade

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/store"
)

// loadPause is the time between a load tenant's rounds. It leaves processor time for the stages.
var loadPause = time.Duration(e2e.Sized(1000, 300)) * time.Millisecond

// A load runs rounds in the background, through all nodes, so that requests of every feature are in flight when a node
// is replaced. It has one tenant for each shard of a table store.
type load struct {
	client   *client
	tenants  [shards]*tenant
	rounds   [shards]atomic.Int64
	stopping atomic.Bool
	workers  sync.WaitGroup
}

func startLoad(c *client, features []feature) *load {
	l := &load{client: c}
	c.t.Cleanup(l.stop)
	for shard := range shards {
		t := newTenant(c, tenantInShard(shard), features)
		l.tenants[shard] = t
		l.workers.Go(func() {
			for !l.stopping.Load() && !c.t.Failed() {
				t.retry(c, t.rounds)
				t.advance(c)
				l.rounds[shard].Add(1)
				time.Sleep(loadPause)
			}
		})
	}
	return l
}

func tenantInShard(shard int) string {
	for i := 0; ; i++ {
		if name := fmt.Sprint("load", i); store.ShardOf(name, shards) == shard {
			return name
		}
	}
}

// waitForProgress waits until each tenant has completed another round.
func (l *load) waitForProgress() {
	t := l.client.t
	var before [shards]int64
	for i := range before {
		before[i] = l.rounds[i].Load()
	}
	for i := range before {
		e2e.WaitUntil(t, "a round of the load", func() bool { return l.rounds[i].Load() > before[i] || t.Failed() })
	}
}

func (l *load) stop() {
	l.stopping.Store(true)
	l.workers.Wait()
}

func (l *load) stopAndCheck() {
	l.stop()
	for _, t := range l.tenants {
		l.client.t.Logf("tenant %s has run %d rounds", t.name, t.rounds)
		t.read(l.client)
	}
}
