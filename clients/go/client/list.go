package client

import (
	"context"
	"encoding/json"
	"errors"
	"iter"
	"maps"
	"net/url"
	"strconv"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// ListOptions selects a page of counters.
type ListOptions struct {
	// Prefix selects only names that start with it.
	Prefix string
	// Limit is the maximum number of counters. Zero selects the server's default.
	Limit int
	// Cursor is the previous page's cursor, or empty for the first page.
	Cursor string
}

// ListPage is a page of counters, in byte order of their names. Cursor is empty
// on the last page.
type ListPage struct {
	Counters []quipu.Counter `json:"counters"`
	Cursor   string          `json:"cursor"`
}

// List returns one page of the tenant's counters. Most callers should use [Client.Counters].
func (c *Client) List(ctx context.Context, opts ListOptions) (ListPage, error) {
	q := c.listQuery(opts.Prefix)
	if opts.Limit > 0 {
		q.Set("limit", strconv.Itoa(opts.Limit))
	}
	if opts.Cursor != "" {
		q.Set("cursor", opts.Cursor)
	}
	var page ListPage
	err := c.getJSON(ctx, c.tenantPath("counters"), q, &page)
	return page, err
}

// Counters iterates in byte order over the counters whose names start with prefix, fetching pages as
// needed. It stops after the first error.
func (c *Client) Counters(ctx context.Context, prefix string) iter.Seq2[quipu.Counter, error] {
	return paginate[quipu.Counter](ctx, c, c.tenantPath("counters"), c.listQuery(prefix), "counters")
}

// Sets iterates over the tenant's item sets in byte order, fetching pages as needed. It stops after
// the first error.
func (c *Client) Sets(ctx context.Context) iter.Seq2[quipu.ItemSet, error] {
	return paginate[quipu.ItemSet](ctx, c, c.tenantPath("sets"), c.listQuery(""), "sets")
}

// SetsWithItems is like [Client.Sets], but includes the items of small sets, which saves a request for each of them.
// If ItemSet.Items is empty, use [Client.Items].
func (c *Client) SetsWithItems(ctx context.Context) iter.Seq2[quipu.ItemSet, error] {
	return paginate[quipu.ItemSet](ctx, c, c.tenantPath("sets"), c.membersQuery(), "sets")
}

// Items iterates over a set's items in byte order, fetching pages as needed. It stops after the first
// error.
func (c *Client) Items(ctx context.Context, set string) iter.Seq2[string, error] {
	return paginate[string](ctx, c, c.tenantPath("sets", set, "items"), c.listQuery(""), "items")
}

// Hashes iterates over the tenant's hashes in byte order, fetching pages as needed. It stops after the first error.
func (c *Client) Hashes(ctx context.Context) iter.Seq2[quipu.Hash, error] {
	return paginate[quipu.Hash](ctx, c, c.tenantPath("hashes"), c.listQuery(""), "hashes")
}

// HashesWithFields is like [Client.Hashes], but includes the fields of small hashes, which saves a request for each of
// them. If Hash.Fields is empty, use [Client.Fields].
func (c *Client) HashesWithFields(ctx context.Context) iter.Seq2[quipu.Hash, error] {
	return paginate[quipu.Hash](ctx, c, c.tenantPath("hashes"), c.membersQuery(), "hashes")
}

// Fields iterates over a hash's fields in byte order, fetching pages as needed. It stops after the first error. To read or
// write one field, use [Client.Do].
func (c *Client) Fields(ctx context.Context, hash string) iter.Seq2[quipu.Field, error] {
	return paginate[quipu.Field](ctx, c, c.tenantPath("hashes", hash, "fields"), c.listQuery(""), "fields")
}

// Tenants iterates over all tenants, including reserved tenants, in byte order, fetching pages as
// needed. It stops after the first error.
func (c *Client) Tenants(ctx context.Context) iter.Seq2[string, error] {
	return paginate[string](ctx, c, "/v1/tenants", c.readQuery(), "tenants")
}

// listQuery returns the query for a listing of names or items.
func (c *Client) listQuery(prefix string) url.Values {
	q := c.readQuery()
	if prefix != "" {
		q.Set("prefix", prefix)
	}
	if c.hidden {
		q.Set("hidden", "true")
	}
	return q
}

func (c *Client) membersQuery() url.Values {
	q := c.listQuery("")
	q.Set("members", "true")
	return q
}

// The page size adapts to the latency of the previous page. With a slow disk or database, a fixed large
// page could exceed the server's deadline on every attempt.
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

// paginate iterates over the entries of a listing, which each page holds in the named field. query must not be nil.
func paginate[E any](ctx context.Context, c *Client, path string, query url.Values, field string) iter.Seq2[E, error] {
	return func(yield func(E, error) bool) {
		q := maps.Clone(query)
		for size := initialPageSize; ; {
			q.Set("limit", strconv.Itoa(size))
			start := time.Now()
			var page map[string]json.RawMessage
			var entries []E
			var cursor string
			err := c.getJSON(ctx, path, q, &page)
			if err == nil {
				err = errors.Join(json.Unmarshal(page[field], &entries), json.Unmarshal(page["cursor"], &cursor))
			}
			if err != nil {
				var zero E
				yield(zero, err)
				return
			}
			size = nextPageSize(size, time.Since(start))
			for _, e := range entries {
				if !yield(e, nil) {
					return
				}
			}
			if cursor == "" {
				return
			}
			q.Set("cursor", cursor)
		}
	}
}
