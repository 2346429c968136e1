package httpapi

import (
	"context"
	"errors"
	"net/http"

	"github.com/quipudb/quipu"
)

// Tenants is what the routes about a tenant's mode call.
type Tenants interface {
	// TenantMode returns "spread" or "strict".
	TenantMode(ctx context.Context, tenant string) (string, error)
	// SetTenantMode chooses it; the error is ErrRefused where it can't be changed.
	SetTenantMode(ctx context.Context, tenant, mode string) error
}

// TenantMode is a tenant's mode, or what it is to be.
type TenantMode struct {
	Mode string `json:"mode" enum:"spread,strict" doc:"spread: each node adds for itself, and the counter is the sum; strict: every operation is one step, in one order."`
}

func (s *Server) tenantTable() []route {
	const tenant = "/v1/tenants/{tenant}"
	return []route{
		{method: "GET", path: tenant, id: "getTenant", tag: "tenants", summary: "Tell how a tenant's counters are kept.", handler: s.getTenant, answer: TenantMode{}},
		{method: "PUT", path: tenant, id: "setTenant", tag: "tenants", summary: "Choose how a tenant's counters are kept, before the first write to it.", handler: s.putTenant, body: TenantMode{}, answer: TenantMode{}, refusals: []int{http.StatusForbidden, http.StatusConflict, http.StatusUnprocessableEntity}},
	}
}

func (s *Server) getTenant(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), s.cfg.Deadline)
	defer cancel()
	tenant := r.PathValue("tenant")
	mode, err := "", quipu.ValidateTenant(tenant)
	if err == nil {
		mode, err = s.cfg.Tenants.TenantMode(ctx, tenant)
	}
	if err != nil {
		fail(w, r, err)
		return
	}
	writeJSON(w, r, http.StatusOK, TenantMode{mode})
}

func (s *Server) putTenant(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), s.cfg.Deadline)
	defer cancel()
	op, err := target(r, quipu.KindSet) // a write to the tenant
	var body TenantMode
	if err == nil {
		err = s.decode(w, r, &body)
	}
	if err == nil && body.Mode != "spread" && body.Mode != "strict" {
		err = quipu.Invalid("mode", "is %q: it is spread or strict", body.Mode)
	}
	if err == nil {
		err = s.cfg.Tenants.SetTenantMode(ctx, op.Tenant, body.Mode)
		if e := (*quipu.Error)(nil); err != nil && !errors.Is(err, ErrRefused) && !errors.As(err, &e) {
			err = mayCome(err) // of the database, which may have taken it
		}
	}
	switch {
	case errors.Is(err, ErrRefused):
		writeProblem(w, r, refused(err))
	case err != nil:
		fail(w, r, err)
	default:
		writeJSON(w, r, http.StatusOK, body)
	}
}
