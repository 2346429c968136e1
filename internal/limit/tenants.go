package limit

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// PerTenant maps tenants to limits. The key AnyTenant holds the limit of each tenant without an entry.
// Zero means unlimited.
type PerTenant map[string]int64

// AnyTenant is the key of the default limit in a PerTenant.
const AnyTenant = "*"

// For returns the tenant's limit, or 0 if it has none. Reserved tenants are never limited.
func (p PerTenant) For(tenant string) int64 {
	if tenant == "" || quipu.IsReserved(tenant) {
		return 0
	}
	if n, ok := p[tenant]; ok {
		return n
	}
	return p[AnyTenant]
}

// Or returns the tenant's limit, or fallback if no entry applies. It returns math.MaxInt64 for "unlimited".
func (p PerTenant) Or(tenant string, fallback int64) int64 {
	for _, key := range [...]string{tenant, AnyTenant} {
		if n, ok := p[key]; ok {
			return cmp.Or(n, math.MaxInt64)
		}
	}
	return fallback
}

// Tenants holds a node's per-tenant limits and enforces the rate limit. The zero value and the nil pointer
// have no limits. All methods are safe for concurrent use.
type Tenants struct {
	settings    atomic.Pointer[tenantSettings]
	rateLimited atomic.Uint64

	mu       sync.Mutex
	limiters map[string]*rate.Limiter // a missing limiter is full
	pruneAt  int                      // number of limiters at which prune next runs
}

// tenantSettings is immutable.
type tenantSettings struct {
	rates    PerTenant
	maxNames func(tenant string) int64
}

// Set replaces the limits on operations per second and on names. The caller must not modify the maps
// afterward. Tenants keep their unused tokens and their debts.
func (t *Tenants) Set(rates, maxNames PerTenant) {
	s := &tenantSettings{rates: rates}
	if len(maxNames) > 0 {
		s.maxNames = maxNames.For
	}
	t.settings.Store(s)
}

var noSettings tenantSettings

func (t *Tenants) load() *tenantSettings {
	if t != nil {
		if s := t.settings.Load(); s != nil {
			return s
		}
	}
	return &noSettings
}

// MaxNames returns the current name limits, as a function whose results never change. It returns nil if no
// limits are set.
func (t *Tenants) MaxNames() func(tenant string) int64 { return t.load().maxNames }

// MaxNamesOf returns the tenant's current name limit, or 0 if it has none.
func (t *Tenants) MaxNamesOf(tenant string) int64 {
	if maxNames := t.MaxNames(); maxNames != nil {
		return maxNames(tenant)
	}
	return 0
}

// TooManyNames returns the message for a write to tenant that failed with quipu.CodeTooManyNames.
func (t *Tenants) TooManyNames(tenant string) string {
	size := ""
	if n := t.MaxNamesOf(tenant); n > 0 { // the limit may have just been removed
		size = fmt.Sprintf(" of %d", n)
	}
	return fmt.Sprintf("tenant %q has reached its limit%s names; delete a name or raise --tenant-max-names", tenant, size)
}

// HasRateLimits reports whether any rate limit is set.
func (t *Tenants) HasRateLimits() bool { return len(t.load().rates) > 0 }

// RateError describes a request that exceeds a rate limit.
type RateError struct {
	Tenant string
	Limit  int64 // operations per second
	// RetryAfter is the time until the request would be admitted, if the tenant sent no other requests.
	RetryAfter time.Duration
}

// Error returns the message for the client.
func (e *RateError) Error() string {
	return fmt.Sprintf("tenant %q has exceeded its limit of %d operations per second; nothing was applied; retry in %v",
		e.Tenant, e.Limit, (e.RetryAfter + time.Millisecond - 1).Truncate(time.Millisecond))
}

