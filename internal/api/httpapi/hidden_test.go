package httpapi

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/auth/authtest"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

// TestHiddenNames checks that only ?hidden=true reaches hidden names, and that deleting the tenant deletes them.
func TestHiddenNames(t *testing.T) {
	const (
		tenant = "/v1/tenants/default"
		writes = `[{"op":"add","name":"\u0001c","delta":1.5},{"op":"addItem","name":"\u0001s/x","item":"i"}]`
		read   = `[{"op":"get","name":"\u0001c"}]`
	)
	getLong := func(size int) string { return `[{"op":"get","name":"\u0001` + strings.Repeat("x", size-1) + `"}]` }
	expectExchanges(t, []exchange{
		{"POST", "/v1/batch", writes, 400, `"field":"0/name"`},
		{"POST", "/v1/batch?hidden=false", writes, 400, `"field":"0/name"`},
		{"POST", "/v1/batch?hidden=true&atomic=true", writes, 200, `"value":1.5`},
		{"POST", "/v1/batch", read, 400, `"field":"0/name"`},
		{"POST", "/v1/batch?hidden=true", read, 200, `"value":1.5`},
		{"POST", "/v1/batch?hidden=true", getLong(naming.MaxHiddenBytes), 200, `"old":0}`},
		{"POST", "/v1/batch?hidden=true", getLong(naming.MaxHiddenBytes + 1), 400, `"field":"0/name"`},
		{"POST", "/v1/batch?hidden=true", `[{"op":"add","name":"\u0001\u0001"}]`, 400, `"field":"0/name"`},
		{"POST", "/v1/batch?hidden=true", `[{"op":"add","name":"c","tenant":"\u0001"}]`, 400, `"field":"0/tenant"`},
		{"POST", "/v1/batch?hidden=true", `[{"op":"add","name":"\u0001c","tenant":"_node"}]`, 403, `reserved`},
		{"GET", tenant + "/counters/%01c", "", 400, `"field":"name"`},
		{"GET", tenant + "/counters/%01c?hidden=true", "", 400, `"field":"hidden"`},
		{"GET", tenant + "/counters", "", 200, `"counters":[]`},
		{"GET", tenant + "/counters?prefix=%01", "", 200, `"counters":[]`},
		{"GET", tenant + "/counters?cursor=AQ", "", 200, `"counters":[]`},
		{"GET", tenant + "/sets", "", 200, `"sets":[]`},
		{"GET", tenant + "/sets/%01s%2Fx/items", "", 400, `"field":"name"`},
		{"GET", tenant + "/counters?hidden=true", "", 400, `"field":"hidden"`},
		{"GET", "/v1/tenants", "", 200, `"tenants":["default"]`},
		{"DELETE", tenant, "", 200, ``},
		{"GET", "/v1/tenants", "", 200, `"tenants":[]`},
		{"POST", "/v1/batch?hidden=true", `[{"op":"add","name":"visible"}]`, 200, `"value":1`},
		{"POST", "/v1/batch?hidden=true", read, 200, `"value":0`},
	})
}

// TestHiddenSums checks that an administrator can read and delete packed sums, but cannot change a sum
// without its cells.
func TestHiddenSums(t *testing.T) {
	s := newSecuredServer(t, authtest.New(t), func(cfg *Config) {
		var list store.FieldList
		list.Add([]byte("f"), store.Cell{Index: 3, Value: quipu.Int(42)})
		ops := []store.Op{list.Op(store.OpAddCells, "t", naming.HiddenPrefix+"sums")}
		cfg.Backend.Do(t.Context(), ops, nil, make([]store.Result, 1))
	})
	for _, step := range []struct{ op, want string }{
		{`"get"`, "wrong-kind"},
		{`"count"`, "wrong-kind"},
		{`"set","value":1`, "wrong-kind"},
		{`"addItem","item":"f"`, "wrong-kind"},
		{`"addField","field":"f"`, "wrong-kind"},
		{`"setField","field":"f","value":1`, "wrong-kind"},
		{`"addCells"`, `"field":"0/op"`},
		{`"getField","field":"f"`, `"value":42`},
		{`"delete"`, `"old":1`},
	} {
		body := `[{"tenant":"t","name":"\u0001sums","op":` + step.op + `}]`
		_, got, _ := s.do("admin-t", "POST", "/v1/batch?hidden=true", body)
		if !strings.Contains(got, step.want) {
			t.Errorf("%s: got %s, want %s", step.op, got, step.want)
		}
	}
}

