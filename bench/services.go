package main

import (
	"context"
	"flag"
	"maps"
	"net/http"
	"os"
	"sync"
	"time"

	"go.opentelemetry.io/collector/pdata/pmetric"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
)

var keepFlag = flag.String("keep", "", "new `directory` for a copy of the data of the scenario services; serve it with --node n1")

// services times the requests with which the dashboard loads its Services page, for 20 services with 100 histograms
// each. They must match those in internal/api/dashboard/static/traffic.js.
func services(b *h.Build) {
	seeded := sync.OnceValue(func() *seededTenant { return seedTenant(b) })
	for _, step := range []string{"hour", "day"} {
		for _, view := range []string{"list", "service"} {
			b.Case("step="+step+"/view="+view, func() h.Metrics {
				t := seeded()
				metrics := t.cluster.Measure(timed(1, func() { t.loadPage(step, view == "service") }))
				return h.Metrics{"load-ms": 1000 / metrics["ops/s"], "cpu-ms": metrics["cpu-us/op"] / 1000}
			})
		}
	}
}

// seededTenant has the history of several services.
type seededTenant struct {
	cluster *h.Cluster
	client  *client.Client
	hour    time.Time                      // the last hour that has history
	exports map[time.Time]map[string]int64 // the number of requests, by the time of their export and by service
}

const day = 24 * time.Hour

// seedTenant gives every series history in each of the last 30 days and 24 hours. The page reads no other hours.
func seedTenant(b *h.Build) *seededTenant {
	c := b.Start(h.Options{Flags: []string{longDeadline, "--otlp-retention=800h"}}) // accepts old points
	t := &seededTenant{
		cluster: c, client: tenantClient(c.Target, "default"),
		hour: time.Now().UTC().Truncate(time.Hour), exports: make(map[time.Time]map[string]int64),
	}
	in := newInput(fleet{temporality: pmetric.AggregationTemporalityCumulative, senders: 20, series: h.Size(100), histogram: true})
	in.start = t.hour.Add(-30 * day)
	for age := 29 * day; age >= 0; age -= time.Hour {
		if age > day && age%day != 0 {
			continue
		}
		at, before := t.hour.Add(-age), in.requestsByService()
		in.exportsAt(c.Target, exportHTTP, at)()
		t.exports[at] = in.requestsByService()
		for service, n := range before {
			t.exports[at][service] -= n
		}
	}

	node := c.Nodes[0]
	node.Kill() // old rollups would not be cached
	if *keepFlag != "" && !b.IsBaseline() {
		h.Check(os.CopyFS(*keepFlag, os.DirFS(node.DataDir)))
	}
	node.Restart()
	return t
}

func (in *input) requestsByService() map[string]int64 {
	requests := make(map[string]int64)
	for sender, totals := range in.totals {
		for _, n := range totals {
			requests[serviceName(sender)] += n
		}
	}
	return requests
}

// loadPage reads the last 24 hours or 30 days, one request at a time.
func (t *seededTenant) loadPage(step string, oneService bool) {
	h.Must(t.cluster.Do(http.MethodGet, "/v1/tenants/default/usage/names?prefix=http_server_", nil))
	h.Must(t.client.TimeZone(context.Background()))

	today := t.hour.Truncate(day)
	from := today.Add(-29 * day)
	if step == "hour" {
		from = t.hour.Add(-23 * time.Hour)
	}
	byOutcome := []string{"job", "http_response_status_code", "http_status_code", "error_type", "otel_metric_overflow"}
	t.report("_count", today.Add(-day), "day", "", byOutcome) // for the current rates
	t.report("_count", from, step, "", byOutcome)
	t.report("_sum", from, step, "", []string{"job"})
	if oneService {
		byRoute := []string{"http_route", "http_response_status_code", "http_status_code", "error_type", "host_name"}
		t.report("_count", from, "total", serviceName(0), byRoute)
		t.report("_sum", from, "total", serviceName(0), byRoute)
	}
}

// report reads the history of one service, or of all if service is empty. It verifies each service's total.
func (t *seededTenant) report(suffix string, from time.Time, step, service string, by []string) {
	query := client.UsageQuery{
		Name: "http_server_request_duration_seconds" + suffix, Kind: "counter", From: from.Format(time.RFC3339), Step: step, By: by,
	}
	want := t.totalsSince(from, suffix)
	if service != "" {
		query.Labels = map[string][]string{"job": {service}}
		want = map[string]quipu.Decimal{"": want[service]} // the rows have no label job
	}
	got := make(map[string]quipu.Decimal)
	for _, row := range h.Must(t.client.Usage(context.Background(), query)).Rows {
		job := row.Labels["job"]
		got[job], _ = got[job].Add(row.Value)
	}
	if !maps.Equal(got, want) {
		h.Fatalf("%s since %s is %v, want %v", query.Name, query.From, got, want)
	}
}

// totalsSince returns the count or the sum that each service has exported.
func (t *seededTenant) totalsSince(from time.Time, suffix string) map[string]quipu.Decimal {
	perRequest := 1.0
	if suffix == "_sum" {
		perRequest = meanSeconds
	}
	totals := make(map[string]quipu.Decimal)
	for at, requests := range t.exports {
		if at.Before(from) {
			continue
		}
		for service, n := range requests {
			totals[service], _ = totals[service].Add(h.Must(quipu.RoundFloat(float64(n) * perRequest)))
		}
	}
	return totals
}
