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
	"time"
	"unicode/utf8"

	"github.com/quipudb/quipu"
)

// Quota limits the amount that may be used per period. Name and Step identify it within the client's tenant. Each call
// passes the limit and the start date, and may change them.
type Quota struct {
	Name string `json:"name"`
	// Step is the length of a period in the tenant's time zone: "minute", "hour", "day", "week", "month" or "year".
	Step  string        `json:"step"`
	Limit quipu.Decimal `json:"limit"`
	// StartDate, if not empty, is a date such as "2026-01-31" on which a week, month or year starts. A new date takes
	// effect when the current period ends.
	StartDate string `json:"startDate,omitzero"`
}

// QuotaStatus describes one period of a quota, as of one call.
type QuotaStatus struct {
	Name      string        `json:"name"`
	Step      string        `json:"step"`
	Period    time.Time     `json:"period" doc:"Start of the period."`
	ResetAt   time.Time     `json:"resetAt" doc:"End of the period."`
	ResetInMs int64         `json:"resetInMs" doc:"Milliseconds from the request until resetAt, or 0 if the period had ended."`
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
	ReservationCanceled ReservationState = "canceled" // settled with 0
)

// Reservation is an estimated amount that quotas hold until the real amount is known.
type Reservation struct {
	ID        string           `json:"id"`
	State     ReservationState `json:"state" enum:"open,expired,settled,canceled"`
	Amount    quipu.Decimal    `json:"amount" doc:"The reserved amount."`
	Settled   quipu.Decimal    `json:"settled" doc:"The real amount, or 0 until it is settled."`
	ExpiresAt time.Time        `json:"expiresAt" doc:"From this time, the amount is no longer held."`
	SettleBy  time.Time        `json:"settleBy" doc:"At this time, the reservation is forgotten."`
	Quotas    []QuotaStatus    `json:"quotas" doc:"The current amounts of the periods in which the reservation was made."`
	Replayed  bool             `json:"replayed" doc:"True if the request repeated an earlier one, and changed nothing."`
}

// OpenReservation describes a reservation in a listing.
type OpenReservation struct {
	ID        string        `json:"id"`
	Amount    quipu.Decimal `json:"amount"`
	ExpiresAt time.Time     `json:"expiresAt"`
}

// quotaRequest is the body of a write.
type quotaRequest struct {
	Quotas    []Quota       `json:"quotas,omitzero"`
	Amount    quipu.Decimal `json:"amount"`
	TimeoutMs *int64        `json:"timeoutMs,omitzero"`
}

// Consume uses a positive amount of each quota. If it exceeds the remainder of any, Consume changes nothing, and returns
// a [*QuotaError]. If an earlier attempt of the call may have been applied, the error also matches [quipu.ErrUnknown].
//
// Calls with the same id count once, even in different periods. A zero id selects a new ID, unless Config.NoIDs is set.
func (c *Client) Consume(ctx context.Context, id quipu.RequestID, amount quipu.Decimal, quotas ...Quota) (Consumption, error) {
	if id.IsZero() && !c.config.NoIDs {
		id = c.NewID()
	}
	var out Consumption
	r := &request{method: http.MethodPost, path: c.tenantPath("consume"), key: id.String(), idempotent: !id.IsZero()}
	err := c.writeQuotas(ctx, r, quotaRequest{Quotas: quotas, Amount: amount}, &out)
	return out, err
}

// Reserve holds a positive amount of each quota, until [Client.Settle] or the timeout. A zero timeout selects the server's
// default. Reserve is denied like [Client.Consume]. The id must be unique in the tenant, such as c.NewID().String().
//
// A retry with the same id succeeds only while the reservation is open. Later, Reserve returns the reservation together
// with an error that matches [quipu.ErrReservationClosed].
func (c *Client) Reserve(
	ctx context.Context, id string, amount quipu.Decimal, timeout time.Duration, quotas ...Quota,
) (Reservation, error) {
	body := quotaRequest{Quotas: quotas, Amount: amount}
	if timeout != 0 {
		body.TimeoutMs = new(timeout.Milliseconds())
	}
	var out Reservation
	r := &request{method: http.MethodPut, path: c.tenantPath("reservations", id), idempotent: true, deduplicated: true}
	err := c.writeQuotas(ctx, r, body, &out)
	return out, err
}

// Settle ends a reservation, and counts the real amount in the periods in which it was made. The amount may exceed the
// estimate and the limits, and the reservation may have expired. The amount 0 cancels it.
//
// A retry changes nothing. If the reservation was settled with another amount, Settle returns it together with an error that
// matches [quipu.ErrReservationClosed]. For an unknown or forgotten id, the error matches [quipu.ErrNoReservation].
func (c *Client) Settle(ctx context.Context, id string, amount quipu.Decimal) (Reservation, error) {
	var out Reservation
	r := &request{method: http.MethodPost, path: c.tenantPath("reservations", id, "settle"), idempotent: true, deduplicated: true}
	err := c.writeQuotas(ctx, r, quotaRequest{Amount: amount}, &out)
	return out, err
}

// writeQuotas sends r with the given body. response is a *Consumption or a *Reservation.
func (c *Client) writeQuotas(ctx context.Context, r *request, body quotaRequest, response any) (err error) {
	for _, q := range body.Quotas {
		if !utf8.ValidString(q.Name) { // the encoder would silently select another quota
			return quipu.ValidateName(q.Name)
		}
	}
	if r.body, err = json.Marshal(body); err != nil {
		return quipu.Invalid("request", "cannot be encoded: %v", err)
	}
	r.handleResponse = func(status int, payload []byte, _ bool) error {
		if status == http.StatusOK && !hasQuotas(payload) { // such as a proxy's response, which must not pass for an admission
			return statusError(status, nil, fmt.Errorf("decode response: %.*q has no quotas", maxQuotedBytes, payload))
		}
		// The errors hold even if their details cannot be decoded.
		switch err := decodeResponse(r.path, status, payload, response); {
		case errors.Is(err, quipu.ErrQuotaExceeded):
			denial := &QuotaError{Err: err}
			_ = json.Unmarshal(payload, &struct{ Quota any }{&denial.Status})
			return denial
		case errors.Is(err, quipu.ErrReservationClosed):
			_ = json.Unmarshal(payload, &struct{ Reservation any }{response})
			return err
		default:
			return err
		}
	}
	return c.send(ctx, r)
}

func hasQuotas(payload []byte) bool { return bytes.Contains(payload, []byte(`"quotas":`)) }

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
	return paginate[QuotaStatus](ctx, c, c.tenantPath("quotas"), url.Values{"prefix": {prefix}}, "quotas")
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
