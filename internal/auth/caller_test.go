package auth_test

import (
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/auth/authtest"
	"github.com/quipudb/quipu/internal/store"
)

func login(t testing.TB, f *authtest.Fixture, name string) *auth.Caller {
	t.Helper()
	c := f.Guard.NewCaller("client:1")
	if !c.Login(f.Secret(name)) {
		t.Fatalf("cannot log in as %s", name)
	}
	return &c
}

func TestDeniedByDefault(t *testing.T) {
	if code := new(auth.Caller).Check(auth.AnyToken, "t"); code != quipu.CodeUnauthenticated {
		t.Errorf("zero Caller: got %v, want unauthenticated", code)
	}
	withoutAuth := auth.NewGuard(auth.Config{}).NewCaller("")
	for _, c := range []*auth.Caller{login(t, authtest.New(t), "admin-all"), &withoutAuth} {
		for _, rule := range []auth.Rule{
			0, 200, auth.RuleFor(0), auth.RuleFor(store.OpSweep), auth.RuleFor(store.OpEffects),
		} {
			if code := c.Check(rule, "t"); code != quipu.CodeForbidden {
				t.Errorf("rule %d: got %v, want forbidden", rule, code)
			}
		}
	}
}

func TestTenantsMatchExactly(t *testing.T) {
	f := authtest.New(t)
	f.Put(auth.Token{Name: "a", Permission: auth.Admin, Tenants: []string{"shop", "*", "a"}})
	c := login(t, f, "a")
	for tenant, want := range map[string]bool{
		"shop": true, "*": true, "a": true, "": false, "sho": false, "shop2": false, "Shop": false,
	} {
		if got := c.Check(auth.TenantRead, tenant) == quipu.CodeOK; got != want {
			t.Errorf("tenant %q: got allowed = %v, want %v", tenant, got, want)
		}
	}
}

// TestRefresh checks that changes apply to a caller that is logged in. A token that becomes valid again
// needs a new login. Otherwise, a pipelined MULTI could be rejected and the commands after it accepted.
func TestRefresh(t *testing.T) {
	f := authtest.New(t)
	c := login(t, f, "expired")
	expect := func(step string, want quipu.Code) {
		t.Helper()
		c.Refresh()
		if got := c.Check(auth.TenantWrite, "t"); got != want {
			t.Errorf("%s: got %v, want %v", step, got, want)
		}
	}
	f.Advance(time.Hour - 1)
	expect("just before the expiry", quipu.CodeOK)
	f.Advance(1)
	expect("at the expiry", quipu.CodeUnauthenticated)
	f.Restore()
	expect("after an extension", quipu.CodeUnauthenticated)

	c = login(t, f, "write-t")
	f.Put(auth.Token{Name: "write-t", Permission: auth.Read, Tenants: []string{"t"}})
	expect("with a lower permission", quipu.CodeForbidden)
	f.Revoke("write-t")
	f.Put(auth.Token{Name: "write-t", Permission: auth.Write, Tenants: []string{"t"}})
	expect("with a new secret for the same name", quipu.CodeUnauthenticated)
}

// TestLogFlood checks that a flood of failures is counted but not logged, and hides neither the denials
// of another token nor administrative actions.
func TestLogFlood(t *testing.T) {
	f := authtest.New(t)
	anonymous, noisy := f.Guard.NewCaller("client:2"), login(t, f, "read-other")
	for range 1000 {
		anonymous.Denied(quipu.CodeUnauthenticated, auth.AnyToken, "auth", f.Secret("unknown"))
		noisy.Denied(quipu.CodeForbidden, auth.TenantWrite, "incr", "t")
	}
	login(t, f, "read-t").Denied(quipu.CodeForbidden, auth.TenantWrite, "del", "t")
	noisy.Denied(quipu.CodeForbidden, auth.TenantAdmin, "flushdb", "t")
	anonymous.Denied(quipu.CodeUnauthenticated, auth.ClusterAdmin, "backup", "")
	log := f.TakeLog()
	if got := strings.Count(log, "\n"); got != 43 {
		t.Errorf("got %d records, want 20 for each flood and 3 others:\n%s", got, log)
	}
	for _, want := range []string{"action=del target=t token=read-t client=client:1", "action=flushdb", "action=backup"} {
		if !strings.Contains(log, want) {
			t.Errorf("the log lacks %q", want)
		}
	}
	if got, want := f.Guard.Stats(), (auth.Stats{Failures: 1001, Denials: 1002}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	f.Advance(time.Minute + 1)
	anonymous.Denied(quipu.CodeUnauthenticated, auth.AnyToken, "auth", "")
	if log := f.TakeLog(); !strings.Contains(log, "suppressed=980") {
		t.Errorf("got log %q, want the number of suppressed records", log)
	}
}
