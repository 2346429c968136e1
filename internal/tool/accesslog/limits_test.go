package accesslog

import (
	"bytes"
	"errors"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// TestTenantLimits checks that an import stops at the name limit, and that a second import under a rate
// limit counts every line once.
func TestTenantLimits(t *testing.T) {
	limits := new(limit.Tenants)
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{}), Limits: limits})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	api, err := httpapi.New(httpapi.Config{Backend: p, Limits: limits})
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(api.Handler())
	defer server.Close()
	cfg := newConfig(t, server.URL)
	log, want, clients := generateLog(300, 1)

	limits.Set(nil, limit.PerTenant{limit.AnyTenant: 10})
	_, err = ImportStream(t.Context(), cfg, "log", bytes.NewReader(log))
	if !errors.Is(err, quipu.ErrTooManyNames) || !strings.Contains(err.Error(), "limit of 10 names") {
		t.Fatalf("got %v, want an error that names the limit", err)
	}
	limits.Set(limit.PerTenant{limit.AnyTenant: 300}, nil) // less than one batch
	if _, err := ImportStream(t.Context(), cfg, "log", bytes.NewReader(log)); err != nil {
		t.Fatal(err)
	}
	limits.Set(nil, nil)
	checkCounters(t, cfg, want, clients)
}
