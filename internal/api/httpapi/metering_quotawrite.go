package httpapi

import (
	"cmp"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpconn"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/metering/quota"
	"github.com/quipudb/quipu/internal/metering/usage"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/wire"
)

// Bodies of the writes to quotas, and of their responses.
type (
	quotaJSON struct {
		Name      string        `json:"name"`
		Step      string        `json:"step" enum:"minute,hour,day,week,month,year,total" doc:"Length of a period; total never resets."`
		Limit     *wire.Number  `json:"limit" doc:"Maximum amount per period."`
		StartDate wire.NonEmpty `json:"startDate,omitempty" format:"date" doc:"A date on which a week, month or year starts."`
		Amount    *wire.Number  `json:"amount,omitempty" doc:"Amount for this quota (default: that of the request)."`
		Tier      *int64        `json:"tier,omitempty" minimum:"1" doc:"The quotas with a tier share the request's amount, lowest tier first."`
	}
	consumeJSON struct {
		Quotas quotaList[quotaJSON] `json:"quotas"`
		Amount *wire.Number         `json:"amount,omitempty" doc:"Amount to use of each quota that has none of its own (default 1)."`
		Events attachedEvents       `json:"events,omitempty" doc:"Events that are counted if and only if this request is applied."`
	}
	reserveJSON struct {
		Quotas quotaList[quotaJSON] `json:"quotas"`
		Amount *wire.Number         `json:"amount,omitempty" doc:"Amount to hold of each quota that has none of its own (default 1)."`
		TTLMs  *int64               `json:"ttlMs,omitempty" minimum:"1" doc:"Milliseconds until the amounts are freed (default 600000)."`
	}
	// quotaAmountJSON is a quotaJSON whose limit is optional.
	quotaAmountJSON struct {
		Name      string        `json:"name"`
		Step      string        `json:"step" enum:"minute,hour,day,week,month,year,total"`
		Limit     *wire.Number  `json:"limit,omitempty" doc:"The limit in the current plan. With it, a quota can be added."`
		StartDate wire.NonEmpty `json:"startDate,omitempty" format:"date" doc:"A date on which a week, month or year starts."`
		Amount    *wire.Number  `json:"amount,omitempty" doc:"The real amount for this quota (default: that of the request)."`
		Tier      *int64        `json:"tier,omitempty" minimum:"1" doc:"The tier in the current plan (default: as reserved)."`
	}
	settleJSON struct {
		Quotas quotaList[quotaAmountJSON] `json:"quotas,omitempty"`
		Amount *wire.Number               `json:"amount,omitempty" doc:"The real amount for the quotas without their own, or 0 to cancel."`
		Events attachedEvents             `json:"events,omitempty" doc:"Events that are counted if and only if this request is applied."`
	}

	quotaBatchJSON struct {
		Requests quotaRequestList `json:"requests"`
	}
	quotaRequestJSON struct {
		ID      wire.ID      `json:"id" doc:"The request ID of a consume, or the ID of the reservation."`
		Consume *consumeJSON `json:"consume,omitempty"`
		Reserve *reserveJSON `json:"reserve,omitempty"`
		Settle  *settleJSON  `json:"settle,omitempty"`
	}
	quotaResultsJSON struct {
		Results []quotaResultJSON `json:"results" doc:"One result for each request, in order. Each has exactly one field."`
	}
	quotaResultJSON struct {
		Consumption *quipu.Consumption `json:"consumption,omitzero"`
		Reservation *quipu.Reservation `json:"reservation,omitzero"`
		Error       *problem           `json:"error,omitzero"`
	}

	quotaUsageJSON struct {
		Used   *wire.Number `json:"used" doc:"The new usage of the current period."`
		IfUsed *wire.Number `json:"ifUsed,omitempty" doc:"Fail with 412 unless the usage still has this value."`
	}
	quotaDeletedJSON struct {
		Deleted bool `json:"deleted" doc:"False if the quota did not exist."`
	}
)

