package httpapi

import (
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/auth/authtest"
	"github.com/quipudb/quipu/internal/naming"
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

// TestHiddenNamesAccess checks that hidden names need the same permissions as other names, and that a token for
// specific tenants can list a tenant that has only hidden names.
func TestHiddenNamesAccess(t *testing.T) {
	s := newSecuredServer(t, authtest.New(t), nil)
	const write = `[{"op":"add","tenant":"other","name":"\u0001c"}]`
	for _, step := range []struct {
		caller string
		exchange
	}{
		{"read-other", exchange{"GET", "/v1/tenants", "", 200, `"tenants":[]`}},
		{"read-other", exchange{"POST", "/v1/batch?hidden=true", write, 403, ""}},
		{"write-t", exchange{"POST", "/v1/batch?hidden=true", write, 403, ""}},
		{"write-other", exchange{"POST", "/v1/batch?hidden=true", write, 200, `"value":1,`}},
		{"read-other", exchange{"GET", "/v1/tenants", "", 200, `"tenants":["other"]`}},
	} {
		if status, got, _ := s.do(step.caller, step.method, step.path, step.body); status != step.status || !strings.Contains(got, step.want) {
			t.Errorf("%+v: got %d %s", step, status, got)
		}
	}
}
