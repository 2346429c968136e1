package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// QuotaError is a denial by a quota. It matches [quipu.ErrQuotaExceeded]. The client does not retry a denial.
type QuotaError struct {
	// Status describes a quota that has no room for the amount. Of several, it is the one with the longest wait.
	Status quipu.QuotaStatus
	// Err is a [quipu.Error]. It has the Field "amount" if the amount is above the limit, so that waiting cannot help.
	Err error
}

func (e *QuotaError) Error() string { return e.Err.Error() }

// Unwrap returns e.Err.
func (e *QuotaError) Unwrap() error { return e.Err }

// quotaBody is the body of a consume, a reservation or a settlement.
type quotaBody interface {
	// isUTF8 reports whether all names are valid UTF-8. Otherwise, the encoder would silently select other quotas.
	isUTF8() bool
}

type admission struct {
	Quotas    []quipu.Quota  `json:"quotas,omitzero"`
	Amount    *quipu.Decimal `json:"amount,omitzero"`
	TimeoutMs *int64         `json:"timeoutMs,omitzero"`
}

func newAdmission(amount quipu.Decimal, timeout time.Duration, quotas []quipu.Quota) admission {
	body := admission{Quotas: quotas}
	if slices.ContainsFunc(quotas, func(q quipu.Quota) bool { return q.Amount == nil }) {
		body.Amount = &amount
	}
	if timeout != 0 {
		body.TimeoutMs = new(timeout.Milliseconds())
	}
	return body
}

func (a admission) isUTF8() bool {
	return !slices.ContainsFunc(a.Quotas, func(q quipu.Quota) bool { return !utf8.ValidString(q.Name) })
}

type settlement struct {
	Quotas []quipu.QuotaAmount `json:"quotas,omitzero"`
	Amount quipu.Decimal       `json:"amount"`
}

func (s settlement) isUTF8() bool {
	return !slices.ContainsFunc(s.Quotas, func(q quipu.QuotaAmount) bool { return !utf8.ValidString(q.Name) })
}

// Consume uses a positive amount of each quota. If it exceeds the remainder of any, Consume changes nothing, and returns
// a [*QuotaError]. If an earlier attempt of the call may have been applied, the error also matches [quipu.ErrUnknown].
//
// Calls with the same id count once, even in different periods. A zero id selects a new ID, unless Config.NoIDs is set.
func (c *Client) Consume(ctx context.Context, id store.RequestID, amount quipu.Decimal, quotas ...quipu.Quota) (quipu.Consumption, error) {
	var out quipu.Consumption
	r := c.newKeyedRequest(http.MethodPost, c.tenantPath("consume"), id)
	err := c.writeQuotas(ctx, r, newAdmission(amount, 0, quotas), &out)
	return out, err
}

// newKeyedRequest returns a request with the given ID. A zero id selects a new ID, unless Config.NoIDs is set.
func (c *Client) newKeyedRequest(method, path string, id store.RequestID) *request {
	if id.IsZero() && !c.config.NoIDs {
		id = c.NewID()
	}
	return &request{method: method, path: path, key: id.String(), idempotent: !id.IsZero()}
}

// Reserve holds a positive amount of each quota, until [Client.Settle] or the timeout. A zero timeout selects the server's
// default. Reserve is denied like [Client.Consume]. The id must be unique in the tenant, such as c.NewID().String().
//
// A retry with the same id succeeds only while the reservation is open. Later, Reserve returns the reservation together
// with an error that matches [quipu.ErrReservationClosed].
func (c *Client) Reserve(
	ctx context.Context, id string, amount quipu.Decimal, timeout time.Duration, quotas ...quipu.Quota,
) (quipu.Reservation, error) {
	var out quipu.Reservation
	r := &request{method: http.MethodPut, path: c.tenantPath("reservations", id), idempotent: true, deduplicated: true}
	err := c.writeQuotas(ctx, r, newAdmission(amount, timeout, quotas), &out)
	return out, err
}

// Settle ends a reservation, and counts the real amount in the periods in which it was made. The amount may exceed the
// estimate and the limits, and the reservation may have expired. The amount 0 cancels it.
//
// The listed quotas get their own amounts, and all others get amount. Unless it is 0, those others must have reserved equal
// amounts, or the error matches [quipu.ErrInvalid].
//
// A retry changes nothing. If the reservation was settled with another amount, Settle returns it together with an error that
// matches [quipu.ErrReservationClosed]. For an unknown or forgotten id, the error matches [quipu.ErrNoReservation].
func (c *Client) Settle(ctx context.Context, id string, amount quipu.Decimal, quotas ...quipu.QuotaAmount) (quipu.Reservation, error) {
	var out quipu.Reservation
	r := &request{method: http.MethodPost, path: c.tenantPath("reservations", id, "settle"), idempotent: true, deduplicated: true}
	err := c.writeQuotas(ctx, r, settlement{quotas, amount}, &out)
	return out, err
}

// writeQuotas sends r with the given body. response is a *Consumption or a *Reservation.
func (c *Client) writeQuotas(ctx context.Context, r *request, body quotaBody, response any) (err error) {
	if !body.isUTF8() {
		return quipu.Invalid("name", "is not valid UTF-8")
	}
	if r.body, err = json.Marshal(body); err != nil {
		return quipu.Invalid("request", "cannot be encoded: %v", err)
	}
	r.handleResponse = func(status int, payload []byte, _ bool) error {
		if status == http.StatusOK && !hasQuotas(payload) { // such as a proxy's response, which must not pass for an admission
			return statusError(status, nil, fmt.Errorf("decode response: %.*q has no quotas", maxQuotedBytes, payload))
		}
		return withQuotaDetails(decodeResponse(r.path, status, payload, response), payload, response)
	}
	return c.send(ctx, r)
}

