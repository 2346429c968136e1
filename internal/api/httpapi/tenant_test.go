package httpapi

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// failingTenants returns err from SetTenantMode.
type failingTenants struct {
	strictTenants
	err error
}

func (b *failingTenants) SetTenantMode(context.Context, string, string) error { return b.err }

// TestSetTenantModeOutcome checks that a database error or timeout is reported as an unknown outcome,
// and a rejection as not applied.
func TestSetTenantModeOutcome(t *testing.T) {
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{})})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	tenants := &failingTenants{}
	s, err := New(Config{Backend: p, Tenants: tenants})
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct {
		err  error
		want string
	}{
		{errors.New("no response"), `"outcome":"unknown"`},
		{context.DeadlineExceeded, `"outcome":"unknown"`},
		{fmt.Errorf("%w: tenant is in use", ErrRejected), `"outcome":"not_applied"`},
		{quipu.ErrReserved, `"outcome":"not_applied"`},
	} {
		tenants.err = row.err
		if status, body, _ := doRequest(s.Handler(), "PUT", "/v1/tenants/t", `{"mode":"strict"}`); !strings.Contains(body, row.want) {
			t.Errorf("error %q: got %d %s, want %s", row.err, status, body, row.want)
		}
	}
}
