package httpapi

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
)

// TestInvalidOptionsAreRejected checks that an invalid header, field or query parameter fails the
// request instead of being ignored, and that nothing is applied.
func TestInvalidOptionsAreRejected(t *testing.T) {
	h := newTestHandler(t)
	const (
		c     = "/v1/tenants/default/counters/c"
		batch = `[{"op":"add","name":"c"}]`
		item  = `[{"id":"i","tenant":"default"}]`
	)
	for _, row := range []struct {
		name, method, path, body string
		header                   []string
		field                    string // the field that the error must name
	}{
		{"empty key", "POST", c + "/add", "", []string{"Idempotency-Key", ""}, "Idempotency-Key"},
		{"empty quoted key", "POST", c + "/add", "", []string{"Idempotency-Key", `""`}, "Idempotency-Key"},
		{"unbalanced quote", "POST", c + "/add", "", []string{"If-Match", `"1`}, "If-Match"},
		{"empty expiry", "POST", c + "/add", `{"expiry":""}`, nil, "expiry"},
		{"empty overflow", "POST", c + "/add", `{"overflow":""}`, nil, "overflow"},
		{"empty item", "POST", "/v1/batch", `[{"op":"add","name":"c","item":""}]`, nil, "0/item"},
		{"bad consistency on /items", "GET", "/items/t/count?other=1&consistency=x", "", nil, "consistency"},
		{"two keys", "POST", c + "/add", "", []string{"Idempotency-Key", "a", "Idempotency-Key", "b"}, "Idempotency-Key"},
		{"empty key on /items", "POST", "/items", item, []string{"Idempotency-Key", ""}, "Idempotency-Key"},
		{"empty key in a batch", "POST", "/v1/batch", `[{"op":"add","name":"c","id":""}]`, nil, "0/id"},
		{"empty tenant in a batch", "POST", "/v1/batch", `[{"op":"add","name":"c","tenant":""}]`, nil, "0/tenant"},
		{"both preconditions", "POST", c + "/add", "", []string{"If-Match", "*", "If-None-Match", "*"}, "If-None-Match"},
		{"empty precondition", "POST", c + "/add", "", []string{"If-Match", ""}, "If-Match"},
		{"two revisions", "POST", c + "/add", "", []string{"If-Match", `"1"`, "If-Match", `"2"`}, "If-Match"},
		{"precondition on a batch", "POST", "/v1/batch", batch, []string{"If-Match", `"1"`}, "If-Match"},
		{"precondition on /items", "POST", "/items", item, []string{"If-None-Match", "*"}, "If-None-Match"},
		{"TTL with expiry=remove", "POST", c + "/add", `{"ttlMs":1000,"expiry":"remove"}`, nil, "ttlMs"},
		{"TTL with expiry=keep", "PUT", c, `{"value":1,"ttlMs":1000,"expiry":"keep"}`, nil, "ttlMs"},
		{"TTL and expiry time", "PUT", c, `{"value":1,"ttlMs":1000,"expireAtMs":1000}`, nil, "expireAtMs"},
		{"expiry time with expiry=keep", "PUT", c, `{"value":1,"expireAtMs":1000,"expiry":"keep"}`, nil, "expireAtMs"},
		{"zero expiry time", "PUT", c, `{"value":1,"expireAtMs":0}`, nil, "expireAtMs"},
		{
			"integerOnly on a set", "POST", "/v1/batch", `[{"op":"set","name":"c","value":1,"integerOnly":true}]`,
			nil, "0/integerOnly",
		},
		{"expire without a TTL", "POST", "/v1/batch", `[{"op":"expire","name":"c"}]`, nil, "0/expiry"},
		{"null delta", "POST", c + "/add", `{"delta":null}`, nil, "delta"},
		{"null bound", "POST", c + "/add", `{"upper":null}`, nil, "upper"},
		{"null body", "POST", c + "/add", `null`, nil, "body"},
		{"null in a batch", "POST", "/v1/batch", `[{"op":"add","name":"c","upper":null}]`, nil, "0/upper"},
		{"null operation", "POST", "/v1/batch", `[null]`, nil, "0/op"},
		{"two spellings of id", "POST", "/items", `[{"id":"a","ID":"b","tenant":"t"}]`, nil, "0/ID"},
		{"null body on /items", "POST", "/items", `null`, nil, "body"},
		{"atomic batch with some keys", "POST", "/v1/batch?atomic=true",
			`[{"op":"add","name":"c","id":"k"},{"op":"get","name":"c"},{"op":"add","name":"c"}]`, nil, "2/id"},
		{"non-boolean atomic", "POST", "/v1/batch?atomic=1", batch, nil, "atomic"},
		{"atomic without a value", "POST", "/v1/batch?atomic", batch, nil, "atomic"},
		{"atomic twice", "POST", "/v1/batch?atomic=true&atomic=false", batch, nil, "atomic"},
		{"unknown query parameter", "POST", "/v1/batch?atomc=true", batch, nil, "atomc"},
		{"malformed query", "POST", "/v1/batch?atomic=true;x", batch, nil, "query"},
		{"unknown int64 format", "POST", c + "/add?int64=bigint", "", nil, "int64"},
		{"trailing data", "POST", "/v1/batch", batch + batch, nil, "body"},
		{"truncated batch", "POST", "/v1/batch", batch[:len(batch)-1], nil, "body"},
	} {
		status, got, _ := doRequest(h, row.method, row.path, row.body, row.header...)
		if status != 400 || !strings.Contains(got, fmt.Sprintf(`"field":%q`, row.field)) {
			t.Errorf("%s: got %d %s; want 400 and the field %s", row.name, status, got, row.field)
		}
	}
	status, got, _ := doRequest(h, "GET", "/v1/tenants", "")
	if status != 200 || got != `{"tenants":[],"cursor":""}`+"\n" {
		t.Errorf("tenants after rejected requests: got %d %s, want an empty list", status, got)
	}
}

