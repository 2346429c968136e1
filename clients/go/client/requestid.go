package client

import (
	"context"
	"net/http"
	"net/url"
	"strconv"

	"github.com/quipudb/quipu/internal/wire"
)

// UsedIDs returns a page of the cluster's retained request IDs, across all tenants and in unspecified
// order. An empty cursor selects the first page.
func (c *Client) UsedIDs(ctx context.Context, cursor string, limit int) (wire.UsedIDPage, error) {
	q := url.Values{"limit": {strconv.Itoa(limit)}}
	if cursor != "" {
		q.Set("cursor", cursor)
	}
	var page wire.UsedIDPage
	err := c.getJSON(ctx, "/v1/request-ids", q, &page)
	return page, err
}

// ImportIDs imports up to 1,000 request IDs that [Client.UsedIDs] returned from another cluster, so
// that retries of those operations get their original results. It changes no counter and is safe to
// retry. It returns the number of new IDs, or -1 if a lost response made that number unknown.
func (c *Client) ImportIDs(ctx context.Context, ids []wire.UsedID) (imported int, err error) {
	var response struct{ New int }
	maybeApplied, err := c.sendJSON(ctx, http.MethodPost, "/v1/request-ids", map[string]any{"ids": ids}, &response)
	if err == nil && maybeApplied {
		return -1, nil
	}
	return response.New, err
}
