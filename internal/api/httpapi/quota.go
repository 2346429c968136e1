package httpapi

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"net/http"
	"strconv"
	"time"

	"github.com/go-json-experiment/json/jsontext"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/metering/quota"
	"github.com/quipudb/quipu/internal/metering/scrape"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/wire"
)

// Estimates of memory use, in bytes.
const (
	quotaReadBytes    = 4 << 10 // the reads and the JSON of one quota in a page
	scrapedQuotaBytes = 1 << 10 // the status and the lines of one quota in a scrape, without its name
	scrapedNameFactor = 16      // per byte of that name, which each line escapes, in a buffer that grows
)

// quotaAPI serves quotas and reservations.
type quotaAPI struct {
	*executor
	quotas quota.Service
}

func (a quotaAPI) routes() []route {
	const reservationPath = tenantPath + "/reservations/{id}"
	listQuery := []queryParameter{prefixParam, limitParam, cursorParam}
	return []route{
		{
			method: "POST", path: tenantPath + "/consume", id: "consume", tag: "quotas", rule: auth.TenantWrite,
			summary: "Use an amount of each quota. If it exceeds the remainder of any, fail with 429 and change nothing.",
			handler: a.handleConsume, request: consumeJSON{}, response: client.Consumption{},
			writes: true, noPreconditions: true,
		},
		{
			method: "PUT", path: reservationPath, id: "reserve", tag: "quotas", rule: auth.TenantWrite,
			summary: "Hold an amount of each quota, or fail like a consume. A retry succeeds only while the reservation is open.",
			handler: a.handleReserve, request: reserveJSON{}, response: client.Reservation{},
			errorStatuses: []int{http.StatusConflict, http.StatusUnprocessableEntity},
		},
		{
			method: "POST", path: reservationPath + "/settle", id: "settle", tag: "quotas", rule: auth.TenantWrite,
			summary: "End a reservation, and count the real amount in its periods. The amount 0 cancels it. A retry changes nothing.",
			handler: a.handleSettle, request: settleJSON{}, response: client.Reservation{},
			errorStatuses: []int{http.StatusNotFound, http.StatusConflict},
		},
		{
			method: "GET", path: reservationPath, id: "getReservation", tag: "quotas", rule: auth.TenantRead,
			summary: "Get a reservation and its quotas.",
			handler: a.handleGetReservation, response: client.Reservation{}, errorStatuses: []int{http.StatusNotFound},
		},
		{
			method: "GET", path: tenantPath + "/reservations", id: "listReservations", tag: "quotas", rule: auth.TenantRead,
			summary: "List the open reservations.",
			handler: a.handleListReservations, response: reservationsJSON{}, query: listQuery,
		},
		{
			method: "GET", path: tenantPath + "/quotas/{name}", id: "checkQuota", tag: "quotas", rule: auth.TenantRead,
			summary: "Get the used, reserved and remaining amounts of the current period.",
			handler: a.handleCheckQuota, response: client.QuotaStatus{},
			query: []queryParameter{
				{
					name: "step", schema: stringOf("minute", "hour", "day", "week", "month", "year"), required: true,
					description: "Length of a period.",
				},
				{name: "limit", schema: numberFrom("minimum", -roundsToZero), required: true, description: "Maximum amount per period."},
				{name: "startDate", schema: matching(`^\d{4}-\d\d-\d\d$`), description: "A date on which a week, month or year starts."},
				{name: "amount", schema: numberFrom("minimum", -roundsToZero), description: "Fail with 429 if a consume of this amount would."},
			},
		},
		{
			method: "GET", path: tenantPath + "/quotas", id: "listQuotas", tag: "quotas", rule: auth.TenantRead,
			summary: "List the quotas that admitted a request in their current or previous period.",
			handler: a.handleListQuotas, response: quotasJSON{}, query: listQuery,
		},
		{
			method: "GET", path: tenantPath + "/metrics/quotas", id: "scrapeQuotas", tag: "quotas", rule: auth.TenantRead,
			summary: "Get the amounts and limits of the listed quotas in the Prometheus text format.",
			handler: a.handleScrapeQuotas, query: []queryParameter{prefixParam}, mediaType: "text/plain",
		},
	}
}

type quotaJSON struct {
	Name      string        `json:"name"`
	Step      string        `json:"step" enum:"minute,hour,day,week,month,year" doc:"Length of a period, in the tenant's time zone."`
	Limit     *wire.Number  `json:"limit" doc:"Maximum amount per period."`
	StartDate wire.NonEmpty `json:"startDate,omitempty" format:"date" doc:"A date on which a week, month or year starts."`
}

