package client

import (
	"context"
	"net/http"
	"time"
)

// Clock compares log time, which expires counters and request IDs, with the servers' wall clocks.
type Clock struct {
	LogTime time.Time `json:"logTime"`
	// WallTime is the median of the voters' wall clocks.
	WallTime time.Time `json:"wallTime"`
	// Warning describes a problem that needs an operator, or is empty.
	Warning string `json:"warning,omitempty"`
}

// Clock returns one server's view of the cluster's clock. It fails with Cassandra or Bigtable.
func (c *Client) Clock(ctx context.Context) (clock Clock, err error) {
	err = c.getJSON(ctx, "/v1/clock", nil, &clock)
	return clock, err
}

// ResetClock sets log time to the servers' wall clocks. Check [Client.Clock] first, because moving log
// time forward expires data. It is safe to repeat. It fails with Cassandra or Bigtable.
func (c *Client) ResetClock(ctx context.Context) error {
	return c.send(ctx, &request{method: http.MethodPost, path: "/v1/clock/reset", idempotent: true, handleResponse: expectOK})
}
