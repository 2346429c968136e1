// Package admin calls the parts of the HTTP API that only Quipu's own tools need, and that package client therefore omits.
package admin

import (
	"context"
	"iter"
	"net/http"
	"net/url"
	"strconv"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/clients/go/transport"
	"github.com/quipudb/quipu/internal/wire"
)

// WithHidden returns a client that can use hidden names, which hold usage history, quotas and deduplication records.
// Its operations, Items and Fields accept both visible and hidden names. Counters, Sets and Hashes list only hidden names.
// Its other methods must not be used.
func WithHidden(c *client.Client) *client.Client { return withFlag(c, "hidden") }

// SetsWithItems is like c.Sets, but includes the items of small sets. If ItemSet.Items is empty, use c.Items.
func SetsWithItems(ctx context.Context, c *client.Client) iter.Seq2[quipu.ItemSet, error] {
	return withFlag(c, "members").Sets(ctx)
}

// HashesWithFields is like c.Hashes, but includes the fields of small hashes. If Hash.Fields is empty, use c.Fields.
func HashesWithFields(ctx context.Context, c *client.Client) iter.Seq2[quipu.Hash, error] {
	return withFlag(c, "members").Hashes(ctx)
}

func withFlag(c *client.Client, parameter string) *client.Client {
	return c.WithTransport(c.Transport().WithQuery(url.Values{parameter: {"true"}}))
}

// UsedIDs returns a page of the request IDs that the cluster retains. cursor is empty for the first page.
func UsedIDs(ctx context.Context, c *client.Client, cursor string, limit int) (page wire.UsedIDPage, err error) {
	query := url.Values{"limit": {strconv.Itoa(limit)}}
	if cursor != "" {
		query.Set("cursor", cursor)
	}
	request := transport.Request{Method: http.MethodGet, Path: "/v1/request-ids", Query: query, ResponseField: "cursor"}
	_, err = c.Transport().Do(ctx, request, nil, &page)
	return page, err
}

// ImportIDs stores request IDs that [UsedIDs] returned for another cluster. It is idempotent. It returns how many were
// new, or -1 if a lost response leaves that unknown.
func ImportIDs(ctx context.Context, c *client.Client, ids []wire.UsedID) (imported int, err error) {
	var response struct{ New int }
	request := transport.Request{Method: http.MethodPost, Path: "/v1/request-ids", ResponseField: "new"}
	repeated, err := c.Transport().Do(ctx, request, map[string]any{"ids": ids}, &response)
	if repeated {
		return -1, err
	}
	return response.New, err
}

// Clock returns one server's view of the cluster's clock. It fails with a table store.
func Clock(ctx context.Context, c *client.Client) (clock wire.Clock, err error) {
	_, err = c.Transport().Do(ctx, transport.Request{Method: http.MethodGet, Path: "/v1/clock"}, nil, &clock)
	return clock, err
}

// ResetClock sets log time to the servers' wall clocks, which may expire data. It is safe to repeat. It fails with a
// table store.
func ResetClock(ctx context.Context, c *client.Client) error {
	_, err := c.Transport().Do(ctx, transport.Request{Method: http.MethodPost, Path: "/v1/clock/reset"}, nil, nil)
	return err
}
