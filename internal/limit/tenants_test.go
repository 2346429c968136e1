package limit

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

func ops(tenant string, n int) []store.Op { return slices.Repeat([]store.Op{{Tenant: tenant}}, n) }

func TestPerTenant(t *testing.T) {
	p := PerTenant{"a": 5, "free": 0, AnyTenant: 9}
	for tenant, want := range map[string]int64{"a": 5, "free": 0, "other": 9, quipu.NodeTenant: 0, "": 0} {
		if got := p.For(tenant); got != want {
			t.Errorf("For(%q): got %d, want %d", tenant, got, want)
		}
	}
}

func TestAdmit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var limits Tenants
		limits.Set(PerTenant{"free": 0, AnyTenant: 100}, nil)
		expect := func(step string, ops []store.Op, want time.Duration) {
			t.Helper()
			got := time.Duration(0)
			if err := limits.Admit(ops); err != nil {
				got = err.RetryAfter
			}
			if got != want {
				t.Errorf("%s: got a wait of %v, want %v", step, got, want)
			}
		}
		expect("within the burst", ops("a", 75), 0)
		expect("beyond the burst", ops("a", 50), 250*time.Millisecond)
		expect("interleaved tenants", slices.Concat(ops("a", 25), ops("b", 100), ops("a", 25)), 250*time.Millisecond)
		expect("a rejection charges no tenant", slices.Concat(ops("a", 25), ops("b", 100)), 0)
		expect("an admission charges every tenant", ops("b", 100), time.Second)
		expect("exempt tenants", slices.Concat(ops("free", 1000), ops(quipu.NodeTenant, 1000)), 0)

		expect("oversized request, empty limiter", ops("a", 1000), time.Second)
		time.Sleep(time.Second)
		expect("oversized request, full limiter", ops("a", 1000), 0)
		expect("in debt", ops("a", 100), 10*time.Second)
		expect("oversized first request", ops("c", 1000), 0)
		expect("in debt after the first request", ops("c", 100), 10*time.Second)

		limits.Set(PerTenant{AnyTenant: 900}, nil)
		expect("a higher limit repays the debt sooner", ops("a", 900), 2*time.Second)
		expect("a full limiter grows with the limit", ops("b", 900), 0)
		time.Sleep(time.Hour)
		expect("idle tenant", ops("a", 900), 0)
		expect("idling earns only one burst", ops("a", 900), time.Second)
		limits.Set(nil, nil)
		expect("limit removed", ops("a", 900), 0)
	})
}

func TestAdmitConcurrently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // time stands still, so the limiter is not refilled
		var limits Tenants
		limits.Set(PerTenant{"a": 100}, nil)
		var admitted atomic.Int64
		var wg sync.WaitGroup
		for range 8 {
			wg.Go(func() {
				for range 50 {
					if limits.Admit(ops("a", 1)) == nil {
						admitted.Add(1)
					}
				}
			})
		}
		wg.Wait()
		if admitted.Load() != 100 || limits.RateLimited() != 300 {
			t.Errorf("got %d admitted and %d rejected, want 100 and 300", admitted.Load(), limits.RateLimited())
		}
	})
}

func TestLimitersAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var limits Tenants
		limits.Set(PerTenant{"listed": 1, AnyTenant: 1}, nil)
		limits.Admit(ops("listed", 1))
		for i := range 2 * maxLimiters {
			limits.Admit(ops(fmt.Sprint("t", i), 1))
			if len(limits.limiters) > maxLimiters {
				t.Fatalf("got %d limiters, want at most %d", len(limits.limiters), maxLimiters)
			}
		}
		if limits.Admit(ops("listed", 1)) == nil {
			t.Error("a flood of other tenants refilled the limiter of a listed tenant")
		}
	})
}
