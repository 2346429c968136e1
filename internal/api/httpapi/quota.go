package httpapi

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/metering/quota"
	"github.com/quipudb/quipu/internal/wire"
)

// quotaAPI serves quotas.
type quotaAPI struct {
	*executor
	quotas quota.Service
}

func (a quotaAPI) routes() []route {
	const path = tenantPath + "/quotas/{name}"
	return []route{
		{
			method: "POST", path: path + "/consume", id: "consumeQuota", tag: "quotas", rule: auth.TenantWrite,
			summary: "Consume an amount in the current period. If it exceeds the remainder, fail with 429 and consume nothing.",
			handler: a.handleConsume, request: consumeJSON{}, response: client.QuotaStatus{},
			writes: true, noPreconditions: true,
		},
		{
			method: "POST", path: path + "/refund", id: "refundQuota", tag: "quotas", rule: auth.TenantWrite,
			summary: "Return an amount to the period in which it was consumed. The used amount stops at 0.",
			handler: a.handleRefund, request: refundJSON{}, response: client.QuotaStatus{},
			writes: true, noPreconditions: true,
		},
		{
			method: "GET", path: path, id: "checkQuota", tag: "quotas", rule: auth.TenantRead,
			summary: "Get the used and remaining amounts of the current period.",
			handler: a.handleCheckQuota, response: client.QuotaStatus{},
			query: []queryParameter{
				{name: "step", schema: stringOf("minute", "hour", "day", "month"), required: true, description: "Length of a period."},
				{name: "limit", schema: numberFrom("minimum", -roundsToZero), required: true, description: "Maximum amount per period."},
				{name: "amount", schema: numberFrom("minimum", -roundsToZero), description: "Fail with 429 if a consume of this amount would."},
			},
		},
	}
}

// QuotaLimitJSON holds the fields that every write to a quota has.
type QuotaLimitJSON struct {
	Step  string       `json:"step" enum:"minute,hour,day,month" doc:"Length of a period, in the tenant's time zone."`
	Limit *wire.Number `json:"limit" doc:"Maximum amount per period. It is not stored."`
}

type consumeJSON struct {
	QuotaLimitJSON
	Amount wire.Number `json:"amount,omitempty" doc:"Amount to consume (default 1)."`
}

type refundJSON struct {
	QuotaLimitJSON
	Amount wire.Number `json:"amount,omitempty" doc:"Amount to refund (default 1)."`
	Period string      `json:"period" format:"date-time" doc:"Start of the period, from the response to the consume."`
}

// quota returns the quota in the request's path. The service validates it.
func (j *QuotaLimitJSON) quota(r *http.Request) (quota.Quota, error) {
	step, ok := metering.ParseStep(j.Step)
	switch {
	case !ok:
		return quota.Quota{}, quipu.Invalid("step", "must be minute, hour, day or month, not %.64q", j.Step)
	case j.Limit == nil:
		return quota.Quota{}, quipu.Invalid("limit", "is missing")
	}
	return quota.Quota{Tenant: r.PathValue("tenant"), Name: r.PathValue("name"), Step: step, Limit: quipu.Decimal(*j.Limit)}, nil
}

func (a quotaAPI) handleConsume(w http.ResponseWriter, r *http.Request) error {
	body := consumeJSON{Amount: wire.Number{Whole: 1}}
	id, err := decodeQuotaWrite(w, r, &body)
	if err != nil {
		return err
	}
	return a.serveQuota(w, r, quipu.KindAdd, &body.QuotaLimitJSON, id, func(ctx context.Context, q quota.Quota) (quota.Status, error) {
		return a.quotas.Consume(ctx, q, quipu.Decimal(body.Amount), id)
	})
}

func (a quotaAPI) handleRefund(w http.ResponseWriter, r *http.Request) error {
	body := refundJSON{Amount: wire.Number{Whole: 1}}
	id, err := decodeQuotaWrite(w, r, &body)
	start, timeErr := time.Parse(time.RFC3339, body.Period)
	if err == nil && timeErr != nil {
		err = quipu.Invalid("period", "must be the RFC 3339 time from the response to the consume, not %.64q", body.Period)
	}
	if err != nil {
		return err
	}
	return a.serveQuota(w, r, quipu.KindAdd, &body.QuotaLimitJSON, id, func(ctx context.Context, q quota.Quota) (quota.Status, error) {
		return a.quotas.Refund(ctx, q, start, quipu.Decimal(body.Amount), id)
	})
}

func decodeQuotaWrite(w http.ResponseWriter, r *http.Request, body any) (quipu.RequestID, error) {
	id, err := parseBatchHeaders(r)
	if err == nil {
		err = decode(w, r, body)
	}
	return id, err
}

func (a quotaAPI) handleCheckQuota(w http.ResponseWriter, r *http.Request) error {
	limit, limitErr := numberParameter(r, "limit")
	amount, amountErr := numberParameter(r, "amount")
	if err := cmp.Or(limitErr, amountErr); err != nil {
		return err
	}
	fields := QuotaLimitJSON{r.URL.Query().Get("step"), limit}
	return a.serveQuota(w, r, quipu.KindGet, &fields, quipu.RequestID{}, func(ctx context.Context, q quota.Quota) (quota.Status, error) {
		return a.quotas.Check(ctx, q, quipu.Decimal(*cmp.Or(amount, &wire.Number{})))
	})
}

// numberParameter parses a query parameter. It returns nil if the parameter is absent.
func numberParameter(r *http.Request, name string) (*wire.Number, error) {
	query := r.URL.Query()
	if !query.Has(name) {
		return nil, nil
	}
	d, err := quipu.ParseDecimal(query.Get(name))
	if err != nil {
		return nil, quipu.Invalid(name, "must be a decimal number of at most 128 characters, below 2^63, not %.64q", query.Get(name))
	}
	return (*wire.Number)(&d), nil
}

// serveQuota executes a request that counts as one operation of the given kind, and writes the response.
func (a quotaAPI) serveQuota(
	w http.ResponseWriter, r *http.Request, kind quipu.Kind, fields *QuotaLimitJSON, id quipu.RequestID,
	execute func(context.Context, quota.Quota) (quota.Status, error),
) error {
	return a.serveTenant(r, kind, func(ctx context.Context, _ string) error {
		q, err := fields.quota(r)
		if err != nil {
			return err
		}
		status, err := execute(ctx, q)
		switch {
		case err == nil:
			a.setIdempotencyHeaders(w, id, status.Replayed)
			return writeJSON(w, r, &status)
		case errors.Is(err, quipu.ErrQuotaExceeded):
			p := newProblem(err)
			p.Quota, p.retryAfter = &status, time.Duration(status.ResetInMs)*time.Millisecond
			return p
		default:
			return err
		}
	})
}
