package httpapi

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strconv"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/metering/quota"
)

const quotaTag = "quotas"

func (s *Server) quotaRoutes() []route {
	const path = tenantPath + "/quotas/{name}"
	return []route{
		{
			method: "POST", path: path + "/consume", id: "consumeQuota", tag: quotaTag, rule: auth.TenantWrite,
			summary: "Consume an amount in the current period. If it exceeds the remainder, fail with 429 and consume nothing.",
			handler: s.handleConsume, request: consumeJSON{}, response: quotaJSON{},
			writes: true, noPreconditions: true, errorStatuses: unconditionalWriteErrors,
		},
		{
			method: "POST", path: path + "/refund", id: "refundQuota", tag: quotaTag, rule: auth.TenantWrite,
			summary: "Return an amount to the period in which it was consumed. The used amount stops at 0.",
			handler: s.handleRefund, request: refundJSON{}, response: quotaJSON{},
			writes: true, noPreconditions: true, errorStatuses: unconditionalWriteErrors,
		},
		{
			method: "GET", path: path, id: "checkQuota", tag: quotaTag, rule: auth.TenantRead,
			summary: "Get the used and remaining amounts of the current period.",
			handler: s.handleCheckQuota, response: quotaJSON{},
			query: []queryParameter{
				{name: "step", schemaType: "string", description: "Length of a period."},
				{name: "limit", schemaType: "number", description: "Maximum amount per period."},
				{name: "amount", schemaType: "number", description: "Fail with 429 if a consume of this amount would."},
			},
		},
	}
}

// constrainQuotaParameter is constrainParameter for the query of checkQuota.
func constrainQuotaParameter(p *huma.Param) {
	p.Required = p.Name != "amount"
	if p.Name == "step" {
		p.Schema.Enum = []any{"minute", "hour", "day", "month"}
	} else {
		p.Schema = numberFrom("minimum", -roundsToZero)
	}
}

// roundsToZero is the largest number that is rounded to 0. Amounts and limits are validated after rounding.
const roundsToZero = 0.5 / quipu.FractionScale

// numberFrom returns the schema of a number with the given minimum or exclusiveMinimum.
func numberFrom(keyword string, bound float64) *huma.Schema {
	s := number{}.Schema(nil)
	delete(s.Extensions, "minimum")
	s.Extensions[keyword] = bound
	return s
}

// QuotaLimitJSON holds the fields that every write to a quota has.
type QuotaLimitJSON struct {
	Step  string  `json:"step" enum:"minute,hour,day,month" doc:"Length of a period, in the tenant's time zone."`
	Limit *number `json:"limit" nullable:"false" doc:"Maximum amount per period. It is not stored."`
}

// TransformSchema implements huma.SchemaTransformer for the types that embed QuotaLimitJSON.
func (QuotaLimitJSON) TransformSchema(_ huma.Registry, s *huma.Schema) *huma.Schema {
	s.Properties["limit"].Extensions = numberFrom("minimum", -roundsToZero).Extensions
	s.Properties["amount"].Extensions = numberFrom("exclusiveMinimum", roundsToZero).Extensions
	return s
}

type consumeJSON struct {
	QuotaLimitJSON
	Amount number `json:"amount,omitempty" doc:"Amount to consume (default 1)."`
}

type refundJSON struct {
	QuotaLimitJSON
	Amount number `json:"amount,omitempty" doc:"Amount to refund (default 1)."`
	Period string `json:"period" format:"date-time" doc:"Start of the period, from the response to the consume."`
}

