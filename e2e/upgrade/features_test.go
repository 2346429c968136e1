//go:build integration

package upgrade

import (
	"crypto/sha1"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/store"
)

// A feature is a kind of work that one build can leave half done, and that the other must continue.
//
// Do not change the requests of a released feature: add another feature to the list below. It takes part in the drill
// once the previous release has it too. To try it earlier, commit it and set QUIPU_PREVIOUS_RELEASE=HEAD. If a result
// may differ between releases, check only that it stands, as ownAmounts does.
type feature struct {
	name string
	// version, unless it is 0, is the ledger version that came with the feature. Such a feature takes part in the stages
	// even if the previous release lacks it, and must check the client's versions to know what to expect.
	version uint64
	// setUp, unless it is nil, runs before a tenant's first round.
	setUp func(v *visit)
	// write sends the writes of round n, and checks their results. Later calls with the same n are retries, which must
	// get the same results and count nothing. During a retry, n <= v.rounds.
	write func(v *visit, n int)
	// read checks the stored values after n rounds.
	read func(v *visit, n int)
}

var allFeatures = []feature{
	timeZone, counters, expiry, hashes, itemSets, atomicBatches, redisCommands, scripts,
	events, closedPeriod, erasedSubject, quotas, reservations, ownAmounts, openTelemetry, accessLog,
	settlementRules, readsAtTime, backfill, middleware, scrapedTarget,
}

// f keeps the requests below short.
var f = fmt.Sprintf

var timeZone = feature{
	name: "time zone",
	setUp: func(v *visit) {
		v.expect("PUT time-zone", f(`{"timeZone": %q}`, e2e.UsageZone), `{}`)
	},
	write: func(v *visit, _ int) {
		v.expectError("PUT time-zone", `{"timeZone": "UTC"}`, "precondition-failed")
	},
	read: func(v *visit, _ int) {
		v.get("time-zone", f(`{"timeZone": %q, "fixed": true}`, e2e.UsageZone))
	},
}

// The two kinds of request IDs are stored differently.
var counters = feature{
	name: "counters",
	write: func(v *visit, n int) {
		v.expect(f("POST counters/hits/add hit-%d", n), `{"delta": 5}`, f(`{"value": %d}`, 5*n))
		v.expectError(f("POST counters/hits/add hit-%d", n), `{"delta": 6}`, "id-reused")
		id := v.uuid(f("cost-%d", n))
		v.expect("POST counters/cost/add "+id, `{"delta": "0.25", "upper": 1000000}`, f(`{"value": %v}`, float64(n)/4))
	},
	read: func(v *visit, n int) {
		v.get("counters/hits", f(`{"value": %d}`, 5*n))
		v.get("counters/cost", f(`{"value": %v}`, float64(n)/4))
	},
}

var expiry = feature{
	name: "expiry",
	setUp: func(v *visit) {
		v.expect("PUT counters/expired expired", `{"value": 9, "ttlMs": 1}`, `{}`)
		e2e.WaitUntil(v.client.t, "a counter to expire", func() bool {
			return v.send("GET counters/expired", "").status != http.StatusOK
		})
	},
	write: func(v *visit, n int) {
		body := f(`{"value": %d, "expireAtMs": %d}`, n, v.created.Add(e2e.Day).UnixMilli())
		v.expect(f("PUT counters/lease lease-%d", n), body, f(`{"value": %d}`, n))
	},
	read: func(v *visit, n int) {
		v.expectError("GET counters/expired", "", "not-found")
		v.expect("POST /v1/batch", f(`[{"op": "get", "tenant": %q, "name": "lease"}]`, v.name),
			f(`[{"value": %d, "expireAtMs": %d}]`, n, v.created.Add(e2e.Day).UnixMilli()))
	},
}

var hashes = feature{
	name: "hashes",
	write: func(v *visit, n int) {
		v.expect(f("POST hashes/cart/fields/apples/add cart-%d", n), `{"delta": 2}`, f(`{"value": %d}`, 2*n))
	},
	read: func(v *visit, n int) {
		v.get("hashes/cart/fields", f(`{"fields": [{"name": "apples", "value": %d}]}`, 2*n))
	},
}

