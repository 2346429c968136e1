package costly

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"net/http"
	"strings"
	"time"

	"go.opentelemetry.io/collector/pdata/pmetric/pmetricotlp"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
)

const tenantPath = "/v1/tenants/" + Tenant

func route(id, method, path string, status int, body func() []byte) Case {
	return Case{Operation: id, Encode: func() Request {
		// Short header lines take the most memory.
		header := http.Header{"X": make([]string, 1500), "Content-Type": {"application/json"}}
		return sendHTTP(method, path, body(), header, status)
	}}
}

func noBody() []byte { return nil }

func get(id, path string) Case { return route(id, "GET", path, http.StatusOK, noBody) }

// write returns the case of a route with a small JSON body, which spaces extend to the maximum size.
func write(id, method, path, body string) Case {
	return route(id, method, path, http.StatusOK, func() []byte { return padBody([]byte(body)) })
}

func padBody(body []byte) []byte {
	return append(body, bytes.Repeat([]byte(" "), limit.BodyBytes-len(body))...)
}

// list returns n comma-separated elements between head and tail.
func list(head, tail string, n int, element func(i int) string) []byte {
	body := []byte(head)
	for i := range n {
		body = append(append(body, element(i)...), ',')
	}
	return append(body[:len(body)-1], tail...)
}

func post(id, path, head, tail string, element func(i int) string) Case {
	return route(id, "POST", path, http.StatusOK, func() []byte { return list(head, tail, limit.BatchOps, element) })
}

// events returns the most events, each for a series of its own.
func events() []byte {
	return list(`{"events":[`, "]}", limit.BatchOps, func(i int) string {
		return fmt.Sprintf(`{"id":%q,"name":"calls","labels":{"customer":"%d"}}`, pad("", i, 100), i)
	})
}

// oldEvents returns the most events, spread over nearly all the days that a backfill accepts.
func oldEvents() []byte {
	const days = int(limit.MaxEventAge/(24*time.Hour)) - 1
	now := time.Now().UTC()
	return list(`{"events":[`, "]}", limit.BatchOps, func(i int) string {
		return fmt.Sprintf(`{"id":%q,"name":"history","subject":"%d","time":%q}`,
			pad("", i, 100), i, now.AddDate(0, 0, -i%days).Format(time.RFC3339))
	})
}

// quotas returns the body of a request for the most quotas. Each group has other quotas.
func quotas(group int) string {
	return string(list(`{"quotas":[`, "]}", limit.QuotasPerRequest, func(i int) string {
		name := pad("", group*limit.QuotasPerRequest+i, limit.QuotaNameBytes)
		return fmt.Sprintf(`{"name":%q,"step":"month","limit":1e15,"tier":1}`, name)
	}))
}

// withEvents adds the most events to the body of a consume or a settlement. Each group has other events. They have the
// longest names, and add items, which takes the most operations.
func withEvents(body string, group int) string {
	head := strings.TrimSuffix(body, "}") + `,"events":[`
	return string(list(head, "]}", limit.EventsPerQuotaRequest, func(i int) string {
		name := pad("e", group*limit.EventsPerQuotaRequest+i, quipu.MaxNameBytes)
		return fmt.Sprintf(`{"id":%q,"name":%[1]q,"item":%[1]q,"subject":%q}`, name, pad("", i, limit.SubjectBytes))
	}))
}

// consume returns a request with an ID, without which its events would be rejected when it is sent again.
func consume() Request {
	body := padBody([]byte(withEvents(quotas(0), limit.QuotaBatchRequests)))
	return sendHTTP("POST", tenantPath+"/consume", body, http.Header{"Idempotency-Key": {"costly"}}, http.StatusOK)
}

// consumeBatch returns the most consumes, each with other quotas and events.
func consumeBatch() []byte {
	return padBody(list(`{"requests":[`, "]}", limit.QuotaBatchRequests, func(i int) string {
		return fmt.Sprintf(`{"id":"%d","consume":%s}`, i, withEvents(quotas(i), i))
	}))
}

// plan returns the body of a settlement that adds the most quotas to the reservation with the given number.
func plan(reservation int) string {
	return withEvents(`{"amount":1,`+quotas(reservation + 1)[1:], limit.QuotaBatchRequests+1+reservation)
}

// planBatch returns the most settlements with a plan.
func planBatch() []byte {
	return padBody(list(`{"requests":[`, "]}", limit.QuotaBatchRequests, func(i int) string {
		const first = 2 // the earlier reservations have cases of their own
		return fmt.Sprintf(`{"id":%q,"settle":%s}`, reservationID(first+i), plan(first+i))
	}))
}

