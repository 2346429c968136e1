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

	"github.com/quipudb/quipu"
)

// Quota limits the amount that may be used per period. Name and Step identify it within the client's tenant. Each call
// passes the limit and the start date, and may change them.
type Quota struct {
	Name string `json:"name"`
	// Step is the length of a period in the tenant's time zone: "minute", "hour", "day", "week", "month" or "year".
	// With "total", the quota never resets.
	Step  string        `json:"step"`
	Limit quipu.Decimal `json:"limit"`
	// StartDate, if not empty, is a date such as "2026-01-31" on which a week, month or year starts. A new date takes
	// effect when the current period ends.
	StartDate string `json:"startDate,omitzero"`
	// Amount, if not nil, replaces the amount of a consume or a reservation for this quota.
	Amount *quipu.Decimal `json:"amount,omitzero"`
}

// QuotaAmount is the real amount for one quota of a reservation.
type QuotaAmount struct {
	Name   string        `json:"name"`
	Step   string        `json:"step"`
	Amount quipu.Decimal `json:"amount"`
}

// QuotaStatus describes one period of a quota, as of one call. With the step "total", its times are zero.
type QuotaStatus struct {
	Name      string        `json:"name"`
	Step      string        `json:"step"`
	Period    time.Time     `json:"period,omitzero" doc:"Start of the period. Absent for the step total."`
	ResetAt   time.Time     `json:"resetAt,omitzero" doc:"End of the period. Absent for the step total."`
	ResetInMs int64         `json:"resetInMs,omitzero" doc:"Milliseconds from the request until resetAt, if that was in the future."`
	Limit     quipu.Decimal `json:"limit" doc:"The limit of this request, or else of the last admitted request."`
	Used      quipu.Decimal `json:"used" doc:"Sum of the consumed and settled amounts. It can exceed the limit."`
	Reserved  quipu.Decimal `json:"reserved" doc:"Sum of the open reservations."`
	Remaining quipu.Decimal `json:"remaining" doc:"The limit minus used and reserved, but at least 0."`
}

// QuotaError is a denial by a quota. It matches [quipu.ErrQuotaExceeded]. The client does not retry a denial.
type QuotaError struct {
	// Status describes a quota that has no room for the amount. Of several, it is the one with the longest wait.
	Status QuotaStatus
	// Err is a [quipu.Error]. It has the Field "amount" if the amount is above the limit, so that waiting cannot help.
	Err error
}

func (e *QuotaError) Error() string { return e.Err.Error() }

// Unwrap returns e.Err.
func (e *QuotaError) Unwrap() error { return e.Err }

// Consumption is the result of [Client.Consume].
type Consumption struct {
	Quotas   []QuotaStatus `json:"quotas" doc:"The quotas after the request, in the order of the request."`
	Replayed bool          `json:"replayed" doc:"True if the request ID had already been applied and this is the original result."`
}

// ReservationState is the state of a [Reservation].
type ReservationState string

// The states of a reservation. Only an open reservation holds its amount. An open or expired one can be settled.
const (
	ReservationOpen     ReservationState = "open"
	ReservationExpired  ReservationState = "expired"
	ReservationSettled  ReservationState = "settled"
	ReservationCanceled ReservationState = "canceled" // settled with 0 in every quota
)

// Reservation is an estimated amount that quotas hold until the real amount is known.
type Reservation struct {
	ID        string           `json:"id"`
	State     ReservationState `json:"state" enum:"open,expired,settled,canceled"`
	Amount    quipu.Decimal    `json:"amount" doc:"The reserved amount of the first quota."`
	Settled   quipu.Decimal    `json:"settled" doc:"The real amount of the first quota, or 0 until it is settled."`
	ExpiresAt time.Time        `json:"expiresAt" doc:"From this time, the amount is no longer held."`
	SettleBy  time.Time        `json:"settleBy" doc:"At this time, the reservation is forgotten."`
	Quotas    []ReservedQuota  `json:"quotas" doc:"The current amounts of the periods in which the reservation was made."`
	Replayed  bool             `json:"replayed" doc:"True if the request repeated an earlier one, and changed nothing."`
}

// ReservedQuota is one quota of a [Reservation].
type ReservedQuota struct {
	QuotaStatus
	Amount  quipu.Decimal `json:"amount" doc:"The amount that this reservation asked for."`
	Settled quipu.Decimal `json:"settled" doc:"Its real amount, or 0 until it is settled."`
}

// OpenReservation describes a reservation in a listing.
type OpenReservation struct {
	ID        string        `json:"id"`
	Amount    quipu.Decimal `json:"amount" doc:"The reserved amount of the first quota."`
	ExpiresAt time.Time     `json:"expiresAt"`
}

// quotaBody is the body of a consume, a reservation or a settlement.
type quotaBody interface {
	// isUTF8 reports whether all names are valid UTF-8. Otherwise, the encoder would silently select other quotas.
	isUTF8() bool
}

