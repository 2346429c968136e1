package httpapi

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// partitionedBackend imitates a node that cannot reach a majority: linearizable reads fail and stale
// reads succeed. Writes also succeed, so that the test can set up data.
type partitionedBackend struct{ *pool.Pool }

var errPartitioned = &quipu.Error{Code: quipu.CodeNoMajority, Message: "no reachable peers"}

func (partitionedBackend) Read(context.Context, []store.Op, []store.Result) error {
	return errPartitioned
}
func (partitionedBackend) List(context.Context, store.ListRequest) (store.ListPage, error) {
	return store.ListPage{}, errPartitioned
}
func (b partitionedBackend) Stale() (store.Reader, time.Duration) {
	r, _ := b.Pool.Stale()
	return r, 1500*time.Millisecond + time.Microsecond // must be rounded up, to 1501 ms or 2 s
}

// TestStaleReads checks that a partitioned node rejects linearizable reads with the reason, but serves
// stale reads and reports their age.
func TestStaleReads(t *testing.T) {
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{})})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	s, err := New(Config{Backend: partitionedBackend{p}})
	if err != nil {
		t.Fatal(err)
	}
	h := s.Handler()
	doRequest(h, "POST", "/v1/tenants/t/counters/c/add", "")
	doRequest(h, "POST", "/v1/tenants/t/sets/items/items", `{"items":["i"]}`)
	for path, want := range map[string]string{
		"/v1/tenants/t/counters/c":          `"value":1`,
		"/v1/tenants/t/counters/none":       `"status":404`,
		"/v1/tenants/t/counters/items":      `"status":409`,
		"/v1/tenants/t/counters":            `{"counters":[{"name":"c"`,
		"/v1/tenants/t/sets":                `{"sets":[{"name":"items"`,
		"/v1/tenants/t/sets/items/count":    `{"count":1`,
		"/v1/tenants/t/sets/items/items":    `{"items":["i"]`,
		"/v1/tenants/t/sets/items/items/i":  `{"member":true`,
		"/v1/tenants/t/sets/items/items/no": `"status":404`,
		"/v1/tenants":                       `{"tenants":["t"]`,
		"/items/t/count":                    `{"count":1}`,
	} {
		status, body, header := doRequest(h, "GET", path, "")
		if status != 503 || !strings.Contains(body, errPartitioned.Message) || header.Get("Age") != "" {
			t.Errorf("%s: got %d %s %v, want 503 with the reason and no Age header", path, status, body, header)
		}
		_, body, header = doRequest(h, "GET", path+"?consistency=stale", "")
		if !strings.Contains(body, want) || header.Get("Age") != "2" ||
			strings.HasPrefix(path, "/v1") && !strings.Contains(body, `"ageMs":1501`) {
			t.Errorf("stale read of %s: got %s %v, want %s with an age of 1501 ms", path, body, header, want)
		}
	}
	const (
		reads = `[{"op":"get","tenant":"t","name":"c"},{"op":"get","tenant":"t","name":"none"}]`
		mixed = `[{"op":"get","name":"c"},{"op":"add","name":"c"}]`
	)
	for _, row := range []struct {
		query, body string
		status      int
		want, age   string
	}{
		{"", reads, 503, `"type":"urn:quipu:problem:no-majority"`, ""},
		{"?consistency=stale", reads, 200, `[{"outcome":"applied","value":1,`, "2"},
		{"?consistency=stale", mixed, 400, `not allowed in a batch that writes`, ""},
		{"", mixed, 200, `"value":1`, ""},
	} {
		status, body, header := doRequest(h, "POST", "/v1/batch"+row.query, row.body)
		if status != row.status || !strings.Contains(body, row.want) || header.Get("Age") != row.age {
			t.Errorf("batch %s %s: got %d %s %v, want %d %s with Age %q",
				row.query, row.body, status, body, header, row.status, row.want, row.age)
		}
	}
}
