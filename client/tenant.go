package client

import (
	"context"
	"encoding/json"
	"errors"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"time"
)

// ErrRejected matches the error returned when the server rejects a change of tenant mode.
var ErrRejected = errors.New("rejected")

// ItemSet describes an item set in a listing.
type ItemSet struct {
	Name     string `json:"name"`
	Count    int64  `json:"count"`
	Revision uint64 `json:"revision"`
	// TTLMs is the time until the set expires in milliseconds, or 0 if it does not expire.
	TTLMs int64 `json:"ttlMs"`
}

// Sets iterates over the tenant's item sets in byte order, fetching pages as needed. It stops after
// the first error.
func (c *Client) Sets(ctx context.Context) iter.Seq2[ItemSet, error] {
	return paginate(ctx, c, c.tenantPath("sets"), "", func(p *struct{ Sets []ItemSet }) []ItemSet { return p.Sets })
}

// Tenants iterates over all tenants, including reserved tenants, in byte order, fetching pages as
// needed. It stops after the first error.
func (c *Client) Tenants(ctx context.Context) iter.Seq2[string, error] {
	return paginate(ctx, c, "/v1/tenants", "", func(p *struct{ Tenants []string }) []string { return p.Tenants })
}

// The page size adapts to the latency of the previous page. A table store reads names one at a time,
// so a large page could always exceed the server's deadline.
const (
	initialPageSize = 100
	minPageSize     = 10
	maxPageSize     = 1000

	fastPageLatency = 50 * time.Millisecond
	slowPageLatency = 500 * time.Millisecond
)

func nextPageSize(size int, latency time.Duration) int {
	switch {
	case latency < fastPageLatency:
		return min(2*size, maxPageSize)
	case latency > slowPageLatency:
		return max(size/2, minPageSize)
	}
	return size
}

// paginate iterates over the entries of a listing that start with prefix. P is the JSON type of a page
// without its cursor, and entries extracts a page's entries.
func paginate[P, E any](ctx context.Context, c *Client, path, prefix string, entries func(*P) []E) iter.Seq2[E, error] {
	return func(yield func(E, error) bool) {
		q := url.Values{}
		if prefix != "" {
			q.Set("prefix", prefix)
		}
		for size := initialPageSize; ; {
			q.Set("limit", strconv.Itoa(size))
			start := time.Now()
			var response json.RawMessage
			var page P
			var next struct{ Cursor string }
			err := c.getJSON(ctx, path, q, &response)
			if err == nil {
				err = errors.Join(json.Unmarshal(response, &page), json.Unmarshal(response, &next))
			}
			if err != nil {
				var zero E
				yield(zero, err)
				return
			}
			size = nextPageSize(size, time.Since(start))
			for _, e := range entries(&page) {
				if !yield(e, nil) {
					return
				}
			}
			if next.Cursor == "" {
				return
			}
			q.Set("cursor", next.Cursor)
		}
	}
}

// tenantMode is the request and response body of /v1/tenants/{tenant}.
type tenantMode struct {
	Mode string `json:"mode"`
}

// TenantMode returns the tenant's mode. In "strict" mode, all operations on a counter are serialized.
// In "spread" mode, which only table stores have, a counter is a sum of per-node values.
func (c *Client) TenantMode(ctx context.Context) (string, error) {
	var response tenantMode
	err := c.getJSON(ctx, c.tenantPath(), nil, &response)
	return response.Mode, err
}

// SetTenantMode sets the tenant's mode. The error matches [ErrRejected] if the tenant already has a
// different mode or the store does not support the mode.
func (c *Client) SetTenantMode(ctx context.Context, mode string) error {
	body, err := json.Marshal(tenantMode{mode})
	if err != nil {
		return err
	}
	return c.send(ctx, &request{method: http.MethodPut, path: c.tenantPath(), body: body, idempotent: true,
		handleResponse: func(status int, payload []byte, _ bool) error {
			switch status {
			case http.StatusOK:
				return nil
			case http.StatusConflict:
				var p struct{ Detail string }
				json.Unmarshal(payload, &p)
				return &rejectedError{p.Detail}
			default:
				return statusError(status, payload, nil)
			}
		}})
}

// rejectedError matches ErrRejected and carries the server's message.
type rejectedError struct{ reason string }

func (e *rejectedError) Error() string        { return e.reason }
func (e *rejectedError) Is(target error) bool { return target == ErrRejected }