// TestPaths checks the responses to unusual paths and methods. In particular, the server must never
// redirect to a cleaned path, which would be a different resource.
func TestPaths(t *testing.T) {
	h := newTestHandler(t)
	doRequest(h, "POST", "/v1/tenants/default/counters/%2E%2E/add", `{}`)
	doRequest(h, "POST", "/v1/tenants/default/counters/c/add", `{}`)
	for _, row := range []struct {
		method, path string
		status       int
		want         string
	}{
		{"DELETE", "/v1/tenants/default/counters/..", 400, `"field":"path"`},
		{"DELETE", "/v1/tenants/default/counters/", 400, `"field":"path"`},
		{"POST", "/v1/tenants//counters/c/add", 400, `"field":"path"`},
		{"POST", "/v1/tenants/default/counters/./add", 400, `"field":"path"`},
		{"GET", "/v1/tenants/default/counters/%2E%2E", 200, `"name":"..","value":1`},
		{"POST", "/v1/tenants/default%2Fcounters%2Fé/add", 400, `"field":"path"`},
		{"DELETE", "/v1/tenants/default/sets/a%2fitems%2fb|", 400, `"field":"path"`},
		{"POST", "/v1/tenants/default/counters/é|%20/add", 200, `"value":1`},
		{"GET", "/v1/tenants/default/counters/c", 200, `"value":1`},
		{"GET", "/v1/tenants/%00/counters", 400, `"field":"tenant"`},
		{"GET", "/v1/tenants/default/sets/c/items", 409, `wrong-kind`},
		{"POST", "/health", 405, `/health supports GET, not POST`},
		{"PATCH", "/v1/tenants/default/counters/c", 405, `supports GET, PUT, DELETE, not PATCH`},
		{"POST", "/nowhere", 404, `no route for /nowhere`},
		{"POST", "/v1/traces", 404, `accepts only metrics`},
		{"POST", "/v1/logs", 404, `accepts only metrics`},
	} {
		status, got, header := doRequest(h, row.method, row.path, "")
		if status != row.status || !strings.Contains(got, row.want) || (status == 405) != (header.Get("Allow") != "") {
			t.Errorf("%s %s: got %d %s, want %d %s", row.method, row.path, status, got, row.status, row.want)
		}
	}
}

