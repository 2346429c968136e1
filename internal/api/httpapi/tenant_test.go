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

// brokenTenants fail to change a mode.
type brokenTenants struct {
	strictTenants
	err error
}

func (b *brokenTenants) SetTenantMode(context.Context, string, string) error { return b.err }

// TestUnknownMode: a database that gave no answer may have taken the mode.
func TestUnknownMode(t *testing.T) {
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{})})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	tenants := &brokenTenants{}
	s, err := New(Config{Backend: p, Tenants: tenants})
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct {
		err  error
		want string
	}{
		{errors.New("no answer"), `"outcome":"unknown"`},
		{context.DeadlineExceeded, `"outcome":"unknown"`},
		{fmt.Errorf("%w: it is in use", ErrRefused), `"outcome":"not_applied"`},
		{quipu.ErrReserved, `"outcome":"not_applied"`},
	} {
		tenants.err = row.err
		if status, body, _ := call(s.Handler(), "PUT", "/v1/tenants/t", `{"mode":"strict"}`); !strings.Contains(body, row.want) {
			t.Errorf("%v: %d %s", row.err, status, body)
		}
	}
}