// TestTenantWithOnlyHiddenNames checks that a token for specific tenants can list such a tenant.
func TestTenantWithOnlyHiddenNames(t *testing.T) {
	s := newSecuredServer(t, authtest.New(t), nil)
	for _, want := range []string{`"tenants":[]`, `"tenants":["other"]`} {
		if _, got, _ := s.do("read-other", "GET", "/v1/tenants", ""); !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
		s.do("admin-other", "POST", "/v1/batch?hidden=true", `[{"op":"add","tenant":"other","name":"\u0001c"}]`)
	}
}

// TestHiddenWritesAudit checks that each token has its own limit on audit records.
func TestHiddenWritesAudit(t *testing.T) {
	s := newSecuredServer(t, authtest.New(t), nil)
	expect := func(caller string, batches, records int, want string) {
		t.Helper()
		const add = `{"op":"add","tenant":"t","name":"\u0001c"}`
		for range batches {
			s.do(caller, "POST", "/v1/batch?hidden=true", "["+add+","+add+"]")
		}
		if log := s.TakeLog(); strings.Count(log, want+"\n") != records {
			t.Errorf("%s: got the log %q, want %d records with %q", caller, log, records, want)
		}
	}
	expect("admin-t", 25, 20, "result=200 suppressed=0")
	expect("admin-all", 1, 1, "result=200 suppressed=0")
	s.Advance(time.Hour)
	expect("admin-t", 1, 1, "result=200 suppressed=5")
}

// TestRoutesDoNotReachHiddenNames puts existing hidden names into the example request of each route,
// in place of each name, item or subject in turn. No response may show them, and they must not change.
func TestRoutesDoNotReachHiddenNames(t *testing.T) {
	const secret = "7654321098" // the value or member of each name
	s := newSecuredServer(t, authtest.New(t), nil)
	batch := func(ops string) string {
		ops = strings.NewReplacer("@", `"tenant":"t","name":"\u0001known`, "$", secret).Replace(ops)
		status, body, _ := s.do("admin-t", "POST", "/v1/batch?hidden=true&atomic=true", ops)
		if status != 200 {
			t.Fatalf("%s: got %d %s", ops, status, body)
		}
		return body
	}
	batch(`[{"op":"set",@C","value":$},{"op":"addItem",@S","item":"$"},{"op":"setField",@H","field":"f","value":$}]`)
	const read = `[{"op":"get",@C"},{"op":"count",@S"},{"op":"getField",@H","field":"f"}]`
	before := batch(read)

	bodyName := regexp.MustCompile(`("name"):"\w+"`)
	for _, route := range s.routeTable() {
		example, ok := examples[route.id]
		if !ok || !strings.HasPrefix(example.path, "/v1/tenants/t/") && route.request == nil {
			continue
		}
		expect := func(path, body string, mustFail bool) {
			status, got, _ := s.do("admin-t", route.method, path, body)
			shown := status == 200 && (mustFail || strings.Contains(got, "u0001known"))
			if shown || strings.Contains(got, secret) || batch(read) != before {
				t.Fatalf("%s %s %s reached a hidden name: %d %s", route.method, path, body, status, got)
			}
		}
		path, query, _ := strings.Cut(example.path, "?")
		for _, extra := range []string{"", "&prefix=%01", "&cursor=AQ", "&hidden=true"} {
			expect(path+"?"+query+extra, example.body, false)
		}
		for _, name := range []string{"knownC", "knownS", "knownH"} {
			expect(path+"?name=%01"+name, example.body, false)
			expect(example.path, bodyName.ReplaceAllString(example.body, `$1:"\u0001`+name+`"`), false)
			for i, part := range strings.Split(route.path, "/") {
				if strings.HasPrefix(part, "{") {
					segments := strings.Split(path, "/")
					segments[i] = "%01" + name
					target := strings.Join(segments, "/") + "?" + query
					expect(target, example.body, true)
					expect(target+"&hidden=true", example.body, true)
				}
			}
		}
	}
}
