package client

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/clients/go/transport"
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

// quotaRequest is an element of POST /v1/tenants/{tenant}/quota-batch.
type quotaRequest struct {
	ID      string      `json:"id"`
	Consume *admission  `json:"consume,omitzero"`
	Reserve *admission  `json:"reserve,omitzero"`
	Settle  *settlement `json:"settle,omitzero"`

	events []quipu.Event // of the consume or the settlement
}

type admission struct {
	Quotas []quipu.Quota     `json:"quotas,omitzero"`
	Amount quipu.Decimal     `json:"amount"`
	TTLMs  *int64            `json:"ttlMs,omitzero"`
	Events []json.RawMessage `json:"events,omitzero"`
}

type settlement struct {
	Quotas []any             `json:"quotas,omitzero"` // each is a quipu.Quota or a quipu.QuotaAmount
	Amount quipu.Decimal     `json:"amount"`
	Events []json.RawMessage `json:"events,omitzero"`

	names []string // of Quotas
}

func (s *settlement) add(name string, quota any) {
	s.names = append(s.names, name)
	s.Quotas = append(s.Quotas, quota)
}

// encodeAttached encodes the events of a consume or a settlement. It adds neither an ID nor a time, because those would
// differ if the application repeated the call.
func encodeAttached(events []quipu.Event) ([]json.RawMessage, error) {
	var encoded []json.RawMessage
	for i, event := range events {
		body, err := encodeEvent(i, event)
		if err != nil {
			return nil, err
		}
		encoded = append(encoded, body)
	}
	return encoded, nil
}

// texts returns the ID and the names in r.
func (r *quotaRequest) texts() []string {
	texts := []string{r.ID}
	if a := cmp.Or(r.Consume, r.Reserve); a != nil {
		for _, q := range a.Quotas {
			texts = append(texts, q.Name)
		}
		return texts
	}
	return append(texts, r.Settle.names...)
}

type quotaResult struct {
	Consumption quipu.Consumption `json:"consumption"`
	Reservation quipu.Reservation `json:"reservation"`
	Error       *struct {
		quipu.Problem
		Quota       quipu.QuotaStatus `json:"quota"`
		Reservation quipu.Reservation `json:"reservation"`
		Reason      string            `json:"reason"`
	} `json:"error"`
}

// decode decodes the result of a request with the given events.
func (r *quotaResult) decode(payload []byte, events []quipu.Event) error {
	*r = quotaResult{}
	if json.Unmarshal(payload, r) != nil {
		return transport.ErrMalformed
	}
	if r.Error == nil {
		if r.Consumption.Quotas == nil && r.Reservation.Quotas == nil {
			return transport.ErrMalformed
		}
		return nil
	}
	if !r.Error.IsQuipu() {
		return transport.ErrMalformed
	}
	err := r.Error.Err()
	if err.Code == quipu.CodeQuotaExceeded {
		return &QuotaError{Status: r.Error.Quota, Err: err}
	}
	if err.Code == quipu.CodeEventRejected {
		for i, event := range events {
			if err.Field == fmt.Sprint("events/", i) {
				detail := r.Error.Detail
				if _, why, ok := strings.Cut(detail, ": "); ok {
					detail = why // EventError has its own text for the rest
				}
				return &EventError{Index: i, Event: event, Reason: r.Error.Reason, Detail: detail}
			}
		}
		return transport.ErrMalformed
	}
	r.Reservation = r.Error.Reservation
	return err
}

func (c *Client) writeQuotas(ctx context.Context, r quotaRequest, options ...Option) (quotaResult, error) {
	var result quotaResult
	id, err := c.writeID(options)
	if err != nil {
		return result, err
	}
	r.ID = id
	body, err := encode(r, r.texts()...)
	if err != nil {
		return result, err
	}
	b := c.sharedBatch("quota-batch", "requests")
	decode := func(payload []byte) error { return result.decode(payload, r.events) }
	b.Entries = []transport.Entry{{Body: body, IsWrite: true, ID: r.ID, Decode: decode}}
	err = c.sendBatch(ctx, b)
	return result, relativeToCall(err)
}