var itemSets = feature{
	name: "item sets",
	write: func(v *visit, n int) {
		v.expect(f("POST sets/visitors/items visit-%d", n), f(`{"items": ["v%d", "v%d"]}`, n-1, n), f(`{"count": %d}`, n+1))
	},
	read: func(v *visit, n int) {
		v.get("sets/visitors/count", f(`{"count": %d}`, n+1))
	},
}

var atomicBatches = feature{
	name: "atomic batches",
	write: func(v *visit, n int) {
		transfer := f(`[{"op": "add", "tenant": %[1]q, "name": "debit", "delta": -3, "id": "transfer-%[2]d"},
			{"op": "add", "tenant": %[1]q, "name": "credit", "delta": 3, "id": "transfer-%[2]d"}]`, v.name, n)
		v.expect("POST /v1/batch?atomic=true", transfer, f(`[{"value": %d}, {"value": %d}]`, -3*n, 3*n))
	},
	read: func(v *visit, n int) {
		v.get("counters/debit", f(`{"value": %d}`, -3*n))
		v.get("counters/credit", f(`{"value": %d}`, 3*n))
	},
}

var redisCommands = feature{
	name: "Redis commands",
	write: func(v *visit, n int) {
		v.expectReply(7*n, "QUIPU.ONCE", f("incr-%d", n), "INCRBY", v.name+":plain", 7)
	},
	read: func(v *visit, n int) {
		v.expectReply(7*n, "GET", v.name+":plain")
	},
}

var scripts = feature{
	name: "scripts",
	write: func(v *visit, n int) {
		command, script := "EVAL", e2e.AddScript
		if n <= v.rounds { // a retry gets its reply, even from a node that does not know the script
			command, script = "EVALSHA", f("%x", sha1.Sum([]byte(script)))
		}
		v.expectReply(4*n, "QUIPU.ONCE", f("script-%d", n), command, script, 1, v.name+":scripted", 4)
	},
	read: func(v *visit, n int) {
		v.expectReply(4*n, "GET", v.name+":scripted")
	},
}

// sendEvent sends an event that must be counted, by this request or an earlier one.
func (v *visit) sendEvent(event string) {
	v.client.t.Helper()
	v.expect("POST events", `{"events": [`+event+`]}`, `{"rejected": 0}`)
}

func (v *visit) expectRejection(reason, event string) {
	v.client.t.Helper()
	r := v.send("POST events", `{"events": [`+event+`]}`)
	if r.status != http.StatusUnprocessableEntity || !matchJSON(r.body, f(`{"results": [{"reason": %q}]}`, reason)) {
		v.errorf("event %s:\n got %d %s\nwant the rejection %s", event, r.status, r.body, reason)
	}
}

// expectUsage checks the only row of a report over all time. A total of 0 stands for a report without rows.
func (v *visit) expectUsage(query string, total any) {
	v.client.t.Helper()
	want := f(`{"rows": [{"value": %v}]}`, total)
	if total == 0 {
		want = `{"rows": []}`
	}
	v.get("usage?step=total&"+query, want)
}

var events = feature{
	name: "events",
	write: func(v *visit, n int) {
		const storage = `{"id": "gb-%d", "name": "gb", "subject": "ann", "value": %q, "labels": {"zone": "a"}, "time": %q}`
		v.sendEvent(f(storage, n, "0.1", v.ago(2*time.Hour)))
		v.expectRejection("conflict", f(storage, n, "0.2", v.ago(2*time.Hour)))
		const login = `{"id": "login-%d", "name": "users", "subject": "ann", "item": "u%d", "time": %q}`
		v.sendEvent(f(login, n, (n+1)/2, v.ago(2*time.Hour)))
	},
	read: func(v *visit, n int) {
		v.expectUsage("name=gb&subject=ann&label=zone=a", float64(n)/10)
		v.expectUsage("name=users", (n+1)/2)
	},
}