// Admit charges one token per operation to the token bucket of the operation's tenant. If any tenant has
// too few tokens, it charges nothing and returns the error with the longest wait.
//
// A limiter holds the tokens of one second. A request that needs more is admitted when the limiter is full,
// and leaves it in debt. Requests of any size can therefore succeed, and the average rate holds.
func (t *Tenants) Admit(ops []store.Op) *RateError {
	rates := t.load().rates
	if len(rates) == 0 {
		return nil
	}
	costs := make(map[string]int)
	for first, end := 0, 0; first < len(ops); first = end {
		tenant := ops[first].Tenant
		for end < len(ops) && ops[end].Tenant == tenant {
			end++
		}
		if rates.For(tenant) > 0 {
			costs[tenant] += end - first
		}
	}
	if len(costs) == 0 {
		return nil
	}
	return t.admit(rates, costs, len(ops))
}

// AdmitN is like Admit for n operations of one tenant.
func (t *Tenants) AdmitN(tenant string, n int) *RateError {
	rates := t.load().rates
	if n == 0 || rates.For(tenant) == 0 {
		return nil
	}
	return t.admit(rates, map[string]int{tenant: n}, n)
}

func (t *Tenants) admit(rates PerTenant, costs map[string]int, ops int) *RateError {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	var worst *RateError
	for tenant, cost := range costs {
		limit := rates.For(tenant)
		if wait := t.wait(now, tenant, limit, cost); wait > 0 && (worst == nil || wait > worst.RetryAfter) {
			worst = &RateError{Tenant: tenant, Limit: limit, RetryAfter: wait}
		}
	}
	if worst != nil {
		t.rateLimited.Add(uint64(ops))
		return worst
	}
	for tenant, cost := range costs {
		t.charge(now, tenant, rates.For(tenant), cost)
	}
	t.prune(now, rates)
	return nil
}

// wait returns the time until the tenant's limiter can admit cost operations. It also applies a changed
// limit to the limiter.
func (t *Tenants) wait(now time.Time, tenant string, limit int64, cost int) time.Duration {
	b := t.limiters[tenant]
	if b == nil {
		return 0
	}
	if int64(b.Burst()) != limit {
		if b.TokensAt(now) >= float64(b.Burst()) {
			delete(t.limiters, tenant) // a full limiter stays full
			return 0
		}
		b.SetLimitAt(now, rate.Limit(limit))
		b.SetBurstAt(now, int(limit))
	}
	missing := float64(min(int64(cost), limit)) - b.TokensAt(now)
	return time.Duration(missing / float64(limit) * float64(time.Second))
}

func (t *Tenants) charge(now time.Time, tenant string, limit int64, cost int) {
	b := t.limiters[tenant]
	if b == nil {
		if t.limiters == nil {
			t.limiters = make(map[string]*rate.Limiter)
		}
		b = rate.NewLimiter(rate.Limit(limit), int(limit))
		t.limiters[strings.Clone(tenant)] = b
	}
	if cost > b.Burst() { // ReserveN accepts a debt, but not a cost above the burst
		b.SetBurstAt(now, cost)
		defer b.SetBurstAt(now, int(limit))
	}
	b.ReserveN(now, cost)
}

// The range of Tenants.pruneAt.
const minPruneLimiters, maxLimiters = 1 << 10, 1 << 16

// prune bounds the number of limiters, in amortized constant time. It deletes the full limiters. If too many
// remain, it deletes random limiters of tenants that have the default limit, which refills those limiters.
func (t *Tenants) prune(now time.Time, rates PerTenant) {
	if len(t.limiters) < max(t.pruneAt, minPruneLimiters) {
		return
	}
	maps.DeleteFunc(t.limiters, func(_ string, b *rate.Limiter) bool { return b.TokensAt(now) >= float64(b.Burst()) })
	maps.DeleteFunc(t.limiters, func(tenant string, _ *rate.Limiter) bool {
		_, listed := rates[tenant]
		return !listed && len(t.limiters) > maxLimiters/2
	})
	t.pruneAt = 2 * len(t.limiters)
}

// RateLimited returns the number of operations that Admit has rejected.
func (t *Tenants) RateLimited() uint64 { return t.rateLimited.Load() }
