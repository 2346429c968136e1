package client

import (
	"context"
	"net/http"

	"github.com/quipudb/quipu/internal/wire"
)

// Clock returns one server's view of the cluster's clock. It fails with Cassandra or Bigtable.
func (c *Client) Clock(ctx context.Context) (clock wire.Clock, err error) {
	err = c.getJSON(ctx, "/v1/clock", nil, &clock)
	return clock, err
}

// ResetClock sets log time to the servers' wall clocks. Check [Client.Clock] first, because moving log
// time forward expires data. It is safe to repeat. It fails with Cassandra or Bigtable.
func (c *Client) ResetClock(ctx context.Context) error {
	return c.send(ctx, &request{method: http.MethodPost, path: "/v1/clock/reset", idempotent: true, handleResponse: expectOK})
}