// batchPosition matches the start of a field that an error of quota-batch names. The index is always 0, because a call
// is sent again alone if a shared request is malformed.
var batchPosition = regexp.MustCompile(`^requests/0/(\w+/)?`)

// relativeToCall removes the position in the batch from the error for a malformed request. The field
// "requests/0/consume/events/2/name" becomes "events/2/name".
func relativeToCall(err error) error {
	var e *quipu.Error
	if !errors.As(err, &e) || !batchPosition.MatchString(e.Field) {
		return err
	}
	field := batchPosition.ReplaceAllString(e.Field, "")
	message := strings.Replace(strings.TrimPrefix(e.Message, "request 0: "), e.Field, field, 1)
	return &quipu.Error{Code: e.Code, Field: field, Message: message}
}

// Consume uses an amount of each quota. If it exceeds the remainder of any, Consume changes nothing, and returns
// a [*QuotaError]. The amount 0 is always admitted. The quotas with a Tier share the amount, and the result has
// each one's share.
//
// Calls with the same ID count once, even in different periods.
func (c *Client) Consume(
	ctx context.Context, quotas []quipu.Quota, amount quipu.Decimal, options ...Option,
) (quipu.Consumption, error) {
	return c.ConsumeWithEvents(ctx, quotas, amount, nil, options...)
}

// ConsumeWithEvents is like [Client.Consume], but also counts up to 16 events. The amount and the events commit
// together, or not at all. If an event is rejected or had already been counted, the error is an [*EventError].
//
// Each event needs an ID. A retry must have the same events, so do not set their Time from the clock in each retry.
// A zero Time selects the time of the commit.
func (c *Client) ConsumeWithEvents(
	ctx context.Context, quotas []quipu.Quota, amount quipu.Decimal, events []quipu.Event, options ...Option,
) (quipu.Consumption, error) {
	encoded, err := encodeAttached(events)
	if err != nil {
		return quipu.Consumption{}, err
	}
	consume := &admission{Quotas: quotas, Amount: amount, Events: encoded}
	r, err := c.writeQuotas(ctx, quotaRequest{Consume: consume, events: events}, options...)
	return r.Consumption, err
}

// Reserve holds an amount of each quota, until [Client.Settle] or for ttl. A zero ttl selects the server's
// default. Reserve is denied like [Client.Consume]. The call's ID names the reservation, and must be
// unique in the tenant.
//
// A retry with the same ID succeeds only while the reservation is open. Later, Reserve returns the reservation together
// with an error that matches [quipu.ErrReservationClosed]. A reservation cannot be changed or extended:
// with other amounts, other quotas or another ttl, the error matches [quipu.ErrIDReused].
func (c *Client) Reserve(
	ctx context.Context, quotas []quipu.Quota, amount quipu.Decimal, ttl time.Duration, options ...Option,
) (quipu.Reservation, error) {
	reserve := &admission{Quotas: quotas, Amount: amount}
	if ttl != 0 {
		ms := ttl.Milliseconds()
		reserve.TTLMs = &ms
	}
	r, err := c.writeQuotas(ctx, quotaRequest{Reserve: reserve}, options...)
	return r.Reservation, err
}

// Settle ends a reservation, and counts the real amount in the periods in which it was made. The amount may exceed the
// estimate and the limits, and the reservation may have expired. The amount 0 cancels it.
//
// Prefer [Client.SettleWithPlan], which also follows changes of the plan during the work.
//
// The listed quotas get their own amounts. The quotas with a Tier share amount, and cannot be listed. The others get
// amount, but a rate limit that was reserved with its own Amount of 1 keeps that, unless amount is 0. If it is unclear
// what a quota should count, the error matches [quipu.ErrInvalid]: list that quota.
//
// A retry changes nothing. If the reservation was settled with another amount, Settle returns it
// together with an error that matches [quipu.ErrReservationClosed]. For an unknown or forgotten id,
// the error matches [quipu.ErrNoReservation].
func (c *Client) Settle(
	ctx context.Context, id string, amount quipu.Decimal, quotas ...quipu.QuotaAmount,
) (quipu.Reservation, error) {
	return c.SettleWithEvents(ctx, id, amount, nil, quotas...)
}

