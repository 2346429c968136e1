package httpapi

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// cutOff is the store of a node that reaches no other.
type cutOff struct{ *pool.Pool }

var errAlone = &quipu.Error{Code: quipu.CodeNoMajority, Message: "this node reaches nobody"}

func (cutOff) Read(context.Context, []quipu.Op, []quipu.Result) error { return errAlone }
func (cutOff) List(context.Context, store.ListRequest) (store.ListPage, error) {
	return store.ListPage{}, errAlone
}
func (c cutOff) Stale() (store.Reader, time.Duration) {
	r, _ := c.Pool.Stale()
	return r, 1500*time.Millisecond + time.Microsecond
}

// TestStale: a node that is cut off refuses reads and says why, unless the caller
// takes a stale answer, which tells its age.
func TestStale(t *testing.T) {
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{})})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	s, err := New(Config{Backend: cutOff{p}})
	if err != nil {
		t.Fatal(err)
	}
	h := s.Handler()
	call(h, "POST", "/v1/tenants/t/counters/c/add", "")
	call(h, "POST", "/v1/tenants/t/sets/items/items", `{"items":["i"]}`)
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
		status, body, head := call(h, "GET", path, "")
		if status != 503 || !strings.Contains(body, "reaches nobody") || head.Get("Age") != "" {
			t.Errorf("%s: %d %s %v", path, status, body, head)
		}
		_, body, head = call(h, "GET", path+"?consistency=stale", "")
		if !strings.Contains(body, want) || head.Get("Age") != "2" || strings.HasPrefix(path, "/v1") && !strings.Contains(body, `"ageMs":1501`) {
			t.Errorf("%s, stale: %s %v; want %s", path, body, head, want)
		}
	}
	const reads, mixed = `[{"op":"get","tenant":"t","name":"c"},{"op":"get","tenant":"t","name":"none"}]`, `[{"op":"get","name":"c"},{"op":"add","name":"c"}]`
	for _, row := range []struct {
		query, body string
		status      int
		want, age   string
	}{
		{"", reads, 503, `"type":"urn:quipu:problem:no-majority"`, ""},
		{"?consistency=stale", reads, 200, `[{"outcome":"applied","value":1,`, "2"},
		{"?consistency=stale", mixed, 400, `not taken by a batch that writes`, ""},
		{"", mixed, 200, `"value":1`, ""},
	} {
		status, body, head := call(h, "POST", "/v1/batch"+row.query, row.body)
		if status != row.status || !strings.Contains(body, row.want) || head.Get("Age") != row.age {
			t.Errorf("batch %s %s: %d %s %v", row.query, row.body, status, body, head)
		}
	}
}
