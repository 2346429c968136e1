package httpapi

import (
	"context"
	"errors"
	"net/http"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/auth"
)

// Tenants backs the routes that get and set a tenant's mode. It must be safe for concurrent use.
type Tenants interface {
	// TenantMode returns "spread" or "strict".
	TenantMode(ctx context.Context, tenant string) (string, error)
	// SetTenantMode sets the mode. It returns ErrRejected if the mode cannot be changed.
	SetTenantMode(ctx context.Context, tenant, mode string) error
}

// TenantMode is the body of GET and PUT /v1/tenants/{tenant}.
type TenantMode struct {
	Mode string `json:"mode" enum:"spread,strict" doc:"'spread' sums per-node subtotals. 'strict' applies operations in a single order."`
}

func (s *Server) tenantModeRoutes() []route {
	return []route{
		{
			method: "GET", path: tenantPath, id: "getTenant", tag: "tenants", rule: auth.TenantRead,
			summary: "Get a tenant's mode.",
			handler: s.handleGetTenantMode, response: TenantMode{},
		},
		{
			method: "PUT", path: tenantPath, id: "setTenant", tag: "tenants", rule: auth.TenantAdmin,
			summary: "Set a tenant's mode. Allowed only before the first write to the tenant.",
			handler: s.handleSetTenantMode, request: TenantMode{}, response: TenantMode{},
			errorStatuses: unconditionalWriteErrors,
		},
	}
}

func (s *Server) handleGetTenantMode(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), s.cfg.Deadline)
	defer cancel()
	tenant := r.PathValue("tenant")
	var mode string
	err := quipu.ValidateTenant(tenant)
	if err == nil {
		mode, err = s.cfg.Tenants.TenantMode(ctx, tenant)
	}
	if err != nil {
		writeError(w, r, err)
		return
	}
	writeJSON(w, r, http.StatusOK, TenantMode{mode})
}

func (s *Server) handleSetTenantMode(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), s.cfg.Deadline)
	defer cancel()
	op, err := opFromPath(r, quipu.KindSet) // any write kind, to reject reserved tenants
	var body TenantMode
	if err == nil {
		err = s.decode(w, r, &body)
	}
	if err == nil && body.Mode != "spread" && body.Mode != "strict" {
		err = quipu.Invalid("mode", "must be spread or strict, not %.64q", body.Mode)
	}
	if err == nil {
		err = authorize(ctx, auth.TenantAdmin, op.Tenant) // the body may have arrived slowly
	}
	if err == nil {
		err = s.cfg.Tenants.SetTenantMode(ctx, op.Tenant, body.Mode)
		if e := (*quipu.Error)(nil); err != nil && !errors.Is(err, ErrRejected) && !errors.As(err, &e) {
			err = unknownOutcome(err) // the database may have applied the change despite the error
		}
	}
	switch {
	case errors.Is(err, ErrRejected):
		writeProblem(w, r, rejectedProblem(err))
	case err != nil:
		writeError(w, r, err)
	default:
		writeJSON(w, r, http.StatusOK, body)
	}
}