// quotaBatch returns the most reservations, each for other quotas.
func quotaBatch() []byte {
	return padBody(list(`{"requests":[`, "]}", limit.QuotaBatchRequests, func(i int) string {
		return fmt.Sprintf(`{"id":%q,"reserve":%s}`, longName(i), quotas(i))
	}))
}

func reservationID(i int) string { return pad("", i, 400) }

func reservationPath(i int) string { return tenantPath + "/reservations/" + reservationID(i) }

// exportJSON returns an OTLP request with the given resource attributes and number of series.
func exportJSON(attributes string, series int) []byte {
	now := time.Now().UnixNano()
	head := `{"resourceMetrics":[{"resource":{"attributes":[` + attributes + `]},"scopeMetrics":[{"metrics":[` +
		`{"name":"exported","sum":{"aggregationTemporality":2,"isMonotonic":true,"dataPoints":[`
	return list(head, "]}}]}]}]}", series, func(i int) string {
		const point = `{"attributes":[{"key":"k","value":{"intValue":%d}}],` +
			`"startTimeUnixNano":%d,"timeUnixNano":%d,"asInt":1}`
		return fmt.Sprintf(point, i, now-1, now)
	})
}

// exportGRPC returns a gRPC call with many series.
func exportGRPC() Request {
	req := pmetricotlp.NewExportRequest()
	if err := req.UnmarshalJSON(exportJSON("", limit.BatchOps)); err != nil {
		panic(err) // the input is static
	}
	return func(n Node) error {
		conn, err := grpc.NewClient(n.HTTP, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy())
		if err != nil {
			return err
		}
		defer conn.Close()
		ctx := metadata.AppendToOutgoingContext(context.Background(), "X-Scope-OrgID", Tenant)
		_, err = pmetricotlp.NewGRPCClient(conn).Export(ctx, req)
		return err
	}
}

// export returns the case of a compressed OTLP/HTTP request. See exportJSON.
func export(attributes string, series, status int) Case {
	return Case{Operation: "exportMetrics", Encode: func() Request {
		var compressed bytes.Buffer
		w := gzip.NewWriter(&compressed)
		w.Write(exportJSON(attributes, series))
		w.Close()
		header := http.Header{"Content-Type": {"application/json"}, "Content-Encoding": {"gzip"}, "X-Scope-Orgid": {Tenant}}
		return sendHTTP("POST", "/v1/metrics", compressed.Bytes(), header, status)
	}}
}

