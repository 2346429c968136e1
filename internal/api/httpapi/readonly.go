package httpapi

import (
	"context"
	"net/http"
	"slices"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/store"
)

// Like access, Config.ReadOnly is checked twice. readOnlyBackend stops every write, whichever
// handler produced it. But the handlers of events and OTLP acknowledge a duplicate after only a
// read, and its first attempt may have committed too late for the last backup. So routes that
// always write do not run at all.

// alwaysWrites reports whether every request to r asks to change a tenant.
func (r *route) alwaysWrites() bool {
	mayWrite := r.rule == auth.AnyWriter || r.rule == auth.TenantWrite || r.rule == auth.TenantAdmin
	return mayWrite && r.method != http.MethodGet
}

// rejectWrite reads the body first. Otherwise net/http would close the connection during a large
// upload, and the client would have to report the outcome as unknown.
func rejectWrite(w http.ResponseWriter, r *http.Request) error {
	_, _ = readRawBody(w, r, r.ContentLength) // the response does not depend on the body
	return quipu.ErrReadOnly
}

// readOnlyBackend rejects a list of operations unless all of them are reads.
type readOnlyBackend struct{ Backend }

func (b readOnlyBackend) Do(ctx context.Context, ops []store.Op, groups []store.Group, results []store.Result) {
	if slices.ContainsFunc(ops, func(op store.Op) bool { return !op.Kind.IsRead() }) {
		store.FailAll(results, quipu.ErrReadOnly)
		return
	}
	b.Backend.Do(ctx, ops, groups, results)
}
