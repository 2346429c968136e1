package httpapi

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
)

// TestNothingIgnored: what a caller asked for and can't have is refused, and
// counts nothing.
func TestNothingIgnored(t *testing.T) {
	h := handler(t)
	const (
		c    = "/v1/tenants/default/counters/c"
		one  = `[{"op":"add","name":"c"}]`
		item = `[{"id":"i","tenant":"default"}]`
	)
	for _, row := range []struct {
		name, method, path, body string
		header                   []string
		field                    string // that the refusal names
	}{
		{"empty key", "POST", c + "/add", "", []string{"Idempotency-Key", ""}, "Idempotency-Key"},
		{"key of quotes", "POST", c + "/add", "", []string{"Idempotency-Key", `""`}, "Idempotency-Key"},
		{"two keys", "POST", c + "/add", "", []string{"Idempotency-Key", "a", "Idempotency-Key", "b"}, "Idempotency-Key"},
		{"empty key of items", "POST", "/items", item, []string{"Idempotency-Key", ""}, "Idempotency-Key"},
		{"empty key in a batch", "POST", "/v1/batch", `[{"op":"add","name":"c","key":""}]`, nil, "0/key"},
		{"empty tenant in a batch", "POST", "/v1/batch", `[{"op":"add","name":"c","tenant":""}]`, nil, "0/tenant"},
		{"both preconditions", "POST", c + "/add", "", []string{"If-Match", "*", "If-None-Match", "*"}, "If-None-Match"},
		{"empty precondition", "POST", c + "/add", "", []string{"If-Match", ""}, "If-Match"},
		{"two revisions", "POST", c + "/add", "", []string{"If-Match", `"1"`, "If-Match", `"2"`}, "If-Match"},
		{"precondition of a batch", "POST", "/v1/batch", one, []string{"If-Match", `"1"`}, "If-Match"},
		{"precondition of items", "POST", "/items", item, []string{"If-None-Match", "*"}, "If-None-Match"},
		{"time to live that is to be removed", "POST", c + "/add", `{"ttlMs":1000,"expiry":"remove"}`, nil, "ttlMs"},
		{"time to live that is to stay", "PUT", c, `{"value":1,"ttlMs":1000,"expiry":"keep"}`, nil, "ttlMs"},
		{"expiry without a time to live", "POST", "/v1/batch", `[{"op":"expire","name":"c"}]`, nil, "0/expiry"},
		{"null for the delta", "POST", c + "/add", `{"delta":null}`, nil, "delta"},
		{"null for a bound", "POST", c + "/add", `{"upper":null}`, nil, "upper"},
		{"null for the body", "POST", c + "/add", `null`, nil, "body"},
		{"null in a batch", "POST", "/v1/batch", `[{"op":"add","name":"c","upper":null}]`, nil, "0/upper"},
		{"null for an operation", "POST", "/v1/batch", `[null]`, nil, "0/op"},
		{"null for items", "POST", "/items", `null`, nil, "body"},
		{"atomic that is not true", "POST", "/v1/batch?atomic=1", one, nil, "atomic"},
		{"atomic without a value", "POST", "/v1/batch?atomic", one, nil, "atomic"},
		{"atomic twice", "POST", "/v1/batch?atomic=true&atomic=false", one, nil, "atomic"},
		{"unknown query", "POST", "/v1/batch?atomc=true", one, nil, "atomc"},
		{"malformed query", "POST", "/v1/batch?atomic=true;x", one, nil, "query"},
		{"unknown form of integers", "POST", c + "/add?int64=bigint", "", nil, "int64"},
		{"something behind the batch", "POST", "/v1/batch", one + one, nil, "body"},
		{"batch that is cut off", "POST", "/v1/batch", one[:len(one)-1], nil, "body"},
	} {
		status, got, _ := call(h, row.method, row.path, row.body, row.header...)
		if status != 400 || !strings.Contains(got, fmt.Sprintf(`"field":%q`, row.field)) {
			t.Errorf("%s: got %d %s; want 400 and the field %s", row.name, status, got, row.field)
		}
	}
	if status, got, _ := call(h, "GET", "/v1/tenants", ""); status != 200 || got != `{"tenants":[],"cursor":""}`+"\n" {
		t.Errorf("something was counted: %d %s", status, got)
	}
}

