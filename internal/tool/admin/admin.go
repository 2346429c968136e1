// Package admin calls the parts of the HTTP API that only Quipu's own tools need, and that package
// client therefore omits.
package admin

import (
	"context"
	"errors"
	"net/http"
	"net/url"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/clients/go/transport"
	"github.com/quipudb/quipu/internal/wire"
)

// WithHidden returns a client that can use hidden names, which hold usage history, quotas and deduplication records.
// Only its methods Do, Batch and Atomic may be used. They need the admin permission for the tenant.
func WithHidden(c *client.Client) *client.Client {
	return c.WithTransport(c.Transport().WithQuery(url.Values{"hidden": {"true"}}))
}

// Clock returns one server's view of the cluster's clock. It fails with a table store.
func Clock(ctx context.Context, c *client.Client) (clock wire.Clock, err error) {
	r := transport.Request{Method: http.MethodGet, Path: "/v1/clock", ResponseField: "logTime"}
	err = c.Transport().Do(ctx, r, nil, &clock)
	return clock, err
}

// ResetClock sets log time to the servers' wall clocks, which may expire data. It is safe to repeat. It fails with a
// table store.
func ResetClock(ctx context.Context, c *client.Client) error {
	r := transport.Request{Method: http.MethodPost, Path: "/v1/clock/reset", ResponseField: "logTime"}
	return c.Transport().Do(ctx, r, nil, nil)
}

// LastFailure returns the error of the last attempt if err is an unknown outcome, and otherwise err.
func LastFailure(err error) error {
	if batch, ok := errors.AsType[*client.BatchError](err); ok {
		err = errors.Join(batch.Errs...)
	}
	if unknown, ok := errors.AsType[*quipu.UnknownError](err); ok {
		return unknown.Cause
	}
	return err
}

// IsForeignRefusal reports whether a call ended with a response that is not Quipu's, and that a
// retry would get again.
func IsForeignRefusal(err error) bool {
	foreign, ok := errors.AsType[*transport.ForeignError](LastFailure(err))
	return ok && !foreign.Retryable()
}
