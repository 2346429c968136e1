package respapi

import (
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/quipudb/quipu/internal/api/respapi/script"
)

const (
	// stepTime is the nominal duration of one of a script's steps.
	stepTime = 20 * time.Nanosecond
	// freeSteps is the allowance of each call, which is several times what a rate limiter's script needs.
	freeSteps = 10_000
	// maxBudgetTenants limits the tenants that have a bucket. An evicted tenant starts again with a full bucket.
	maxBudgetTenants = 4096
)

// A tenant may use a quarter of the node's time, and all tenants together a half.
var (
	tenantSteps = bucketSize{burst: 3 * script.MaxSteps, refill: 4 * stepTime}
	totalSteps  = bucketSize{burst: 6 * script.MaxSteps, refill: 2 * stepTime}
)

// stepBudget limits the time that scripts take, because other writes wait while a script runs. The steps of a call beyond
// freeSteps come from two token buckets: the tenant's, and one for all tenants. It is safe for concurrent use.
type stepBudget struct {
	now func() time.Time

	mu      sync.Mutex
	total   bucket
	tenants *simplelru.LRU[string, bucket]
}

type bucketSize struct {
	burst  int
	refill time.Duration // for one step
}

// bucket is a token bucket that allows debt. The zero value is full.
type bucket struct{ fullAt time.Time }

func (b bucket) balance(size bucketSize, now time.Time) int {
	if !b.fullAt.After(now) {
		return size.burst
	}
	return size.burst - int(b.fullAt.Sub(now)/size.refill)
}

func (b bucket) minus(steps int, size bucketSize, now time.Time) bucket {
	if b.fullAt.After(now) {
		now = b.fullAt
	}
	return bucket{now.Add(time.Duration(steps) * size.refill)}
}

func newStepBudget(now func() time.Time) *stepBudget {
	return &stepBudget{now: now, tenants: newLRU[string, bucket](maxBudgetTenants)}
}

// available returns the steps that the tenant's next call may use, and whether a bucket is below zero.
func (b *stepBudget) available(tenant string) (steps int, inDebt bool) {
	now := b.now()
	b.mu.Lock()
	defer b.mu.Unlock()
	own, _ := b.tenants.Peek(tenant)
	balance := min(own.balance(tenantSteps, now), b.total.balance(totalSteps, now))
	return min(freeSteps+max(balance, 0), script.MaxSteps), balance < 0
}

// charge accounts for a call that has used the given number of steps.
func (b *stepBudget) charge(tenant string, steps int) {
	if steps -= freeSteps; steps <= 0 {
		return
	}
	now := b.now()
	b.mu.Lock()
	defer b.mu.Unlock()
	own, _ := b.tenants.Peek(tenant)
	b.tenants.Add(strings.Clone(tenant), own.minus(steps, tenantSteps, now))
	b.total = b.total.minus(steps, totalSteps, now)
}