// SettleWithEvents is like [Client.Settle], but also counts events, as [Client.ConsumeWithEvents] does. After an
// [*EventError], the reservation is unchanged: settle it again without that event. After [quipu.ErrNoReservation],
// pass the events to [Client.SendEvents]. If the reservation was settled with the same amounts but other events, the
// error matches [quipu.ErrIDReused].
//
// The amount counts in the periods of the reservation. To bill the events in the same periods, set their Time to the
// start of the work.
func (c *Client) SettleWithEvents(
	ctx context.Context, id string, amount quipu.Decimal, events []quipu.Event, quotas ...quipu.QuotaAmount,
) (quipu.Reservation, error) {
	return c.SettleWithPlan(ctx, id, amount, nil, events, quotas...)
}

// SettleWithPlan is like [Client.SettleWithEvents], but also takes the current plan, as [Client.Consume] does. Each of
// its quotas changes the reserved one of that name and step, or is added in its current period. Credits that were
// bought during the work can therefore pay for it. A retry may pass another plan. events may be nil.
//
// A quota with its own Amount counts that, even if amount is 0. It must be the real amount, not an estimate. No quota
// may be in both plan and quotas.
//
// Until an upgrade from release 0.1 is finished, the error for a plan matches [quipu.ErrUpgradeUnfinished].
func (c *Client) SettleWithPlan(
	ctx context.Context, id string, amount quipu.Decimal, plan []quipu.Quota, events []quipu.Event,
	quotas ...quipu.QuotaAmount,
) (quipu.Reservation, error) {
	encoded, err := encodeAttached(events)
	if err != nil {
		return quipu.Reservation{}, err
	}
	settle := &settlement{Amount: amount, Events: encoded}
	for _, q := range plan {
		settle.add(q.Name, q)
	}
	for _, q := range quotas {
		settle.add(q.Name, q)
	}
	r, err := c.writeQuotas(ctx, quotaRequest{Settle: settle, events: events}, WithID(id))
	return r.Reservation, err
}

// SetQuotaUsage sets the usage of a quota's current period, and leaves its reservations open. It
// needs an admin token. Unless [Client.Quotas] lists the quota, the error matches [quipu.ErrNoQuota].
//
// If ifUsed is not nil and the usage has another value, nothing changes and the error matches [quipu.ErrPrecondition].
func (c *Client) SetQuotaUsage(
	ctx context.Context, name, step string, used quipu.Decimal, ifUsed *quipu.Decimal, options ...Option,
) (quipu.QuotaStatus, error) {
	var status quipu.QuotaStatus
	fields := map[string]any{"used": used}
	if ifUsed != nil {
		fields["ifUsed"] = *ifUsed
	}
	err := c.correctQuota(ctx, http.MethodPut, name, step, options, fields, &status, "used")
	return status, err
}

// DeleteQuota deletes a quota with the usage of all its periods, and reports whether it existed. It needs an admin
// token. While the quota has an open reservation, the error matches [quipu.ErrReservationOpen].
func (c *Client) DeleteQuota(ctx context.Context, name, step string, options ...Option) (existed bool, err error) {
	var response struct{ Deleted bool }
	err = c.correctQuota(ctx, http.MethodDelete, name, step, options, nil, &response, "deleted")
	return response.Deleted, err
}

func (c *Client) correctQuota(
	ctx context.Context, method, name, step string, options []Option, body, response any, responseField string,
) error {
	if err := quipu.ValidateName(name); err != nil {
		return err
	}
	id, err := c.writeID(options)
	if err != nil {
		return err
	}
	r := transport.Request{Method: method, Path: c.tenantPath("quotas", name), ID: id}
	r.Query = url.Values{"step": {step}}
	return c.do(ctx, r, body, response, responseField)
}

// CheckQuota returns the status of the current period. It changes nothing. Like the other reads of
// quotas and reservations, it is never a stale read. If q has an Amount that [Client.Consume] would
// deny, it returns a [*QuotaError]. It ignores q.Tier.
func (c *Client) CheckQuota(ctx context.Context, q quipu.Quota) (quipu.QuotaStatus, error) {
	return c.checkQuota(ctx, q, url.Values{})
}