// withQuotaDetails adds the quota in the error response payload to a denial. It decodes a closed reservation into reservation.
func withQuotaDetails(err error, payload []byte, reservation any) error {
	// The errors hold even if their details cannot be decoded.
	switch {
	case errors.Is(err, quipu.ErrQuotaExceeded):
		denial := &QuotaError{Err: err}
		_ = json.Unmarshal(payload, &struct{ Quota any }{&denial.Status})
		return denial
	case errors.Is(err, quipu.ErrReservationClosed):
		_ = json.Unmarshal(payload, &struct{ Reservation any }{reservation})
	}
	return err
}

func hasQuotas(payload []byte) bool { return bytes.Contains(payload, []byte(`"quotas":`)) }

// SetQuotaUsage sets the usage of a quota's current period, and leaves its reservations open. It needs an admin token. Unless
// [Client.Quotas] lists the quota, the error matches [quipu.ErrNoQuota]. id is as for [Client.Consume].
//
// If ifUsed is not nil and the usage has another value, nothing changes and the error matches [quipu.ErrPrecondition].
func (c *Client) SetQuotaUsage(
	ctx context.Context, id store.RequestID, name, step string, used quipu.Decimal, ifUsed *quipu.Decimal,
) (quipu.QuotaStatus, error) {
	var status quipu.QuotaStatus
	fields := map[string]any{"used": used}
	if ifUsed != nil {
		fields["ifUsed"] = *ifUsed
	}
	body, err := json.Marshal(fields)
	if err != nil {
		return status, quipu.Invalid("used", "cannot be encoded: %v", err)
	}
	err = c.correctQuota(ctx, http.MethodPut, id, quipu.Quota{Name: name, Step: step}, body, &status)
	return status, err
}

// DeleteQuota deletes a quota with its usage, and reports whether it existed. It needs an admin token. While the quota has an
// open reservation, the error matches [quipu.ErrReservationOpen]. id is as for [Client.Consume].
func (c *Client) DeleteQuota(ctx context.Context, id store.RequestID, name, step string) (existed bool, err error) {
	var response struct{ Deleted bool }
	err = c.correctQuota(ctx, http.MethodDelete, id, quipu.Quota{Name: name, Step: step}, nil, &response)
	return response.Deleted, err
}

func (c *Client) correctQuota(ctx context.Context, method string, id store.RequestID, q quipu.Quota, body []byte, response any) error {
	if err := quipu.ValidateName(q.Name); err != nil {
		return err
	}
	r := c.newKeyedRequest(method, c.tenantPath("quotas", q.Name)+"?step="+url.QueryEscape(q.Step), id)
	r.body = body
	r.handleResponse = func(status int, payload []byte, _ bool) error {
		return decodeResponse(r.path, status, payload, response)
	}
	return c.send(ctx, r)
}

// CheckQuota returns the status of the current period. It changes nothing. Like the other reads of quotas and reservations,
// it is never a stale read.
func (c *Client) CheckQuota(ctx context.Context, q quipu.Quota) (quipu.QuotaStatus, error) {
	var status quipu.QuotaStatus
	limit, err := q.Limit.MarshalText()
	if err != nil {
		return status, err
	}
	if err := quipu.ValidateName(q.Name); err != nil {
		return status, err
	}
	query := url.Values{"step": {q.Step}, "limit": {string(limit)}}
	if q.StartDate != "" {
		query.Set("startDate", q.StartDate)
	}
	err = c.getJSON(ctx, c.tenantPath("quotas", q.Name), query, &status)
	return status, err
}

// Quotas iterates over the quotas whose names start with prefix, and that admitted a request in their current or previous
// period. It fetches pages as needed, and stops after the first error.
func (c *Client) Quotas(ctx context.Context, prefix string) iter.Seq2[quipu.QuotaStatus, error] {
	return c.QuotasNearLimit(ctx, prefix, quipu.Decimal{})
}

// QuotasNearLimit is like [Client.Quotas], but returns only the quotas that have used at least minShare of their limit.
// minShare is from 0 to 1. Reservations do not count.
func (c *Client) QuotasNearLimit(ctx context.Context, prefix string, minShare quipu.Decimal) iter.Seq2[quipu.QuotaStatus, error] {
	query := url.Values{"prefix": {prefix}}
	if minShare.Sign() != 0 {
		query.Set("minShare", minShare.String())
	}
	return paginate[quipu.QuotaStatus](ctx, c, c.tenantPath("quotas"), query, "quotas")
}

// Reservation returns a reservation in any state, or an error that matches [quipu.ErrNoReservation].
func (c *Client) Reservation(ctx context.Context, id string) (quipu.Reservation, error) {
	var out quipu.Reservation
	err := c.getJSON(ctx, c.tenantPath("reservations", id), nil, &out)
	return out, err
}

// Reservations is like [Client.Quotas] for the open reservations whose IDs start with prefix.
func (c *Client) Reservations(ctx context.Context, prefix string) iter.Seq2[quipu.OpenReservation, error] {
	return paginate[quipu.OpenReservation](ctx, c, c.tenantPath("reservations"), url.Values{"prefix": {prefix}}, "reservations")
}
