package migrate

import (
	"errors"
	"slices"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

// TestTenantLimits checks that a migration stops at the target's name limit, and completes under rate limits.
func TestTenantLimits(t *testing.T) {
	t.Parallel()
	from, to := newEmbedded(t), newEmbedded(t)
	from.mustDo(setCounter("t", "a", 1), setCounter("t", "b", 2), addItem("t", "s", "i"))
	cfg := Config{From: from.Client, To: to.Client}
	to.limits.Set(nil, limit.PerTenant{"t": 2})
	if _, err := Run(t.Context(), cfg); !errors.Is(err, quipu.ErrTooManyNames) {
		t.Fatalf("got %v, want too-many-names", err)
	}
	for _, c := range []*cluster{from, to} {
		c.limits.Set(limit.PerTenant{"t": 20}, nil)
		c.limits.Admit(slices.Repeat([]store.Op{{Tenant: "t"}}, 25)) // start in debt
	}
	if _, err := Run(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	mustEqual(t, from, to)
}