var closedPeriod = feature{
	name: "closed period",
	setUp: func(v *visit) {
		v.sendEvent(f(`{"id": "billed", "name": "seats", "subject": "ann", "value": 7, "time": %q}`, v.ago(5*e2e.Day)))
		v.expect("PUT usage/closed", f(`{"before": %q}`, v.created.Add(-2*e2e.Day).Format(time.DateOnly)), `{}`)
	},
	write: func(v *visit, n int) {
		event := f(`{"id": "late-%d", "name": "seats", "subject": "ann", "time": %q}`, n, v.ago(5*e2e.Day))
		v.expectRejection("closed", event)
	},
	read: func(v *visit, _ int) {
		v.expectUsage("name=seats&subject=ann", 7)
	},
}

var erasedSubject = feature{
	name: "erased subject",
	setUp: func(v *visit) {
		v.sendEvent(f(`{"id": "erased", "name": "calls", "subject": "eve", "value": 2, "time": %q}`, v.ago(time.Hour)))
		v.expect("DELETE subjects/eve", "", `{}`)
	},
	write: func(v *visit, n int) {
		event := f(`{"id": "eve-%d", "name": "calls", "subject": "eve", "time": %q}`, n, v.ago(time.Hour))
		v.expectRejection("erased", event)
	},
	read: func(v *visit, _ int) {
		v.expectUsage("name=calls&subject=eve", 0)
		v.expectUsage("name=calls", 2)
	},
}

// The history has a tenant of its own, because closedPeriod would reject it.
var backfill = feature{
	name: "backfill",
	write: func(v *visit, n int) {
		body := f(`{"events": [{"id": "old-%d", "name": "gb", "subject": "ann", "value": 3, "time": %q}]}`,
			n, v.ago(100*e2e.Day))
		v.expect(f("POST /v1/tenants/%s-history/backfill", v.name), body, `{"rejected": 0}`)
	},
	read: func(v *visit, n int) {
		v.get(f("/v1/tenants/%s-history/usage?step=total&name=gb", v.name), f(`{"rows": [{"value": %d}]}`, 3*n))
	},
}

// monthStart is the start date of the monthly quotas. It is so recent that no period ends during the drill.
func (v *visit) monthStart() string { return v.created.Add(-10 * e2e.Day).Format(time.DateOnly) }

// plan returns two tiers: a monthly allowance of 100, and then credits.
func (v *visit) plan(name string) string {
	return f(`[{"name": "%[1]s-allowance", "step": "month", "startDate": %[2]q, "limit": 100, "tier": 1},
		{"name": "%[1]s-credits", "step": "total", "limit": 1000000, "tier": 2}]`, name, v.monthStart())
}

func (v *visit) expectPlan(name, allowance, credits string) {
	v.client.t.Helper()
	v.get(f("quotas/%s-allowance?step=month&limit=100&startDate=%s", name, v.monthStart()), allowance)
	v.get(f("quotas/%s-credits?step=total&limit=1000000", name), credits)
}

// split returns the shares of an amount that a plan's allowance and credits pay.
func split(amount int) (allowance, credits int) { return min(amount, 100), max(amount-100, 0) }

var quotas = feature{
	name: "quotas",
	write: func(v *visit, n int) {
		event := f(`{"id": "call-%d", "name": "tokens", "subject": "ann", "value": 60, "labels": {"model": "small"}}`, n)
		allowance, credits := split(60 * n)
		v.expect(f("POST consume call-%d", n), f(`{"quotas": %s, "amount": 60, "events": [%s]}`, v.plan("chat"), event),
			f(`{"quotas": [{"used": %d}, {"used": %d}]}`, allowance, credits))
	},
	read: func(v *visit, n int) {
		allowance, credits := split(60 * n)
		v.expectPlan("chat", f(`{"used": %d}`, allowance), f(`{"used": %d}`, credits))
		v.expectUsage("name=tokens&by=subject,model", 60*n)
	},
}