func (j *quotaJSON) parse() (q quota.Quota, err error) {
	step, ok := metering.ParseStep(j.Step)
	switch {
	case !ok:
		return q, quipu.Invalid("step", "must be minute, hour, day, week, month or year, not %.64q", j.Step)
	case j.Limit == nil:
		return q, quipu.Invalid("limit", "is missing")
	}
	q = quota.Quota{Name: j.Name, Step: step, Limit: quipu.Decimal(*j.Limit)}
	if j.StartDate != "" {
		if q.StartDate, err = time.Parse(time.DateOnly, string(j.StartDate)); err != nil || q.StartDate.IsZero() {
			return q, quipu.Invalid("startDate", "must be a date such as 2026-01-31, not %.64q", j.StartDate)
		}
	}
	return q, q.Validate()
}

// quotaList is the list of quotas in a request. Decoding it stops at the maximum length.
type quotaList []quotaJSON

// UnmarshalJSONFrom implements json.UnmarshalerFrom.
func (l *quotaList) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	return decodeList(d, (*[]quotaJSON)(l), "quotas", limit.QuotasPerRequest)
}

func (l quotaList) parse() (quotas []quota.Quota, err error) {
	quotas = make([]quota.Quota, len(l))
	for i := range l {
		if quotas[i], err = l[i].parse(); err != nil {
			return nil, elementError(err, "quotas/", "quota", i)
		}
	}
	return quotas, nil
}

// Bodies of requests and responses.
type (
	consumeJSON struct {
		Quotas quotaList   `json:"quotas"`
		Amount wire.Number `json:"amount,omitempty" doc:"Amount to use (default 1)."`
	}
	reserveJSON struct {
		Quotas    quotaList   `json:"quotas"`
		Amount    wire.Number `json:"amount,omitempty" doc:"Amount to hold (default 1)."`
		TimeoutMs int64       `json:"timeoutMs,omitempty" minimum:"1" doc:"Milliseconds until the amount is freed (default 600000)."`
	}
	settleJSON struct {
		Amount *wire.Number `json:"amount" doc:"The real amount, or 0 to cancel."`
	}
	quotasJSON struct {
		Quotas []client.QuotaStatus `json:"quotas"`
		wire.Page
	}
	reservationsJSON struct {
		Reservations []client.OpenReservation `json:"reservations"`
		wire.Page
	}
)

// decodeQuotaWrite decodes the body of a write, and returns its request ID.
func decodeQuotaWrite(w http.ResponseWriter, r *http.Request, body any) (quipu.RequestID, error) {
	id, err := parseBatchHeaders(r)
	if err == nil {
		err = decode(w, r, body)
	}
	return id, err
}

func (a quotaAPI) handleConsume(w http.ResponseWriter, r *http.Request) error {
	body := consumeJSON{Amount: wire.Number{Whole: 1}}
	id, err := decodeQuotaWrite(w, r, &body)
	if err != nil {
		return err
	}
	quotas, err := body.Quotas.parse()
	if err != nil {
		return err
	}
	return a.serveQuota(w, r, quipu.KindAdd, func(ctx context.Context, tenant string) (any, error) {
		result, err := a.quotas.Consume(ctx, tenant, quotas, quipu.Decimal(body.Amount), id)
		if err == nil {
			a.setIdempotencyHeaders(w, id, result.Replayed)
		}
		return &result, err
	})
}

// handleReserve and handleSettle ignore a request ID, because the ID of the reservation identifies a retry.
func (a quotaAPI) handleReserve(w http.ResponseWriter, r *http.Request) error {
	body := reserveJSON{Amount: wire.Number{Whole: 1}, TimeoutMs: limit.ReservationTimeout.Milliseconds()}
	if _, err := decodeQuotaWrite(w, r, &body); err != nil {
		return err
	}
	quotas, err := body.Quotas.parse()
	if err != nil {
		return err
	}
	return a.serveQuota(w, r, quipu.KindAdd, func(ctx context.Context, tenant string) (any, error) {
		return withReservation(a.quotas.Reserve(ctx, tenant, r.PathValue("id"), quotas, quipu.Decimal(body.Amount), body.TimeoutMs))
	})
}

func (a quotaAPI) handleSettle(w http.ResponseWriter, r *http.Request) error {
	var body settleJSON
	if _, err := decodeQuotaWrite(w, r, &body); err != nil {
		return err
	}
	if body.Amount == nil {
		return quipu.Invalid("amount", "is missing; to cancel the reservation, set it to 0")
	}
	return a.serveQuota(w, r, quipu.KindAdd, func(ctx context.Context, tenant string) (any, error) {
		return withReservation(a.quotas.Settle(ctx, tenant, r.PathValue("id"), quipu.Decimal(*body.Amount)))
	})
}

