package httpapi

import (
	"context"
	"encoding/base64"
	"maps"
	"net/http"
	"net/url"
	"reflect"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpconn"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/metering/otlp"
	"github.com/quipudb/quipu/internal/metering/traffic"
	"github.com/quipudb/quipu/internal/metering/usage"
	"github.com/quipudb/quipu/internal/store"
)

// serviceAPI lists the services that send request metrics, and reports their traffic.
type serviceAPI struct {
	*executor
	newReporter func(r *http.Request, tenant string) *usage.Reporter
}

func (a serviceAPI) routes() []route {
	return []route{{
		method: "GET", path: tenantPath + "/services", id: "listServices", tag: "metrics", rule: auth.TenantRead,
		summary: "List the services that have sent request metrics. With step or at, get their requests, errors and latency.",
		handler: a.handleServices, query: servicesQuery, response: servicesJSON{}, describe: describeServices,
		errorStatuses: []int{http.StatusConflict},
	}}
}

var servicesQuery = []queryParameter{
	limitParam, cursorParam,
	{
		name: "step", schema: stringOf("minute", "hour", "day"),
		description: "Return the figures of a range, which consists of these periods. Minutes are kept for two hours.",
	},
	{
		name: "from", schema: timeBound,
		description: "With step: a date or an RFC 3339 time in the first period. The default is the oldest that is kept.",
	},
	{
		name: "to", schema: timeBound,
		description: "With step: the exclusive end, rounded up to a whole period. The default includes every point.",
	},
	{
		name: "at", schema: &huma.Schema{Type: huma.TypeString, MinLength: new(1)},
		description: "In place of step: now, or an RFC 3339 time. Return the figures of that minute and the five before " +
			"it, and say what is failing.",
	},
	{
		name: "job", schema: stringOf(), mayBeEmpty: true,
		description: "Return only the service with this name. It is empty for the senders without one.",
	},
	{name: "protocol", schema: stringOf("http", "grpc"), description: "Return only the services with this protocol."},
	{
		name: "by", schema: stringOf("route", "node", "route,node", "node,route"),
		description: "With job: also return the service's routes, its nodes, or both.",
	},
	{
		name: "route", schema: &huma.Schema{Type: huma.TypeString, MinLength: new(1)},
		description: "With by=route: also return the periods of this route.",
	},
}

// describeServices adds the fields of a report to the schema of the list. Code generators handle optional fields better
// than a choice of two schemas.
func describeServices(registry huma.Registry, _ *huma.Operation) {
	list, service := definition(registry, servicesJSON{}), definition(registry, serviceJSON{})
	report := huma.SchemaFromType(registry, reflect.TypeFor[traffic.Report]())
	maps.Copy(service.Properties, definition(registry, traffic.Service{}).Properties)
	delete(registry.Map(), schemaName(reflect.TypeFor[traffic.Service](), ""))
	delete(report.Properties, "services")
	maps.Copy(list.Properties, report.Properties)
}

type servicesJSON struct {
	Services []serviceJSON `json:"services"`
	Cursor   string        `json:"cursor"`
}

type serviceJSON struct {
	Job         string    `json:"job" doc:"The name of the service, or empty for the senders without one."`
	LastPoint   time.Time `json:"lastPoint" doc:"The minute of its latest point, of any metric."`
	LastCatchUp time.Time `json:"lastCatchUp,omitzero" doc:"The minute of its latest catch-up, if within two hours."`
}

func (a serviceAPI) handleServices(w http.ResponseWriter, r *http.Request) error {
	return a.serveTenant(r, store.OpStat, func(ctx context.Context, tenant string) error {
		if params := r.URL.Query(); traffic.IsQuery(params) {
			report, err := a.report(ctx, r, tenant, params)
			if err != nil {
				return err
			}
			return writeJSON(w, r, report)
		}
		req, err := parseListRequest(r, store.ListNames, store.TypeNone)
		if err != nil {
			return err
		}
		services, next, err := otlp.ListServices(ctx, a.backend, tenant, req.After, req.Limit)
		if err != nil {
			return err
		}
		response := servicesJSON{Cursor: base64.RawURLEncoding.EncodeToString([]byte(next))}
		for _, s := range services {
			response.Services = append(response.Services, serviceJSON(s))
		}
		return writeJSON(w, r, response)
	})
}

func (a serviceAPI) report(
	ctx context.Context, r *http.Request, tenant string, params url.Values,
) (report *traffic.Report, err error) {
	for _, name := range []string{limitParam.name, cursorParam.name} {
		if params.Has(name) {
			return nil, quipu.Invalid(name, "cannot be combined with figures, which have no pages")
		}
	}
	query, err := traffic.ParseQuery(params)
	if err != nil {
		return nil, err
	}
	err = httpconn.AccountOf(r).RunRead(func() (err error) {
		report, err = traffic.Read(ctx, a.newReporter(r, tenant), query)
		return err
	})
	return report, err
}