// TestPaths: nobody is sent on to another path, which would be another name's.
func TestPaths(t *testing.T) {
	h := handler(t)
	call(h, "POST", "/v1/tenants/default/counters/%2E%2E/add", `{}`)
	call(h, "POST", "/v1/tenants/default/counters/c/add", `{}`)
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
		{"GET", "/v1/tenants/default/counters/c", 200, `"value":1`},
		{"GET", "/v1/tenants/%00/counters", 400, `"field":"tenant"`},
		{"GET", "/v1/tenants/default/sets/c/items", 409, `wrong-kind`},
		{"POST", "/health", 405, `/health takes GET, not POST`},
		{"PATCH", "/v1/tenants/default/counters/c", 405, `takes GET, PUT, DELETE, not PATCH`},
		{"POST", "/nowhere", 404, `there is no /nowhere`},
	} {
		status, got, header := call(h, row.method, row.path, "")
		if status != row.status || !strings.Contains(got, row.want) || (status == 405) != (header.Get("Allow") != "") {
			t.Errorf("%s %s: got %d %s, want %d %s", row.method, row.path, status, got, row.status, row.want)
		}
	}
}

// TestIntegersAsStrings: int64=string holds for refusals as for answers, and
// leaves a problem's status a number.
func TestIntegersAsStrings(t *testing.T) {
	h := handler(t)
	const c, want = "/v1/tenants/default/counters/c", `"value":"9007199254740993","revision":"1"`
	call(h, "PUT", c, `{"value":9007199254740993}`)
	for _, row := range []struct{ method, path, body string }{
		{"POST", c + "/add?int64=string", `{"upper":0}`},
		{"POST", "/v1/batch?int64=string", `[{"op":"add","name":"c","upper":0}]`},
	} {
		_, got, _ := call(h, row.method, row.path, row.body)
		if !strings.Contains(got, want) || !strings.Contains(got, `"status":409`) {
			t.Errorf("%s: %s", row.path, got)
		}
	}
}

// TestRemembered: the headers about a request id say no more than is so.
func TestRemembered(t *testing.T) {
	h := handler(t)
	const c = "/v1/tenants/default/counters/c/add"
	for _, row := range []struct {
		name, path, body  string
		status            int
		replayed, expires string // "" absent, else what it is or contains
	}{
		{"first use", c, `{}`, 200, "", "T"},
		{"replay: the end counts from the first use, which nobody knows", c, `{}`, 200, "true", ""},
		{"refused", c, `{"delta":2}`, 422, "", ""},
		{"first use in a batch", "/v1/batch", `[{"op":"add","name":"b"}]`, 200, "", "T"},
		{"refused in a batch: the id is free", "/v1/batch", `[{"op":"add","name":"d","upper":0}]`, 200, "", ""},
		{"replay in a batch", "/v1/batch", `[{"op":"add","name":"b"}]`, 200, "true", ""},
	} {
		status, got, header := call(h, "POST", row.path, row.body, "Idempotency-Key", "k")
		replayed, expires := header.Get("Idempotency-Replayed"), header.Get("Idempotency-Expires")
		if status != row.status || replayed != row.replayed || (expires == "") != (row.expires == "") {
			t.Errorf("%s: got %d, replayed %q, expires %q: %s", row.name, status, replayed, expires, got)
		}
	}
}

// TestHugeArrays: what is beyond the limit is refused without being decoded.
func TestHugeArrays(t *testing.T) {
	array := func(row string) []byte {
		rows := strings.Repeat(row+",", limit.BodyBytes/(len(row)+1)-1)
		return []byte("[" + rows + row + "]")
	}
	ops, items := array(`{"op":"get","name":"x"}`), append(append([]byte(`{"items":`), array(`"x"`)...), '}')
	for name, read := range map[string]func() error{
		"batch": func() error { _, err := batchOps(ops, quipu.RequestID{}); return err },
		"items": func() error { return unmarshal(items, &addItemsJSON{}) },
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := read()
		runtime.ReadMemStats(&after)
		if !errors.Is(err, quipu.ErrTooLarge) {
			t.Errorf("%s: %v", name, err)
		}
		if took := after.TotalAlloc - before.TotalAlloc; took > limit.BodyBytes {
			t.Errorf("%s: reading took %d bytes of memory", name, took)
		}
	}
}