var quotasEnvelope = envelope{
	remedy:        `send quotas in a list, as in {"quotas":[{"name":...}]}`,
	elementFields: []string{"name", "step", "limit", "startDate", "tier"},
}

func (consumeJSON) envelope() envelope { return quotasEnvelope }
func (reserveJSON) envelope() envelope { return quotasEnvelope }
func (settleJSON) envelope() envelope  { return quotasEnvelope }

func (quotaBatchJSON) envelope() envelope {
	return envelope{
		remedy:        `send requests in a list, as in {"requests":[{"id":...}]}`,
		elementFields: []string{"id", "consume", "reserve", "settle"},
	}
}

// quotaList is the list of quotas in a request. Decoding it stops at the maximum length.
type quotaList[T any] []T

// UnmarshalJSONFrom implements json.UnmarshalerFrom.
func (l *quotaList[T]) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	return decodeList(d, (*[]T)(l), "quotas", limit.QuotasPerRequest)
}

// quotaRequestList is like quotaList for the requests of a batch.
type quotaRequestList []quotaRequestJSON

// UnmarshalJSONFrom implements json.UnmarshalerFrom.
func (l *quotaRequestList) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	return decodeList(d, (*[]quotaRequestJSON)(l), "requests", limit.QuotaBatchRequests)
}

// attachedEvents is like quotaList for the events of a consume or a settlement. Their schema is eventJSON.
type attachedEvents []eventFields

// UnmarshalJSONFrom implements json.UnmarshalerFrom.
func (l *attachedEvents) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	if d.PeekKind() != '[' {
		return errors.New("expected an array")
	}
	var decoder eventDecoder
	return eachElement(d, fieldAt(d.StackPointer()), "entries", limit.EventsPerQuotaRequest, func(int) error {
		decoder.last = eventFields{} // the previous event keeps its labels
		err := decoder.UnmarshalJSONFrom(d)
		*l = append(*l, decoder.last)
		return err
	})
}

func (l attachedEvents) parse() ([]usage.Event, error) {
	var events []usage.Event
	var decoder eventDecoder
	for i := range l {
		decoder.last = l[i]
		event, err := decoder.event()
		if err != nil {
			return nil, elementError(err, "events/", "event", i)
		}
		events = append(events, event)
	}
	return events, nil
}

func parseQuotaStep(name string) (metering.Step, error) {
	step, ok := metering.ParseStep(name)
	if !ok {
		return 0, quipu.Invalid("step", "must be minute, hour, day, week, month, year or total, not %.64q", name)
	}
	return step, nil
}

// parseQuota returns the quota with the given name and step.
func parseQuota(name, stepName string) (quota.Quota, error) {
	step, err := parseQuotaStep(stepName)
	if err != nil {
		return quota.Quota{}, err
	}
	q := quota.Quota{Name: name, Step: step}
	return q, q.Validate()
}

func (j *quotaJSON) parse(defaultAmount wire.Number) (quota.Quota, error) {
	q, err := parseQuota(j.Name, j.Step)
	if err != nil {
		return q, err
	}
	if j.Limit == nil {
		return q, quipu.Invalid("limit", "is missing")
	}
	q.Limit = quipu.Decimal(*j.Limit)
	q.Amount = quipu.Decimal(*cmp.Or(j.Amount, &defaultAmount))
	q.HasOwnAmount = j.Amount != nil
	if j.Tier != nil {
		q.Tier = int(*j.Tier)
		if q.Tier == 0 {
			return q, quota.InvalidTier(q.Tier)
		}
		if j.Amount != nil {
			return q, quipu.Invalid("amount", "is not allowed with tier, because the tiers share the amount of the request")
		}
	}
	if j.StartDate != "" {
		if q.StartDate, err = time.Parse(time.DateOnly, string(j.StartDate)); err != nil || q.StartDate.IsZero() {
			return q, quipu.Invalid("startDate", "must be a date such as 2026-01-31, not %.64q", j.StartDate)
		}
	}
	return q, q.Validate()
}