// CheckQuotaAt is like [Client.CheckQuota] for the period that contains at. If that period was used, the result has its
// limit instead of q.Limit. Months and years can be read for 800 days, and shorter periods until the next one ends.
// For an earlier time, the error matches [quipu.ErrInvalid], and also if q has an Amount or the step "total".
func (c *Client) CheckQuotaAt(ctx context.Context, q quipu.Quota, at time.Time) (quipu.QuotaStatus, error) {
	return c.checkQuota(ctx, q, url.Values{"at": {formatTime(at)}})
}

// formatTime uses UTC, because RFC 3339 cannot express every offset.
func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339Nano) }

func (c *Client) checkQuota(ctx context.Context, q quipu.Quota, query url.Values) (quipu.QuotaStatus, error) {
	var status quipu.QuotaStatus
	if err := quipu.ValidateName(q.Name); err != nil {
		return status, err
	}
	query.Set("step", q.Step)
	query.Set("limit", q.Limit.String())
	if q.StartDate != "" {
		query.Set("startDate", q.StartDate)
	}
	if q.Amount != nil {
		query.Set("amount", q.Amount.String())
	}
	var denial struct{ Quota quipu.QuotaStatus }
	r := get(c.tenantPath("quotas", q.Name), query)
	r.Problem = &denial
	err := c.do(ctx, r, nil, &status, "used")
	if errors.Is(err, quipu.ErrQuotaExceeded) {
		return status, &QuotaError{Status: denial.Quota, Err: err}
	}
	return status, err
}

// Quotas iterates over the quotas whose names start with prefix, and that admitted a request in
// their current or previous period. It fetches pages as needed, and stops after the first error.
func (c *Client) Quotas(ctx context.Context, prefix string) iter.Seq2[quipu.QuotaStatus, error] {
	return c.ListQuotas(ctx, QuotaQuery{Prefix: prefix})
}

// QuotasNearLimit is like [Client.Quotas], but returns only the quotas that have used at least minShare of their limit.
// minShare is from 0 to 1. Reservations do not count.
func (c *Client) QuotasNearLimit(
	ctx context.Context, prefix string, minShare quipu.Decimal,
) iter.Seq2[quipu.QuotaStatus, error] {
	return c.ListQuotas(ctx, QuotaQuery{Prefix: prefix, MinShare: minShare})
}

// QuotaQuery selects the quotas of a listing. A field with its zero value has no effect.
type QuotaQuery struct {
	// Prefix selects the quotas whose names start with it.
	Prefix string
	// Contains selects the quotas whose names contain it, in the same letter case.
	Contains string
	// Step selects the quotas with that step.
	Step string
	// At lists the periods that contain this time and admitted a request, instead of the current ones. It needs a Step.
	// It can be up to 800 days ago for months and years, and one step ago for shorter periods.
	At time.Time
	// MinShare is as for [Client.QuotasNearLimit].
	MinShare quipu.Decimal
}

// ListQuotas is like [Client.Quotas] for the quotas that q selects.
func (c *Client) ListQuotas(ctx context.Context, q QuotaQuery) iter.Seq2[quipu.QuotaStatus, error] {
	query := url.Values{"prefix": {q.Prefix}}
	if q.Contains != "" {
		query.Set("contains", q.Contains)
	}
	if q.Step != "" {
		query.Set("step", q.Step)
	}
	if !q.At.IsZero() {
		query.Set("at", formatTime(q.At))
	}
	if q.MinShare.Sign() != 0 {
		query.Set("minShare", q.MinShare.String())
	}
	return paginate[quipu.QuotaStatus](ctx, c, get(c.tenantPath("quotas"), query), "quotas")
}

// Reservation returns a reservation in any state, or an error that matches [quipu.ErrNoReservation].
func (c *Client) Reservation(ctx context.Context, id string) (quipu.Reservation, error) {
	var out quipu.Reservation
	err := c.do(ctx, get(c.tenantPath("reservations", id), nil), nil, &out, "state")
	return out, err
}

// Reservations is like [Client.Quotas] for the open reservations whose IDs start with prefix.
func (c *Client) Reservations(ctx context.Context, prefix string) iter.Seq2[quipu.OpenReservation, error] {
	request := get(c.tenantPath("reservations"), url.Values{"prefix": {prefix}})
	return paginate[quipu.OpenReservation](ctx, c, request, "reservations")
}