// TestIntegersAsStrings checks that ?int64=string also applies to errors, except for the status field.
func TestIntegersAsStrings(t *testing.T) {
	h := newTestHandler(t)
	const c, want = "/v1/tenants/default/counters/c", `"value":"9007199254740993","revision":"1"`
	doRequest(h, "PUT", c, `{"value":9007199254740993}`)
	for _, row := range []struct{ method, path, body string }{
		{"POST", c + "/add?int64=string", `{"upper":0}`},
		{"POST", "/v1/batch?int64=string", `[{"op":"add","name":"c","upper":0}]`},
	} {
		_, got, _ := doRequest(h, row.method, row.path, row.body)
		if !strings.Contains(got, want) || !strings.Contains(got, `"status":409`) {
			t.Errorf("%s: got %s, want a numeric status 409 and %s", row.path, got, want)
		}
	}
}

// TestIdempotencyHeaders checks when Idempotency-Replayed and Idempotency-Expires are set.
func TestIdempotencyHeaders(t *testing.T) {
	h := newTestHandler(t)
	const c = "/v1/tenants/default/counters/c/add"
	for _, row := range []struct {
		name, path, body string
		status           int
		replayed         string // expected Idempotency-Replayed
		expires          bool   // whether Idempotency-Expires is expected
	}{
		{"first use", c, `{}`, 200, "", true},
		{"replay of an ID without a timestamp", c, `{}`, 200, "true", false},
		{"ID reused for a different operation", c, `{"delta":2}`, 422, "", false},
		{"first use in a batch", "/v1/batch", `[{"op":"add","name":"b"}]`, 200, "", true},
		{"rejected operation does not use the ID", "/v1/batch", `[{"op":"add","name":"d","upper":0}]`, 200, "", false},
		{"replay in a batch", "/v1/batch", `[{"op":"add","name":"b"}]`, 200, "true", false},
		{"partial replay", "/v1/batch", `[{"op":"add","name":"b"},{"op":"add","name":"d"}]`, 200, "", false},
		{"duplicate key", "/v1/batch",
			`[{"op":"add","name":"e"},{"op":"add","name":"e","id":"j"},{"op":"add","name":"e","id":"j"}]`,
			200, "", true},
	} {
		status, got, header := doRequest(h, "POST", row.path, row.body, "Idempotency-Key", "k")
		replayed, expires := header.Get("Idempotency-Replayed"), header.Get("Idempotency-Expires")
		if status != row.status || replayed != row.replayed || (expires != "") != row.expires {
			t.Errorf("%s: got %d, replayed %q, expires %q; want %d, replayed %q, expires set = %t; body: %s",
				row.name, status, replayed, expires, row.status, row.replayed, row.expires, got)
		}
	}
}

// TestHugeArrays checks that an array with too many elements is rejected without being fully decoded.
func TestHugeArrays(t *testing.T) {
	array := func(row string) []byte {
		rows := strings.Repeat(row+",", limit.BodyBytes/(len(row)+1)-1)
		return []byte("[" + rows + row + "]")
	}
	ops := array(`{"op":"get","name":"x"}`)
	items := fmt.Appendf(nil, `{"items":%s}`, array(`"x"`))
	for name, read := range map[string]func() error{
		"batch": func() error { _, err := parseTestBatch(ops); return err },
		"items": func() error { return unmarshal(items, &addItemsJSON{}) },
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := read()
		runtime.ReadMemStats(&after)
		if !errors.Is(err, quipu.ErrTooLarge) {
			t.Errorf("%s: got error %v, want ErrTooLarge", name, err)
		}
		if allocated := after.TotalAlloc - before.TotalAlloc; allocated > limit.BodyBytes {
			t.Errorf("%s: decoding allocated %d bytes, want at most %d", name, allocated, limit.BodyBytes)
		}
	}
}