func (j *quotaAmountJSON) parse() (quota.Quota, error) {
	if j.Limit != nil || j.Tier != nil || j.StartDate != "" {
		q, err := (*quotaJSON)(j).parse(wire.Number{})
		q.HasLimit = true
		return q, err
	}
	if j.Amount == nil {
		return quota.Quota{}, quipu.Invalid("amount", "is missing; give the quota's real amount, or its limit")
	}
	q, err := parseQuota(j.Name, j.Step)
	q.Amount = quipu.Decimal(*j.Amount)
	return q, err
}

// withQuotas adds the quotas of a list to req, and validates the result.
func withQuotas[T any](req quota.Request, list []T, parse func(*T) (quota.Quota, error)) (quota.Request, error) {
	for i := range list {
		q, err := parse(&list[i])
		if err == nil {
			err = req.ValidateAmount(q.Amount)
		}
		if err != nil {
			return req, elementError(err, "quotas/", "quota", i)
		}
		req.Quotas = append(req.Quotas, q)
	}
	return req, req.Validate()
}

// parseAdmission completes a request to consume or to reserve. amount may be nil.
func parseAdmission(req quota.Request, list []quotaJSON, amount *wire.Number) (quota.Request, error) {
	defaultAmount := *cmp.Or(amount, new(wire.Number(quipu.Int(1))))
	if err := req.ValidateAmount(quipu.Decimal(defaultAmount)); err != nil {
		return req, err
	}
	return withQuotas(req, list, func(j *quotaJSON) (quota.Quota, error) { return j.parse(defaultAmount) })
}

func (j *consumeJSON) parse(id store.RequestID) (quota.Request, error) {
	events, err := j.Events.parse()
	if err != nil {
		return quota.Request{}, err
	}
	return parseAdmission(quota.Request{Action: quota.Consume, ID: id, Events: events}, j.Quotas, j.Amount)
}

func (j *reserveJSON) parse(id string) (quota.Request, error) {
	if err := wire.CheckID(id); err != nil { // a settlement is exempt, because its reservation may be stored already
		return quota.Request{}, err
	}
	req := quota.Request{Action: quota.Reserve, ReservationID: id, TTLMs: limit.ReservationTTL.Milliseconds()}
	if j.TTLMs != nil {
		req.TTLMs = *j.TTLMs
	}
	return parseAdmission(req, j.Quotas, j.Amount)
}

func (j *settleJSON) parse(id string) (quota.Request, error) {
	events, err := j.Events.parse()
	if err != nil {
		return quota.Request{}, err
	}
	req := quota.Request{
		Action: quota.Settle, ReservationID: id, DefaultAmount: (*quipu.Decimal)(j.Amount), Events: events,
	}
	return withQuotas(req, j.Quotas, (*quotaAmountJSON).parse)
}

func (j *quotaRequestJSON) parse() (req quota.Request, err error) {
	var action string
	switch {
	case j.Consume != nil && j.Reserve == nil && j.Settle == nil:
		id, idErr := wire.ParseRequestID(string(j.ID))
		if idErr != nil {
			return req, idErr
		}
		action = "consume"
		req, err = j.Consume.parse(id)
	case j.Reserve != nil && j.Consume == nil && j.Settle == nil:
		action = "reserve"
		req, err = j.Reserve.parse(string(j.ID))
	case j.Settle != nil && j.Consume == nil && j.Reserve == nil:
		action = "settle"
		req, err = j.Settle.parse(string(j.ID))
	default:
		return req, quipu.Invalid("consume", "or reserve or settle is required, but only one of them")
	}
	if err == nil {
		return req, nil
	}
	invalid := *store.AsError(err)
	if invalid.Field != "id" {
		invalid.Field = action + "/" + invalid.Field
	}
	return req, &invalid
}