// Each round settles the reservation of the round before, and leaves a new one open.
var reservations = feature{
	name: "reservations",
	write: func(v *visit, n int) {
		if n > 1 {
			event := f(`{"id": "render-%d", "name": "seconds", "subject": "bob", "value": 45}`, n-1)
			v.expect(f("POST reservations/render-%d/settle", n-1), f(`{"amount": 45, "events": [%s]}`, event),
				`{"state": "settled", "settled": 45}`)
		}
		if n >= v.rounds { // earlier reservations have been settled
			v.expect(f("PUT reservations/render-%d", n), f(`{"quotas": %s, "amount": 30, "ttlMs": 3600000}`, v.plan("render")),
				`{"state": "open", "amount": 30}`)
		}
	},
	read: func(v *visit, n int) {
		const status = `{"used": %d, "reserved": %d}`
		allowance, credits := split(45 * (n - 1))
		allowanceWithOpen, creditsWithOpen := split(45*(n-1) + 30)
		v.expectPlan("render", f(status, allowance, allowanceWithOpen-allowance), f(status, credits, creditsWithOpen-credits))
		v.expectUsage("name=seconds", 45*(n-1))
	},
}

// Releases may differ in how they settle a quota that was reserved with its own amount, and may refuse to. But what one
// has answered must stand. Each round settles the reservation of the round before.
var ownAmounts = feature{
	name: "own amounts",
	write: func(v *visit, n int) {
		if n >= v.rounds {
			reservation := f(`{"amount": 1, "ttlMs": 3600000, "quotas": [
				{"name": "job-%[1]d-tokens", "step": "total", "limit": 1000, "tier": 1},
				{"name": "job-%[1]d-calls", "step": "total", "limit": 1000, "amount": 1}]}`, n)
			v.expect(f("PUT reservations/job-%d", n), reservation, `{"state": "open"}`)
		}
		job := f("job-%d", n-1)
		switch answer := v.remembered[job]; {
		case n == 1 || answer == unsettledJob:
		case answer == "":
			v.remembered[job] = settleJob(v, job)
		default:
			v.expect(f("POST reservations/%s/settle", job), `{"amount": 500}`, answer)
		}
	},
	read: func(v *visit, n int) {
		for i := 1; i < n; i++ {
			job := f("job-%d", i)
			v.get("reservations/"+job, v.remembered[job])
		}
	},
}

const unsettledJob = `{"state": "open", "quotas": [{"used": 0, "reserved": 1}, {"used": 0, "reserved": 1}]}`

// settleJob tries to settle a reservation of ownAmounts, and returns what the reservation must look like from then on.
func settleJob(v *visit, job string) string {
	r := v.send(f("POST reservations/%s/settle", job), `{"amount": 500}`)
	if r.status == http.StatusBadRequest {
		return unsettledJob
	}
	var answer struct{ Quotas []struct{ Used json.Number } }
	if err := json.Unmarshal([]byte(r.body), &answer); err != nil || len(answer.Quotas) != 2 {
		v.errorf("settle %s: got %d %s, want a reservation with two quotas", job, r.status, r.body)
		return unsettledJob
	}
	return f(`{"state": "settled", "quotas": [{"used": %s, "reserved": 0}, {"used": %s, "reserved": 0}]}`,
		answer.Quotas[0].Used, answer.Quotas[1].Used)
}

// The jobs of settlementRules. Each has a reservation, and quotas of its own.
const (
	earlyJob   = "early"   // is settled in round 2, at any ledger version
	lateJob    = "late"    // stays open until the upgrade is finished, and is then settled without a plan
	plannedJob = "planned" // stays open until the upgrade is finished, and is then settled with a plan
)

var jobs = []string{earlyJob, lateJob, plannedJob}