type admission struct {
	Quotas    []Quota        `json:"quotas,omitzero"`
	Amount    *quipu.Decimal `json:"amount,omitzero"`
	TimeoutMs *int64         `json:"timeoutMs,omitzero"`
}

func newAdmission(amount quipu.Decimal, timeout time.Duration, quotas []Quota) admission {
	body := admission{Quotas: quotas}
	if slices.ContainsFunc(quotas, func(q Quota) bool { return q.Amount == nil }) {
		body.Amount = &amount
	}
	if timeout != 0 {
		body.TimeoutMs = new(timeout.Milliseconds())
	}
	return body
}

func (a admission) isUTF8() bool {
	return !slices.ContainsFunc(a.Quotas, func(q Quota) bool { return !utf8.ValidString(q.Name) })
}

type settlement struct {
	Quotas []QuotaAmount `json:"quotas,omitzero"`
	Amount quipu.Decimal `json:"amount"`
}

func (s settlement) isUTF8() bool {
	return !slices.ContainsFunc(s.Quotas, func(q QuotaAmount) bool { return !utf8.ValidString(q.Name) })
}

// Consume uses a positive amount of each quota. If it exceeds the remainder of any, Consume changes nothing, and returns
// a [*QuotaError]. If an earlier attempt of the call may have been applied, the error also matches [quipu.ErrUnknown].
//
// Calls with the same id count once, even in different periods. A zero id selects a new ID, unless Config.NoIDs is set.
func (c *Client) Consume(ctx context.Context, id quipu.RequestID, amount quipu.Decimal, quotas ...Quota) (Consumption, error) {
	var out Consumption
	r := c.newKeyedRequest(http.MethodPost, c.tenantPath("consume"), id)
	err := c.writeQuotas(ctx, r, newAdmission(amount, 0, quotas), &out)
	return out, err
}

// newKeyedRequest returns a request with the given ID. A zero id selects a new ID, unless Config.NoIDs is set.
func (c *Client) newKeyedRequest(method, path string, id quipu.RequestID) *request {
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
	ctx context.Context, id string, amount quipu.Decimal, timeout time.Duration, quotas ...Quota,
) (Reservation, error) {
	var out Reservation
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
func (c *Client) Settle(ctx context.Context, id string, amount quipu.Decimal, quotas ...QuotaAmount) (Reservation, error) {
	var out Reservation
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
	ctx context.Context, id quipu.RequestID, name, step string, used quipu.Decimal, ifUsed *quipu.Decimal,
) (QuotaStatus, error) {
	var status QuotaStatus
	fields := map[string]any{"used": used}
	if ifUsed != nil {
		fields["ifUsed"] = *ifUsed
	}
	body, err := json.Marshal(fields)
	if err != nil {
		return status, quipu.Invalid("used", "cannot be encoded: %v", err)
	}
	err = c.correctQuota(ctx, http.MethodPut, id, Quota{Name: name, Step: step}, body, &status)
	return status, err
}

// DeleteQuota deletes a quota with its usage, and reports whether it existed. It needs an admin token. While the quota has an
// open reservation, the error matches [quipu.ErrReservationOpen]. id is as for [Client.Consume].
func (c *Client) DeleteQuota(ctx context.Context, id quipu.RequestID, name, step string) (existed bool, err error) {
	var response struct{ Deleted bool }
	err = c.correctQuota(ctx, http.MethodDelete, id, Quota{Name: name, Step: step}, nil, &response)
	return response.Deleted, err
}

func (c *Client) correctQuota(ctx context.Context, method string, id quipu.RequestID, q Quota, body []byte, response any) error {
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
func (c *Client) CheckQuota(ctx context.Context, q Quota) (QuotaStatus, error) {
	var status QuotaStatus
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
func (c *Client) Quotas(ctx context.Context, prefix string) iter.Seq2[QuotaStatus, error] {
	return c.QuotasNearLimit(ctx, prefix, quipu.Decimal{})
}

// QuotasNearLimit is like [Client.Quotas], but returns only the quotas that have used at least minShare of their limit.
// minShare is from 0 to 1. Reservations do not count.
func (c *Client) QuotasNearLimit(ctx context.Context, prefix string, minShare quipu.Decimal) iter.Seq2[QuotaStatus, error] {
	query := url.Values{"prefix": {prefix}}
	if minShare.Sign() != 0 {
		query.Set("minShare", minShare.String())
	}
	return paginate[QuotaStatus](ctx, c, c.tenantPath("quotas"), query, "quotas")
}

// Reservation returns a reservation in any state, or an error that matches [quipu.ErrNoReservation].
func (c *Client) Reservation(ctx context.Context, id string) (Reservation, error) {
	var out Reservation
	err := c.getJSON(ctx, c.tenantPath("reservations", id), nil, &out)
	return out, err
}

// Reservations is like [Client.Quotas] for the open reservations whose IDs start with prefix.
func (c *Client) Reservations(ctx context.Context, prefix string) iter.Seq2[OpenReservation, error] {
	return paginate[OpenReservation](ctx, c, c.tenantPath("reservations"), url.Values{"prefix": {prefix}}, "reservations")
}