// decodeQuotaWrite decodes the body of a write, and returns its request ID.
func decodeQuotaWrite(w http.ResponseWriter, r *http.Request, body any) (store.RequestID, error) {
	id, err := parseBatchHeaders(r)
	if err == nil {
		err = decode(w, r, body)
	}
	return id, err
}

func (a quotaAPI) handleConsume(w http.ResponseWriter, r *http.Request) error {
	var body consumeJSON
	id, err := decodeQuotaWrite(w, r, &body)
	if err != nil {
		return err
	}
	req, err := body.parse(id)
	if err != nil {
		return err
	}
	return a.serveWrite(w, r, req)
}

func (a quotaAPI) handleReserve(w http.ResponseWriter, r *http.Request) error {
	return a.serveReservation(w, r, new(reserveJSON))
}

func (a quotaAPI) handleSettle(w http.ResponseWriter, r *http.Request) error {
	return a.serveReservation(w, r, new(settleJSON))
}

// reservationBody is the body of a write to a reservation.
type reservationBody interface {
	parse(id string) (quota.Request, error)
}

// serveReservation ignores a request ID, because the ID of the reservation identifies a retry.
func (a quotaAPI) serveReservation(w http.ResponseWriter, r *http.Request, body reservationBody) error {
	if _, err := decodeQuotaWrite(w, r, body); err != nil {
		return err
	}
	req, err := body.parse(r.PathValue("id"))
	if err != nil {
		return err
	}
	return a.serveWrite(w, r, req)
}

func (a quotaAPI) handleSetQuotaUsage(w http.ResponseWriter, r *http.Request) error {
	var body quotaUsageJSON
	req, err := parseCorrection(w, r, quota.SetUsage, &body)
	if err != nil {
		return err
	}
	if body.Used == nil {
		return quipu.Invalid("used", "is missing")
	}
	req.Quotas[0].Amount = quipu.Decimal(*body.Used)
	req.IfUsed = (*quipu.Decimal)(body.IfUsed)
	if err := req.Validate(); err != nil {
		return err
	}
	currentAccess(r.Context()).target += fmt.Sprint("&used=", req.Quotas[0].Amount)
	if req.IfUsed != nil {
		currentAccess(r.Context()).target += fmt.Sprint("&ifUsed=", *req.IfUsed)
	}
	return a.serveWrite(w, r, req)
}

func (a quotaAPI) handleDeleteQuota(w http.ResponseWriter, r *http.Request) error {
	req, err := parseCorrection(w, r, quota.Delete, &struct{}{})
	if err != nil {
		return err
	}
	return a.serveWrite(w, r, req)
}

// parseCorrection parses an administrator's write to one quota, and adds its step to the audit record.
func parseCorrection(
	w http.ResponseWriter, r *http.Request, action quota.Action, body any,
) (req quota.Request, err error) {
	id, err := decodeQuotaWrite(w, r, body)
	if err != nil {
		return req, err
	}
	// The token may have changed while the body arrived, and the backend checks only that it may write.
	if err := authorize(r.Context(), auth.TenantAdmin, r.PathValue("tenant")); err != nil {
		return req, err
	}
	q, err := parseQuota(r.PathValue("name"), r.URL.Query().Get(stepParam.name))
	if err != nil {
		return req, err
	}
	currentAccess(r.Context()).target += "?step=" + q.Step.String()
	return quota.Request{Action: action, ID: id, Quotas: []quota.Quota{q}}, nil
}

// serveWrite executes one valid request, and writes the response.
func (a quotaAPI) serveWrite(w http.ResponseWriter, r *http.Request, req quota.Request) error {
	results, err := a.execute(r, req)
	if err != nil {
		return err
	}
	result := &results[0]
	if result.Err != nil {
		return a.resultProblem(r, result)
	}
	a.setIdempotencyHeaders(w, req.ID, result.Replayed)
	switch req.Action {
	case quota.Consume:
		return writeJSON(w, r, consumption(result))
	case quota.SetUsage:
		return writeJSON(w, r, &result.Quotas[0].QuotaStatus)
	case quota.Delete:
		return writeJSON(w, r, quotaDeletedJSON{result.Deleted})
	default:
		return writeJSON(w, r, result.Reservation)
	}
}

