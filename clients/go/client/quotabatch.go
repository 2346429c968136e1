package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"
	"unicode/utf8"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// QuotaRequest is one request of [Client.QuotaBatch].
type QuotaRequest struct {
	action, id string
	body       quotaBody
}

// ConsumeRequest returns the request of [Client.Consume]. A zero id selects a new ID, even if Config.NoIDs is set.
func ConsumeRequest(id store.RequestID, amount quipu.Decimal, quotas ...quipu.Quota) QuotaRequest {
	return QuotaRequest{"consume", id.String(), newAdmission(amount, 0, quotas)}
}

// ReserveRequest returns the request of [Client.Reserve].
func ReserveRequest(id string, amount quipu.Decimal, timeout time.Duration, quotas ...quipu.Quota) QuotaRequest {
	return QuotaRequest{"reserve", id, newAdmission(amount, timeout, quotas)}
}

// SettleRequest returns the request of [Client.Settle].
func SettleRequest(id string, amount quipu.Decimal, quotas ...quipu.QuotaAmount) QuotaRequest {
	return QuotaRequest{"settle", id, settlement{quotas, amount}}
}

// QuotaResult holds what [Client.Consume], [Client.Reserve] or [Client.Settle] would return for a request.
type QuotaResult struct {
	Consumption quipu.Consumption
	Reservation quipu.Reservation
	Err         error
}

// QuotaBatch sends up to 100 requests together, and returns one result for each. The caller must check every
// result. Requests succeed or fail independently, unless one is malformed, which fails them all.
//
// QuotaBatch retries only the requests that failed temporarily, so a request must not depend on an earlier one in its batch.
func (c *Client) QuotaBatch(ctx context.Context, requests ...QuotaRequest) []QuotaResult {
	if len(requests) == 0 {
		return nil
	}
	b := &quotaBatch{client: c}
	b.request = request{
		method: http.MethodPost, path: c.tenantPath("quota-batch"), idempotent: true, deduplicated: true, handleResponse: b.handleResponse,
	}
	results := make([]QuotaResult, len(requests))
	for i, r := range requests {
		if r.action == "consume" && r.id == "" {
			r.id = c.NewID().String()
		}
		b.pending = append(b.pending, pendingQuotaRequest{QuotaRequest: r, result: &results[i]})
	}
	err := b.encode()
	if err == nil {
		err = c.send(ctx, &b.request)
	}
	for _, p := range b.pending {
		p.result.Err = c.finalError(err, p.maybeApplied)
	}
	return results
}

// quotaBatch is one call of QuotaBatch.
type quotaBatch struct {
	client  *Client
	request request
	pending []pendingQuotaRequest // those without a final result
}

type pendingQuotaRequest struct {
	QuotaRequest
	result       *QuotaResult
	maybeApplied bool // an earlier response reported an unknown outcome for this request
}

// encode sets the body of the next attempt to the pending requests.
func (b *quotaBatch) encode() (err error) {
	requests := make([]map[string]any, len(b.pending))
	for i, p := range b.pending {
		if p.body == nil || !utf8.ValidString(p.id) || !p.body.isUTF8() {
			return quipu.Invalid(fmt.Sprint("requests/", i), "is empty, or has text that is not valid UTF-8")
		}
		requests[i] = map[string]any{"id": p.id, p.action: p.body}
	}
	if b.request.body, err = json.Marshal(map[string]any{"requests": requests}); err != nil {
		return quipu.Invalid("request", "cannot be encoded: %v", err)
	}
	return nil
}

func (b *quotaBatch) handleResponse(status int, payload []byte, maybeApplied bool) error {
	var response struct {
		Results []struct {
			Consumption quipu.Consumption
			Reservation quipu.Reservation
			Error       json.RawMessage
		}
	}
	if err := decodeResponse(b.request.path, status, payload, &response); err != nil {
		return err
	}
	if len(response.Results) != len(b.pending) {
		return statusError(status, nil, fmt.Errorf("decode response: %d results for %d requests", len(response.Results), len(b.pending)))
	}
	var retries []pendingQuotaRequest
	var cause error
	for i, p := range b.pending {
		got := &response.Results[i]
		if got.Consumption.Quotas != nil || got.Reservation.Quotas != nil {
			*p.result = QuotaResult{Consumption: got.Consumption, Reservation: got.Reservation}
			continue
		}
		err := statusError(status, got.Error, errors.New("decode response: a result has neither quotas nor an error"))
		if temporary, ok := errors.AsType[*attemptError](err); ok {
			p.maybeApplied = p.maybeApplied || temporary.unknown
			retries = append(retries, p)
			cause = temporary.err
			continue
		}
		err = withQuotaDetails(err, got.Error, &p.result.Reservation)
		p.result.Err = b.client.finalError(err, maybeApplied || p.maybeApplied)
	}
	if b.pending = retries; len(retries) == 0 {
		return nil
	}
	if err := b.encode(); err != nil {
		return err
	}
	return &attemptError{err: cause}
}
