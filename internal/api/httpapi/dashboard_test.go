package httpapi

import (
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/auth/authtest"
)

func TestGetToken(t *testing.T) {
	f := authtest.New(t)
	secured := newSecuredServer(t, f, nil)
	open := newSecuredServer(t, f, func(cfg *Config) { cfg.Auth = nil })
	for _, c := range []struct {
		server       securedServer
		caller, want string
	}{
		{secured, "read-t", `{"name":"read-t","tenants":["t"],"allTenants":false}`},
		{secured, "admin-all", `{"name":"admin-all","tenants":[],"allTenants":true}`},
		{open, "read-t", `{"tenants":[],"allTenants":true}`},
	} {
		if _, body, _ := c.server.do(c.caller, "GET", "/v1/token", ""); strings.TrimSpace(body) != c.want {
			t.Errorf("%s: got %s, want %s", c.caller, body, c.want)
		}
	}
}