// resultProblem returns the response for a write that has failed.
func (a quotaAPI) resultProblem(r *http.Request, result *quota.Result) *problem {
	p := quotaProblem(result.Err, result.Reservation)
	if rejection, ok := errors.AsType[*usage.Rejection](result.Err); ok {
		p.Reason = rejection.Status.String()
		if rejection.Status == usage.Duplicate {
			p.Detail += ": it was counted earlier, perhaps by an attempt of this request"
		} else {
			p.Detail += ": " + a.rejected.reject(r.PathValue("tenant"), rejection.Series, rejection.Status).Detail
		}
	}
	return p
}

func consumption(result *quota.Result) *quipu.Consumption {
	return &quipu.Consumption{Quotas: result.Quotas, Replayed: result.Replayed}
}

// execute admits valid requests and their events as one write each, and commits them.
func (a quotaAPI) execute(r *http.Request, requests ...quota.Request) ([]quota.Result, error) {
	op, err := opFromPath(r, store.OpAdd)
	if err != nil {
		return nil, err
	}
	events := 0
	for i := range requests {
		events += len(requests[i].Events)
	}
	if err := httpconn.AccountOf(r).Reserve(eventOpBytes(events)); err != nil {
		return nil, err
	}
	if err := a.admit(r, slices.Repeat([]store.Op{op}, len(requests)+events)...); err != nil {
		return nil, err
	}
	return a.quotas.Do(a.commitContext(r), op.Tenant, requests...), nil
}

// handleQuotaBatch requires an ID in each request, so that a load balancer may retry any batch. It
// ignores the ID in the header.
func (a quotaAPI) handleQuotaBatch(w http.ResponseWriter, r *http.Request) error {
	var body quotaBatchJSON
	_, err := decodeQuotaWrite(w, r, &body)
	if err != nil {
		return err
	}
	if len(body.Requests) == 0 {
		return quipu.Invalid("requests", "has 0 entries: must have 1 to %d", limit.QuotaBatchRequests)
	}
	requests := make([]quota.Request, len(body.Requests))
	unlistedQuotas := 0 // the memory for the body does not cover them
	for i := range requests {
		if requests[i], err = body.Requests[i].parse(); err != nil {
			return elementError(err, "requests/", "request", i)
		}
		if requests[i].Action == quota.Settle {
			unlistedQuotas += limit.QuotasPerRequest
		}
	}
	if err := httpconn.AccountOf(r).Reserve(unlistedQuotas * quotaReadBytes); err != nil {
		return err
	}
	results, err := a.execute(r, requests...)
	if err != nil {
		return err
	}
	response := make([]quotaResultJSON, len(results))
	for i := range results {
		switch result := &results[i]; {
		case result.Err != nil:
			response[i].Error = a.resultProblem(r, result)
		case result.Reservation != nil:
			response[i].Reservation = result.Reservation
		default:
			response[i].Consumption = consumption(result)
		}
	}
	if err := commonFailure(response); err != nil {
		return err
	}
	return writeEncoded(w, r, quotaResultsJSON{response}, encodeQuotaResults)
}

// commonFailure returns an error if all requests of a batch failed for the same reason that is not
// their own: a temporary failure, or the token. Load balancers can then see it.
func commonFailure(results []quotaResultJSON) error {
	first := results[0].Error
	for _, result := range results {
		if result.Error == nil || result.Error.Type != first.Type {
			return nil
		}
	}
	if first.Retryable || first.Status == http.StatusUnauthorized || first.Status == http.StatusForbidden {
		return first
	}
	return nil
}
