package migrate

import (
	"errors"
	"net/http/httptest"
	"testing"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/auth/authtest"
)

// withToken returns a client that reaches the cluster's data with a token for the tenants t and
// quipu.NodeTenant.
func (c *cluster) withToken() *client.Client {
	tokens := authtest.New(c.t)
	tokens.Put(auth.Token{Name: "limited", Permission: auth.Admin, Tenants: []string{quipu.NodeTenant, "t"}})
	cfg := c.apiConfig
	cfg.Auth = tokens.Guard
	api, err := httpapi.New(cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	server := httptest.NewServer(api.Handler())
	c.t.Cleanup(server.Close)
	cl, err := client.New(client.Config{Servers: []string{server.URL}, Token: tokens.Secret("limited"), NoIDs: true})
	if err != nil {
		c.t.Fatal(err)
	}
	return cl
}

// TestTokenForSomeTenants checks that a migration of all tenants fails if a token hides some of them.
func TestTokenForSomeTenants(t *testing.T) {
	from, to := newEmbedded(t), newEmbedded(t)
	from.mustDo(setCounter("t", "a", 1))
	for name, test := range map[string]struct {
		hidden *cluster
		cfg    Config
	}{
		"source": {from, Config{From: from.withToken(), To: to.Client, SkipRequestIDs: true}},
		"target": {to, Config{From: from.Client, To: to.withToken(), SkipRequestIDs: true, Mirror: true}},
	} {
		test.hidden.mustDo(setCounter("hidden", "a", 1))
		if _, err := Run(t.Context(), test.cfg); !errors.Is(err, quipu.ErrForbidden) {
			t.Errorf("%s: got %v, want ErrForbidden", name, err)
		}
		test.cfg.Tenants = []string{"t"}
		if _, err := Run(t.Context(), test.cfg); err != nil {
			t.Errorf("%s, with the tenants listed: %v", name, err)
		}
		test.hidden.mustDo(client.Op{Kind: client.KindDelete, Tenant: "hidden", Name: "a"})
	}
}
