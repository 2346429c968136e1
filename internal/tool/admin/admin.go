// Package admin calls the parts of the HTTP API that only Quipu's own tools need, and that package client therefore omits.
package admin

import (
	"context"
	"net/http"
	"net/url"

	"github.com/quipudb/quipu/clients/go/client"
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
	err = c.Transport().Do(ctx, transport.Request{Method: http.MethodGet, Path: "/v1/clock"}, nil, &clock)
	return clock, err
}

// ResetClock sets log time to the servers' wall clocks, which may expire data. It is safe to repeat. It fails with a
// table store.
func ResetClock(ctx context.Context, c *client.Client) error {
	return c.Transport().Do(ctx, transport.Request{Method: http.MethodPost, Path: "/v1/clock/reset"}, nil, nil)
}
