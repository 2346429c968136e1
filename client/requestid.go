package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
)

// UsedID is the request ID of an applied operation, in the form used to migrate it between clusters.
type UsedID struct {
	Tenant string `json:"tenant"`
	// Name is empty for a tenant-wide operation.
	Name    string `json:"name"`
	Key     string `json:"key"`
	Ordinal uint32 `json:"ordinal"`
	// Receipt is an opaque encoding of the operation's fingerprint and result.
	Receipt string `json:"receipt"`
}

// UsedIDPage is a page of the request IDs that a cluster retains.
type UsedIDPage struct {
	IDs []UsedID `json:"ids"`
	// Cursor selects the next page. It is empty on the last page.
	Cursor string `json:"cursor"`
	// RetentionMs is how long the cluster remembers an ID. MaxClockSkewMs is how far an ID's timestamp
	// may be ahead of the cluster's clock.
	RetentionMs    int64 `json:"retentionMs"`
	MaxClockSkewMs int64 `json:"maxClockSkewMs"`
}

// UsedIDs returns a page of the cluster's retained request IDs, across all tenants and in unspecified
// order. An empty cursor selects the first page.
func (c *Client) UsedIDs(ctx context.Context, cursor string, limit int) (UsedIDPage, error) {
	q := url.Values{"limit": {strconv.Itoa(limit)}}
	if cursor != "" {
		q.Set("cursor", cursor)
	}
	var page UsedIDPage
	err := c.getJSON(ctx, "/v1/request-ids", q, &page)
	if err == nil && page.RetentionMs == 0 {
		return UsedIDPage{}, errors.New("the server lists request IDs in an unsupported format; upgrade it")
	}
	return page, err
}

// ImportIDs imports up to 1,000 request IDs that [Client.UsedIDs] returned from another cluster, so
// that retries of those operations get their original results. It changes no counter and is safe to
// retry. It returns the number of new IDs, or -1 if a lost response made that number unknown.
func (c *Client) ImportIDs(ctx context.Context, ids []UsedID) (imported int, err error) {
	body, err := json.Marshal(struct {
		IDs []UsedID `json:"ids"`
	}{ids})
	if err != nil {
		return 0, err
	}
	var response struct{ New int }
	err = c.send(ctx, &request{method: http.MethodPost, path: "/v1/request-ids", body: body, idempotent: true,
		handleResponse: func(status int, payload []byte, maybeApplied bool) error {
			if status != http.StatusOK {
				return statusError(status, payload, nil)
			}
			if err := json.Unmarshal(payload, &response); err != nil {
				return statusError(status, nil, fmt.Errorf("decode response: %w", err))
			}
			if maybeApplied {
				response.New = -1
			}
			return nil
		}})
	return response.New, err
}