func routeCases() []Case {
	const page, memberPage = "?limit=1000", "?limit=100000"
	name := pad("x", 0, 400)
	counter, set, hash := tenantPath+"/counters/c"+name, tenantPath+"/sets/s"+name, tenantPath+"/hashes/h"+name
	return []Case{
		write("addToCounter", "POST", counter+"/add", "{}"), write("resetCounter", "POST", counter+"/reset", "{}"),
		write("setCounter", "PUT", counter, `{"value":1}`), write("deleteCounter", "DELETE", counter, "{}"),
		get("getCounter", tenantPath+"/counters/"+longName(0)), get("listCounters", tenantPath+"/counters"+page),

		write("addItem", "PUT", set+"/items/"+name, "{}"), write("removeItem", "DELETE", set+"/items/"+name, "{}"),
		post("addItems", tenantPath+"/sets/items/items", `{"items":[`, "]}", func(i int) string {
			return `"` + pad("", i, mediumBytes) + `"`
		}),
		write("deleteSet", "DELETE", set, "{}"), get("hasItem", tenantPath+"/sets/listed/items/"+longName(0)),
		get("countItems", tenantPath+"/sets/listed/count"), get("listSets", tenantPath+"/sets"+page),
		get("listItems", tenantPath+"/sets/listed/items"+memberPage), get("countTenantItems", "/items/"+Tenant+"/count"),
		post("postItems", "/items", "[", "]", func(i int) string {
			skipped := strings.Repeat("[],", 300) // the route ignores unknown fields
			return fmt.Sprintf(`{"id":%q,"tenant":%q,"unknown":[%s[]]}`, pad("", i, mediumBytes), Tenant, skipped)
		}),

		write("addToField", "POST", hash+"/fields/"+name+"/add", "{}"),
		write("setField", "PUT", hash+"/fields/"+name, `{"value":1}`),
		write("removeField", "DELETE", hash+"/fields/"+name, "{}"), write("deleteHash", "DELETE", hash, "{}"),
		get("getField", tenantPath+"/hashes/fields/fields/"+longName(0)), get("listHashes", tenantPath+"/hashes"+page),
		get("listFields", tenantPath+"/hashes/fields/fields"+memberPage),

		post("batch", "/v1/batch?atomic=true", "[", "]", func(i int) string {
			return fmt.Sprintf(`{"op":"add","tenant":%q,"name":%q,"id":"k","ttlMs":%s}`, Tenant, pad("c", i, mediumBytes), never)
		}).variant("writes"),
		post("batch", "/v1/batch", "[", "]", func(i int) string {
			return fmt.Sprintf(`{"op":"getField","tenant":%q,"name":%q,"field":%[2]q}`, longName(i), longName(i))
		}).variant("tenants"),
		get("listTenants", "/v1/tenants"+page), write("dropTenant", "DELETE", "/v1/tenants/flushed", "{}"),

		route("postEvents", "POST", tenantPath+"/events", http.StatusOK, func() []byte { return padBody(events()) }),
		// This has a tenant of its own, because closeUsage would close the earliest of its days.
		route("backfillEvents", "POST", tenantPath+"-history/backfill", http.StatusOK,
			func() []byte { return padBody(oldEvents()) }),
		get("getUsage", tenantPath+"/usage?name=calls&by=*&step=hour"), get("listUsageNames", tenantPath+"/usage/names"+page),
		write("closeUsage", "PUT", tenantPath+"/usage/closed", `{"before":"2020-01-01"}`),
		route("eraseSubject", "DELETE", tenantPath+"/subjects/"+name[:limit.SubjectBytes], http.StatusOK, noBody),
		get("getOffsets", tenantPath+"/time-zone/offsets"),
		get("getTimeZone", tenantPath+"/time-zone"),
		write("setTimeZone", "PUT", tenantPath+"/time-zone", `{"timeZone":"UTC"}`),
		{Operation: "consume", Encode: consume},
		write("reserve", "PUT", reservationPath(listed), quotas(0)),
		write("settle", "POST", reservationPath(0)+"/settle", plan(0)),
		get("getReservation", reservationPath(1)),
		route("quotaBatch", "POST", tenantPath+"/quota-batch", http.StatusOK, quotaBatch).variant("reservations"),
		route("quotaBatch", "POST", tenantPath+"/quota-batch", http.StatusOK, consumeBatch).variant("events"),
		route("quotaBatch", "POST", tenantPath+"/quota-batch", http.StatusOK, planBatch).variant("plans"),
		write("setQuotaUsage", "PUT", tenantPath+"/quotas/"+pad("", 0, limit.QuotaNameBytes)+"?step=month", `{"used":1}`),
		write("deleteQuota", "DELETE", tenantPath+"/quotas/"+pad("", 0, limit.QuotaNameBytes)+"?step=minute", "{}"),
		get("checkQuota", tenantPath+"/quotas/"+pad("", 0, limit.QuotaNameBytes)+"?step=month&limit=1e15"),
		get("listQuotas", tenantPath+"/quotas"+page), get("listReservations", tenantPath+"/reservations"+page),
		get("listQuotas", tenantPath+"/quotas"+page+"&step=month&at="+time.Now().UTC().Format(time.RFC3339)).variant("at"),
		get("scrapeQuotas", tenantPath+"/metrics/quotas"),
		get("scrapeTenant", tenantPath+"/metrics?max_idle=1h"), export("", limit.BatchOps, http.StatusOK),
		{Operation: "exportMetricsGRPC", Encode: exportGRPC}, get("listServices", tenantPath+"/services"+page),
		get("listServices", tenantPath+"/services?at=now").variant("state"),
		get("listServices", tenantPath+"/services?step=hour&job=&by=route,node").variant("routes"),

		get("listNodes", "/v1/nodes"), get("getClock", "/v1/clock"), get("backup", "/v1/backup"),
		get("status", "/v1/status"), get("getToken", "/v1/token"),
		get("health", "/health"), get("livez", "/livez"), get("readyz", "/readyz"), get("openapi", "/openapi.json"),
		get("metrics", "/metrics"), get("dashboard", "/"), get("pprofIndex", "/debug/pprof/"),
		get("pprof", "/debug/pprof/heap"),
		route("finishUpgrade", "POST", "/v1/upgrade/finish", http.StatusOK, noBody),
		route("resetClock", "POST", "/v1/clock/reset", http.StatusOK, noBody),
		route("recordBackup", "POST", "/v1/backup/verified", http.StatusOK, noBody),

		// These cases leave the cluster unchanged, so their requests fail after they have been read.
		route("advanceClock", "POST", "/v1/clock/advance", http.StatusConflict, func() []byte {
			return padBody([]byte(`{"to":"2100-01-01T00:00:00Z"}`))
		}),
		route("dashboardAsset", "GET", "/assets/"+name, http.StatusNotFound, noBody),
		route("nodeCounters", "GET", "/v1/nodes/"+name[:255]+"/counters", http.StatusNotFound, noBody),
		route("removeNode", "DELETE", "/v1/nodes/"+name[:255], http.StatusNotFound, noBody),
		route("transferLeadership", "POST", "/v1/nodes/"+name[:255]+"/transfer", http.StatusConflict, noBody),
	}
}