// withReservation adds the reservation to an error that its state has caused.
func withReservation(reservation client.Reservation, err error) (any, error) {
	if errors.Is(err, quipu.ErrReservationClosed) {
		p := newProblem(err)
		p.Reservation = &reservation
		return nil, p
	}
	return &reservation, err
}

func (a quotaAPI) handleGetReservation(w http.ResponseWriter, r *http.Request) error {
	return a.serveQuota(w, r, quipu.KindGet, func(ctx context.Context, tenant string) (any, error) {
		return a.quotas.Reservation(ctx, tenant, r.PathValue("id"))
	})
}

func (a quotaAPI) handleCheckQuota(w http.ResponseWriter, r *http.Request) error {
	limit, err := numberParameter(r, "limit")
	if err != nil {
		return err
	}
	amount, err := numberParameter(r, "amount")
	if err != nil {
		return err
	}
	query := r.URL.Query()
	fields := quotaJSON{r.PathValue("name"), query.Get("step"), limit, wire.NonEmpty(query.Get("startDate"))}
	q, err := fields.parse()
	if err != nil {
		return err
	}
	if query.Has("startDate") && fields.StartDate == "" {
		return quipu.Invalid("startDate", "must not be empty; omit it or provide a value")
	}
	return a.serveQuota(w, r, quipu.KindGet, func(ctx context.Context, tenant string) (any, error) {
		return a.quotas.Check(ctx, tenant, q, quipu.Decimal(*cmp.Or(amount, &wire.Number{})))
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

func (a quotaAPI) handleListQuotas(w http.ResponseWriter, r *http.Request) error {
	req, err := parseListRequest(r, store.ListHiddenNames, quipu.KindNone)
	if err == nil {
		err = connOf(r).reserve(req.Limit * quotaReadBytes)
	}
	if err != nil {
		return err
	}
	return a.serveQuota(w, r, quipu.KindStat, func(ctx context.Context, _ string) (any, error) {
		quotas, next, err := a.quotas.List(ctx, req)
		return quotasJSON{quotas, pageBefore(next)}, err
	})
}

func (a quotaAPI) handleListReservations(w http.ResponseWriter, r *http.Request) error {
	req, err := parseListRequest(r, store.ListHiddenNames, quipu.KindNone)
	if err != nil {
		return err
	}
	return a.serveQuota(w, r, quipu.KindStat, func(ctx context.Context, _ string) (any, error) {
		open, next, err := a.quotas.ListReservations(ctx, req)
		return reservationsJSON{open, pageBefore(next)}, err
	})
}

func pageBefore(next string) wire.Page {
	return wire.Page{Cursor: base64.RawURLEncoding.EncodeToString([]byte(next))}
}

// serveQuota executes a request that counts as one operation of the given kind, and writes the response.
func (a quotaAPI) serveQuota(
	w http.ResponseWriter, r *http.Request, kind quipu.Kind, execute func(ctx context.Context, tenant string) (response any, err error),
) error {
	return a.serveTenant(r, kind, func(ctx context.Context, tenant string) error {
		response, err := execute(ctx, tenant)
		if denial, ok := errors.AsType[*quota.Denial](err); ok {
			p := newProblem(denial)
			p.Quota, p.retryAfter = &denial.Status, denial.RetryAfter()
			return p
		}
		if err != nil {
			return err
		}
		return writeJSON(w, r, response)
	})
}

// handleScrapeQuotas reads all quotas before it responds, so that a failure never produces a partial response.
func (a quotaAPI) handleScrapeQuotas(w http.ResponseWriter, r *http.Request) error {
	ctx, cancel := context.WithTimeout(r.Context(), max(limit.ScrapeDeadline, a.deadline))
	defer cancel()
	req := store.ListRequest{Tenant: r.PathValue("tenant"), Prefix: r.URL.Query().Get(prefixParam.name), Limit: limit.ListPage}
	var all []client.QuotaStatus
	readPage := func(ctx context.Context, _ string) error {
		quotas, next, err := a.quotas.List(ctx, req)
		if err != nil {
			return err
		}
		bytes := 0
		for i := range quotas {
			bytes += scrapedQuotaBytes + scrapedNameFactor*len(quotas[i].Name)
		}
		all, req.After = append(all, quotas...), next
		return connOf(r).reserve(bytes)
	}
	if err := connOf(r).reserve(req.Limit * quotaReadBytes); err != nil {
		return err
	}
	for more := true; more; more = req.After != "" {
		if err := a.serveTenant(r.WithContext(ctx), quipu.KindStat, readPage); err != nil {
			return err
		}
	}
	text := quota.AppendMetrics(nil, all)
	w.Header().Set("Content-Length", strconv.Itoa(len(text)))
	w.Header().Set("Content-Type", scrape.ContentType)
	w.Header().Set("Cache-Control", "no-store")
	w.Write(text)
	return nil
}