// Round 1 reserves an estimate of 1 for each job, with 400 credits. A worker with a stale plan then consumes 1, with no
// credits. Later rounds settle the jobs with 500, or retry that. A settlement without a plan must follow the rules of
// the ledger version at which the job was reserved.
var settlementRules = feature{
	name:    "settlement rules",
	version: store.PlanVersion,
	setUp: func(v *visit) {
		v.remembered["plain settlement"] = settledByNewRules
		if v.client.version < store.PlanVersion {
			v.remembered["plain settlement"] = settledByOldRules
		}
		for _, job := range jobs {
			v.remembered[job] = openJob
		}
	},
	write: func(v *visit, n int) {
		if n == 1 {
			for _, job := range jobs {
				startJob(v, job)
			}
			return
		}
		settle := func(job, body, want string) {
			v.expect(f("POST reservations/%s/settle", job), body, want)
			v.remembered[job] = want
		}
		settle(earlyJob, `{"amount": 500}`, v.remembered["plain settlement"])

		promotion := f(`{"name": "%s-promotion", "step": "total", "limit": 20, "tier": 1}`, plannedJob)
		withPlan := f(`{"amount": 500, "quotas": [%s, %s],
			"events": [{"id": "planned", "name": "pages", "subject": "ann", "value": 500}]}`,
			promotion, jobQuotas(plannedJob, 450))
		request := f("POST reservations/%s/settle", plannedJob)
		switch {
		case v.client.maxVersion < store.PlanVersion:
			v.expectError(request, withPlan, "invalid")
		case v.client.version < store.PlanVersion:
			r := v.send(request, withPlan)
			if r.status != http.StatusConflict || !strings.Contains(r.body, "quipu upgrade finish") {
				v.errorf("%s: got %d %s, want 409 with the remedy", request, r.status, r.body)
			}
		default:
			settle(plannedJob, withPlan, settledWithPlan)
			settle(lateJob, `{"amount": 500}`, v.remembered["plain settlement"])
		}
	},
	read: func(v *visit, _ int) {
		for _, job := range jobs {
			v.get("reservations/"+job, v.remembered[job])
		}
		promotion, pages := 0, 0
		if v.remembered[plannedJob] == settledWithPlan {
			promotion, pages = 20, 500
		}
		v.get(f("quotas/%s-promotion?step=total&limit=20", plannedJob), f(`{"used": %d}`, promotion))
		v.expectUsage("name=pages", pages)
	},
}

// The states of a job's reservation. The quotas are credits, overage, calls, and the promotion that the plan adds.
const (
	openJob = `{"state": "open", "quotas": [
		{"used": 0, "reserved": 1, "limit": 0}, {"used": 1, "reserved": 0}, {"used": 1, "reserved": 1}]}`
	settledByOldRules = `{"state": "settled", "quotas": [
		{"used": 0, "reserved": 0}, {"used": 501, "reserved": 0}, {"used": 501, "reserved": 0}]}`
	settledByNewRules = `{"state": "settled", "quotas": [
		{"used": 400, "reserved": 0}, {"used": 101, "reserved": 0}, {"used": 2, "reserved": 0}]}`
	settledWithPlan = `{"state": "settled", "quotas": [
		{"used": 450, "reserved": 0}, {"used": 31, "reserved": 0}, {"used": 2, "reserved": 0}, {"used": 20}]}`
)

// jobQuotas returns the elements of a job's plan: two tiers, and a rate limit with its own amount.
func jobQuotas(job string, credits int) string {
	return f(`{"name": "%[1]s-credits", "step": "total", "limit": %[2]d, "tier": 2},
		{"name": "%[1]s-overage", "step": "total", "limit": 1000, "tier": 3},
		{"name": "%[1]s-calls", "step": "total", "limit": 1000, "amount": 1}`, job, credits)
}

// startJob sends or retries the reservation of a job, and the consume of the worker with the stale plan.
func startJob(v *visit, job string) {
	reservation := f(`{"amount": 1, "ttlMs": 3600000, "quotas": [%s]}`, jobQuotas(job, 400))
	if v.remembered[job] == openJob {
		v.expect("PUT reservations/"+job, reservation, `{"state": "open"}`)
	} else {
		v.expectError("PUT reservations/"+job, reservation, "reservation-closed")
	}
	v.expect("POST consume stale-"+job, f(`{"amount": 1, "quotas": [%s]}`, jobQuotas(job, 0)),
		`{"quotas": [{"amount": 0}, {"amount": 1}, {"amount": 1}]}`)
}

