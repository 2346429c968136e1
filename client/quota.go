package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/quipudb/quipu"
)

// Quota limits the amount that may be consumed per period. Name and Step identify it within the client's tenant. The
// server does not store Limit, so each call may pass a different limit.
type Quota struct {
	Name string
	// Step is the length of a period in the tenant's time zone: "minute", "hour", "day" or "month".
	Step  string
	Limit quipu.Decimal
}

// QuotaStatus describes one period of a quota, as of one call.
type QuotaStatus struct {
	Period    time.Time     `json:"period" doc:"Start of the period. A refund needs it."`
	ResetAt   time.Time     `json:"resetAt" doc:"End of the period."`
	ResetInMs int64         `json:"resetInMs" doc:"Milliseconds from the request until resetAt, or 0 if the period had ended."`
	Limit     quipu.Decimal `json:"limit"`
	Used      quipu.Decimal `json:"used" doc:"Amount used after the request. It can exceed a limit that was lowered."`
	Remaining quipu.Decimal `json:"remaining" doc:"Never negative."`
	Applied   quipu.Decimal `json:"applied" doc:"Amount that the request consumed or refunded."`
	Replayed  bool          `json:"replayed" doc:"True if the request ID had already been applied and this is the original result."`
}

// ConsumeQuota consumes a positive amount in the current period. If the amount exceeds the remainder, it consumes
// nothing, and returns the status with an error that matches [quipu.ErrQuotaExceeded]. The client does not retry such
// a denial. If the amount is above the limit, so that waiting cannot help, the [quipu.Error] has the Field "amount".
// If an earlier attempt of the call may have been applied, the error also matches [quipu.ErrUnknown].
//
// Calls with the same id count once, even in different periods. A zero id selects a new ID, unless Config.NoIDs is set.
func (c *Client) ConsumeQuota(ctx context.Context, q Quota, amount quipu.Decimal, id quipu.RequestID) (QuotaStatus, error) {
	return c.writeQuota(ctx, "consume", q, time.Time{}, amount, id)
}

// RefundQuota returns a positive amount to the period with the given start, which is [QuotaStatus.Period] of the
// consume. The used amount stops at zero, so Applied can be less than amount. id works as in [Client.ConsumeQuota],
// and may be the ID of the consume.
//
// A refund does not release the ID of the consume. To consume again, use a new ID: the old ID would replay the
// original success and consume nothing.
func (c *Client) RefundQuota(
	ctx context.Context, q Quota, period time.Time, amount quipu.Decimal, id quipu.RequestID,
) (QuotaStatus, error) {
	return c.writeQuota(ctx, "refund", q, period, amount, id)
}

// CheckQuota returns the status of the current period. It consumes nothing, and is never a stale read.
func (c *Client) CheckQuota(ctx context.Context, q Quota) (QuotaStatus, error) {
	limit, err := q.Limit.MarshalText()
	if err != nil {
		return QuotaStatus{}, err
	}
	query := url.Values{"step": {q.Step}, "limit": {string(limit)}}
	path := c.tenantPath("quotas", q.Name) + "?" + query.Encode()
	return c.sendQuota(ctx, q, &request{method: http.MethodGet, path: path, readOnly: true, idempotent: true})
}

func (c *Client) writeQuota(
	ctx context.Context, action string, q Quota, period time.Time, amount quipu.Decimal, id quipu.RequestID,
) (QuotaStatus, error) {
	body, err := json.Marshal(struct {
		Step   string        `json:"step"`
		Limit  quipu.Decimal `json:"limit"`
		Amount quipu.Decimal `json:"amount"`
		Period time.Time     `json:"period,omitzero"`
	}{q.Step, q.Limit, amount, period})
	if err != nil {
		return QuotaStatus{}, quipu.Invalid("request", "cannot be encoded: %v", err)
	}
	if id.IsZero() && !c.config.NoIDs {
		id = c.NewID()
	}
	path := c.tenantPath("quotas", q.Name, action)
	return c.sendQuota(ctx, q, &request{method: http.MethodPost, path: path, body: body, key: id.String(), idempotent: !id.IsZero()})
}

func (c *Client) sendQuota(ctx context.Context, q Quota, r *request) (status QuotaStatus, err error) {
	if err := quipu.ValidateName(q.Name); err != nil {
		return status, err
	}
	r.handleResponse = func(code int, payload []byte, _ bool) error {
		status = QuotaStatus{}
		if code == http.StatusOK {
			if err := json.Unmarshal(payload, &status); err != nil || status.Period.IsZero() {
				return statusError(code, nil, fmt.Errorf("decode response: %.*q is not a quota status", maxQuotedBytes, payload))
			}
			return nil
		}
		err := statusError(code, payload, nil)
		if errors.Is(err, quipu.ErrQuotaExceeded) {
			json.Unmarshal(payload, &struct{ Quota *QuotaStatus }{&status}) // the denial holds even without a status
		}
		return err
	}
	err = c.send(ctx, r)
	return status, err
}