// quotaJSON describes one period of a quota.
type quotaJSON struct {
	Period    time.Time `json:"period" doc:"Start of the period."`
	ResetAt   time.Time `json:"resetAt" doc:"End of the period."`
	ResetInMs int64     `json:"resetInMs" doc:"Milliseconds from the request until resetAt, or 0 if the period had ended."`
	Limit     number    `json:"limit"`
	Used      number    `json:"used" doc:"Amount used after the request. It can exceed a limit that was lowered."`
	Remaining number    `json:"remaining" doc:"Never negative."`
	Applied   number    `json:"applied" doc:"Amount that the request consumed or refunded."`
	Replayed  bool      `json:"replayed" doc:"True if the request ID had already been applied and this is the original result."`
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

func (s *Server) quotas() quota.Service {
	return quota.Service{Backend: s.cfg.Backend, Config: &s.cfg.Metering}
}

func (s *Server) handleConsume(w http.ResponseWriter, r *http.Request) {
	body := consumeJSON{Amount: number{Whole: 1}}
	id, err := s.decodeQuotaWrite(w, r, &body)
	if err != nil {
		writeError(w, r, err)
		return
	}
	s.serveQuota(w, r, quipu.KindAdd, &body.QuotaLimitJSON, id, func(ctx context.Context, q quota.Quota) (quota.Status, error) {
		return s.quotas().Consume(ctx, q, quipu.Decimal(body.Amount), id)
	})
}

func (s *Server) handleRefund(w http.ResponseWriter, r *http.Request) {
	body := refundJSON{Amount: number{Whole: 1}}
	id, err := s.decodeQuotaWrite(w, r, &body)
	start, timeErr := time.Parse(time.RFC3339, body.Period)
	if err == nil && timeErr != nil {
		err = quipu.Invalid("period", "must be the RFC 3339 time from the response to the consume, not %.64q", body.Period)
	}
	if err != nil {
		writeError(w, r, err)
		return
	}
	s.serveQuota(w, r, quipu.KindAdd, &body.QuotaLimitJSON, id, func(ctx context.Context, q quota.Quota) (quota.Status, error) {
		return s.quotas().Refund(ctx, q, start, quipu.Decimal(body.Amount), id)
	})
}

func (s *Server) decodeQuotaWrite(w http.ResponseWriter, r *http.Request, body any) (quipu.RequestID, error) {
	id, err := parseBatchHeaders(r)
	if err == nil {
		err = s.decode(w, r, body)
	}
	return id, err
}

func (s *Server) handleCheckQuota(w http.ResponseWriter, r *http.Request) {
	limit, limitErr := numberParameter(r, "limit")
	amount, amountErr := numberParameter(r, "amount")
	if err := cmp.Or(limitErr, amountErr); err != nil {
		writeError(w, r, err)
		return
	}
	fields := QuotaLimitJSON{r.URL.Query().Get("step"), limit}
	s.serveQuota(w, r, quipu.KindGet, &fields, quipu.RequestID{}, func(ctx context.Context, q quota.Quota) (quota.Status, error) {
		return s.quotas().Check(ctx, q, quipu.Decimal(*cmp.Or(amount, &number{})))
	})
}

// numberParameter parses a query parameter. It returns nil if the parameter is absent.
func numberParameter(r *http.Request, name string) (*number, error) {
	query := r.URL.Query()
	if !query.Has(name) {
		return nil, nil
	}
	d, err := quipu.ParseDecimal(query.Get(name))
	if err != nil {
		return nil, quipu.Invalid(name, "must be a decimal number of at most 128 characters, below 2^63, not %.64q", query.Get(name))
	}
	return new(number(d)), nil
}

// serveQuota executes a request that counts as one operation of the given kind, and writes the response.
func (s *Server) serveQuota(
	w http.ResponseWriter, r *http.Request, kind quipu.Kind, fields *QuotaLimitJSON, id quipu.RequestID,
	execute func(context.Context, quota.Quota) (quota.Status, error),
) {
	s.serveTenant(w, r, kind, func(ctx context.Context, _ string) error {
		q, err := fields.quota(r)
		if err != nil {
			return err
		}
		status, err := execute(ctx, q)
		response := &quotaJSON{
			Period: status.Start, ResetAt: status.End, ResetInMs: status.ResetIn.Milliseconds(), Limit: number(q.Limit),
			Used: number(status.Used), Remaining: number(status.Remaining), Applied: number(status.Amount), Replayed: status.Replayed,
		}
		switch {
		case err == nil:
			s.setIdempotencyHeaders(w, id, status.Replayed)
			writeJSON(w, r, http.StatusOK, response)
		case errors.Is(err, quipu.ErrQuotaExceeded):
			p := newProblem(err)
			p.Quota = response
			w.Header().Set("Retry-After", strconv.FormatInt(int64((status.ResetIn+time.Second-1)/time.Second), 10))
			writeProblem(w, r, p)
		default:
			return err
		}
		return nil
	})
}
