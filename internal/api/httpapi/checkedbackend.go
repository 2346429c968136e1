package httpapi

import (
	"context"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
)

// authorize returns an error unless the caller of the request that ctx belongs to meets rule now. The
// token may have changed since the request arrived, because a client can send a body slowly.
func authorize(ctx context.Context, rule auth.Rule, tenant string) error {
	return currentAccess(ctx).require(rule, tenant)
}

// authorizeOps is like authorize for a list of operations. One forbidden operation rejects them all.
func authorizeOps(ctx context.Context, ops []store.Op) error {
	a := currentAccess(ctx)
	for i := range ops {
		if err := a.require(auth.RuleFor(ops[i].Kind), ops[i].Tenant); err != nil {
			return err
		}
	}
	return nil
}

// currentAccess returns the request's refreshed access, or nil if ctx has not passed withAccessCheck.
func currentAccess(ctx context.Context) *access {
	a, _ := ctx.Value(accessKey{}).(*access)
	if a != nil {
		a.Refresh()
	}
	return a
}

func (a *access) require(rule auth.Rule, tenant string) error {
	if a == nil {
		return quipu.ErrUnauthenticated
	}
	code := a.Check(rule, tenant)
	if code == quipu.CodeOK {
		return nil
	}
	a.Denied(code, rule, a.action, a.target)
	return &quipu.Error{Code: code}
}

// checkedBackend is a Backend that permits only what the caller in each call's context may do.
type checkedBackend struct {
	checkedReader
	backend Backend
}

func newCheckedBackend(b Backend) Backend { return checkedBackend{checkedReader{b}, b} }

func (b checkedBackend) Do(ctx context.Context, ops []store.Op, groups []store.Group, results []store.Result) {
	if err := authorizeOps(ctx, ops); err != nil {
		store.FailAll(results, err)
		return
	}
	b.backend.Do(ctx, ops, groups, results)
}

func (b checkedBackend) AtomicLimits() pool.AtomicLimits { return b.backend.AtomicLimits() }

func (b checkedBackend) Stale() (store.Reader, time.Duration) {
	reader, age := b.backend.Stale()
	return checkedReader{reader}, age
}

// checkedReader does not embed its reader, so that a new method cannot bypass the check.
type checkedReader struct{ reader store.Reader }

// TryRead always fails, because it has no context to identify the caller.
func (checkedReader) TryRead([]store.Op, []store.Result) bool { return false }

func (r checkedReader) Read(ctx context.Context, ops []store.Op, results []store.Result) error {
	if err := authorizeOps(ctx, ops); err != nil {
		return err
	}
	return r.reader.Read(ctx, ops, results)
}

func (r checkedReader) Size(ctx context.Context, tenant string) (int64, error) {
	if err := authorize(ctx, auth.TenantRead, tenant); err != nil {
		return 0, err
	}
	return r.reader.Size(ctx, tenant)
}

func (r checkedReader) Random(ctx context.Context, tenant string) (string, bool, error) {
	if err := authorize(ctx, auth.TenantRead, tenant); err != nil {
		return "", false, err
	}
	return r.reader.Random(ctx, tenant)
}

func (r checkedReader) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	rule := auth.TenantRead
	if req.Target == store.ListTenants {
		rule = auth.AnyToken
	}
	a := currentAccess(ctx)
	if err := a.require(rule, req.Tenant); err != nil {
		return store.ListPage{}, err
	}
	if tenants, all := a.Tenants(); req.Target == store.ListTenants && !all {
		return r.listTenants(ctx, req, tenants)
	}
	return r.reader.List(ctx, req)
}

// listTenants lists those of the sorted tenants that are not empty. It looks up each of them instead of
// filtering a page of all tenants, whose length and cursor would reveal the others.
func (r checkedReader) listTenants(
	ctx context.Context, req store.ListRequest, tenants []string,
) (store.ListPage, error) {
	var page store.ListPage
	for _, tenant := range tenants {
		if tenant <= req.After || !strings.HasPrefix(tenant, req.Prefix) {
			continue
		}
		if len(page.Entries) == req.Limit {
			page.More = true
			break
		}
		found, err := r.hasNames(ctx, tenant)
		if err != nil {
			return store.ListPage{}, err
		}
		if found {
			page.Entries, page.After = append(page.Entries, store.ListEntry{Name: tenant}), tenant
		}
	}
	return page, nil
}

// hasNames reports whether a tenant has a name, even a hidden name. Unlike a list of tenants, it needs only the
// tenant's shard.
func (r checkedReader) hasNames(ctx context.Context, tenant string) (bool, error) {
	if size, err := r.reader.Size(ctx, tenant); err != nil || size > 0 {
		return size > 0, err
	}
	page, err := r.reader.List(ctx, store.ListRequest{Target: store.ListHiddenNames, Tenant: tenant, Limit: 1})
	return len(page.Entries) > 0 || page.More, err
}