// A node that knows the parameter "at" answers it at any ledger version. Any other node must refuse it, rather than
// answer for the current period.
var readsAtTime = feature{
	name:    "reads at a time",
	version: store.PlanVersion,
	write: func(v *visit, n int) {
		body := f(`{"amount": 3, "quotas": [{"name": "invoiced", "step": "month", "startDate": %q, "limit": 1000000}]}`,
			v.monthStart())
		v.expect(f("POST consume invoiced-%d", n), body, f(`{"quotas": [{"used": %d}]}`, 3*n))
	},
	read: func(v *visit, n int) {
		get := f("quotas/invoiced?step=month&limit=7&startDate=%s&at=", v.monthStart())
		list := "quotas?prefix=invoiced&step=month&at="
		thisPeriod, lastPeriod := v.ago(0), v.ago(15*e2e.Day)
		if v.client.maxVersion < store.PlanVersion {
			v.expectError("GET "+get+lastPeriod, "", "invalid")
			v.expectError("GET "+list+lastPeriod, "", "invalid")
			return
		}
		used := f(`{"used": %d, "limit": 1000000, "final": null}`, 3*n)
		v.get(get+thisPeriod, used)
		v.get(list+thisPeriod, `{"quotas": [`+used+`]}`)
		v.get(get+lastPeriod, `{"used": 0, "limit": 7, "final": true}`)
		v.get(list+lastPeriod, `{"quotas": []}`)
	},
}

// If a stream's identity changes, a cumulative point counts in full again, and a retried delta point counts twice.
var openTelemetry = feature{
	name: "OpenTelemetry",
	write: func(v *visit, n int) {
		v.expect("POST /v1/metrics", otlpExport(v.created.Add(-time.Minute), n), `{"partialSuccess": null}`)
	},
	read: func(v *visit, n int) {
		expectSeries := func(name string, values ...any) {
			series := e2e.MapSlice(values, func(value any) string { return f(`{"value": %v}`, value) })
			v.get("counters?prefix="+name, `{"counters": [`+strings.Join(series, ", ")+`]}`)
		}
		expectSeries("orders_total", 100*n)
		expectSeries("refunds_total", 3*n)
		for _, histogram := range []string{"http_server_request_duration_seconds", "query_seconds"} {
			expectSeries(histogram+"_count", 10*n)
			expectSeries(histogram+"_sum", 2.5*float64(n))
			expectSeries(histogram+"_bucket", 10*n, 6*n, 9*n) // in the order of the names: +Inf, 0.1 and 1
		}
		v.expectUsage("name=orders_total", 100*n)
		expectMinutes(v, "http_server_request_duration_seconds_count", 10*n)
	},
}

// otlpExport returns a sender's nth request. It has a sum and a histogram of each temporality, with attributes of each
// scalar type.
func otlpExport(start time.Time, n int) string {
	const delta, cumulative = 1, 2
	point := func(from int) string {
		at := func(i int) int64 { return start.Add(time.Duration(i) * time.Millisecond).UnixNano() }
		return f(`"startTimeUnixNano": "%d", "timeUnixNano": "%d", "attributes": [
			{"key": "http.route", "value": {"stringValue": "/pay"}},
			{"key": "http.response.status_code", "value": {"intValue": 200}},
			{"key": "cached", "value": {"boolValue": true}},
			{"key": "ratio", "value": {"doubleValue": 0.5}}]`, at(from), at(n))
	}
	sum := func(name string, temporality int, point string, value int) string {
		return f(`{"name": %q, "sum": {"aggregationTemporality": %d, "isMonotonic": true, "dataPoints": [
			{%s, "asInt": %d}]}}`, name, temporality, point, value)
	}
	histogram := func(name string, temporality int, point string, rounds int) string {
		return f(`{"name": %q, "unit": "s", "histogram": {"aggregationTemporality": %d, "dataPoints": [
			{%s, "count": %d, "sum": %v, "explicitBounds": [0.1, 1], "bucketCounts": [%d, %d, %d]}]}}`,
			name, temporality, point, 10*rounds, 2.5*float64(rounds), 6*rounds, 3*rounds, rounds)
	}
	return f(`{"resourceMetrics": [{
		"resource": {"attributes": [
			{"key": "service.name", "value": {"stringValue": "shop"}},
			{"key": "service.instance.id", "value": {"stringValue": "pod-1"}}]},
		"scopeMetrics": [{"scope": {"name": "checkout", "version": "1"}, "metrics": [%s, %s, %s, %s]}]}]}`,
		sum("orders", cumulative, point(0), 100*n),
		sum("refunds", delta, point(n-1), 3),
		histogram("http.server.request.duration", cumulative, point(0), n),
		histogram("query", delta, point(n-1), 1))
}

// expectMinutes checks the sum of a request metric's history by minute, which is stored apart from the hours.
func expectMinutes(v *visit, name string, want int) {
	r := v.send("GET usage?step=minute&name="+name, "")
	var report struct{ Rows []struct{ Value int } }
	err := json.Unmarshal([]byte(r.body), &report)
	got := 0
	for _, row := range report.Rows {
		got += row.Value
	}
	if err != nil || got != want {
		v.errorf("minutes of %s: got %d %s, want a sum of %d", name, r.status, r.body, want)
	}
}

// Flask's counter has its total at any ledger version, but minutes only from the end of the upgrade on.
var middleware = feature{
	name:    "middleware",
	version: store.MiddlewareVersion,
	write: func(v *visit, n int) {
		if n > v.rounds && v.client.version >= store.MiddlewareVersion {
			v.remembered["rounds with minutes"] += "."
		}
		v.expect("POST /v1/metrics", f(`{"resourceMetrics": [{"scopeMetrics": [{"metrics": [
			{"name": "flask_http_request_total", "sum": {"aggregationTemporality": 1, "isMonotonic": true, "dataPoints": [
				{"timeUnixNano": "%d", "asInt": 1}]}}]}]}]}`, v.created.UnixNano()+int64(n)), `{"partialSuccess": null}`)
	},
	read: func(v *visit, n int) {
		const name = "flask_http_request_total"
		v.expectUsage("name="+name, n)
		switch {
		case v.client.maxVersion < store.MiddlewareVersion:
			v.expectError("GET usage?step=minute&name="+name, "", "invalid")
		case v.client.version < store.MiddlewareVersion:
			v.expectError("GET usage?step=minute&name="+name, "", "upgrade-unfinished")
		default:
			expectMinutes(v, name, len(v.remembered["rounds with minutes"]))
		}
	},
}

// Each scrape has one more series, with the value 5. After the upgrade it counts, because the previous scrape has been
// sent or retried since then.
var scrapedTarget = feature{
	name:    "scraped target",
	version: store.ScrapeVersion,
	write: func(v *visit, n int) {
		if n > max(v.rounds, 1) && v.client.version >= store.ScrapeVersion {
			v.remembered["counted series"] += "."
		}
		body, _ := json.Marshal(object{"resourceMetrics": []object{scrapeMessage(v.created.Add(time.Duration(n)), n)}})
		v.expect("POST /v1/metrics", string(body), `{}`)
	},
	read: func(v *visit, _ int) {
		v.expectUsage("name=http_requests_total", 5*len(v.remembered["counted series"]))
	},
}

// linesPerRound is how much the access log grows in each round.
const linesPerRound = 70

// The importer must recognize the log, and skip the lines that any importer has counted.
var accessLog = feature{
	name: "access log",
	write: func(v *visit, n int) {
		if n < v.rounds {
			return // a log does not shrink
		}
		var log strings.Builder
		when := v.created.Add(-2 * time.Hour).Format("02/Jan/2006:15:04:05 -0700")
		for i := range linesPerRound * n {
			fmt.Fprintf(&log, `10.0.%d.%d - - [%s] "GET /p%d HTTP/1.1" 200 5 "-" "curl"`+"\n", i/256, i%256, when, i%3)
		}
		if err := os.WriteFile(v.logFile, []byte(log.String()), 0o600); err != nil {
			v.errorf("%v", err)
		}
		v.untilAnswered(func(node int) error {
			// The importer needs the other addresses too, or it would wait for a node that a stage keeps down.
			servers := e2e.ServerURLs(slices.Concat(v.client.nodes[node:], v.client.nodes[:node]))
			_, err := try(v.client.importer.quipu("import", v.logFile, "--server", servers, "--tenant", v.name))
			return err
		})
	},
	read: func(v *visit, n int) {
		v.get("counters/requests", f(`{"value": %d}`, linesPerRound*n))
		v.get("sets/clients/count", f(`{"count": %d}`, linesPerRound*n))
		v.expectUsage("name=requests", linesPerRound*n)
	},
}
