// Package authtest provides the tokens and the expected results for tests of access control.
package authtest

import (
	"bytes"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/auth"
)

// Allowed is a space-separated list of the callers that may perform an operation on the tenant "t". The
// lists are written out by hand, so that they do not depend on the rules under test. A valid token is
// named after its permission and its tenant: t, other, node (quipu.NodeTenant) or all.
type Allowed string

// The lists that routes and commands can have.
const (
	ClusterAdmins Allowed = "admin-all"
	TenantAdmins  Allowed = "admin-all admin-t"
	Writers       Allowed = "admin-all admin-t write-all write-t"
	Readers       Allowed = "admin-all admin-t write-all write-t read-all read-t"
	Monitors      Allowed = "admin-all admin-node write-all write-node read-all read-node"
	ValidTokens           = Readers + " admin-other write-other read-other admin-node write-node read-node"
	Everyone              = ValidTokens + " missing unknown expired revoked"
)

// Names returns the callers in the list.
func (a Allowed) Names() []string { return strings.Fields(string(a)) }

// Has reports whether the list contains the named caller.
func (a Allowed) Has(name string) bool { return slices.Contains(a.Names(), name) }

// Fixture is a Guard with a token for each caller in Everyone, a fake clock and a log. The tokens "expired"
// and "revoked" are administrators of the cluster until Invalidate is called.
type Fixture struct {
	Guard *auth.Guard

	t       testing.TB
	tokens  map[string]auth.Token
	secrets map[string]string
	set     atomic.Pointer[auth.Set]
	elapsed atomic.Int64 // nanoseconds since start

	mu  sync.Mutex
	log bytes.Buffer
}

var start = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

// New returns a Fixture. When the test ends, it checks that the log contains no secret.
func New(t testing.TB) *Fixture {
	f := &Fixture{
		t:       t,
		tokens:  map[string]auth.Token{},
		secrets: map[string]string{"unknown": new(auth.Token).GenerateSecret()},
	}
	f.Guard = auth.NewGuard(auth.Config{
		Tokens: f.set.Load,
		Logger: slog.New(slog.NewTextHandler(logWriter{f}, &slog.HandlerOptions{Level: slog.LevelError})),
		Now:    func() time.Time { return start.Add(time.Duration(f.elapsed.Load())) },
	})
	tenants := map[string][]string{"t": {"t"}, "other": {"other"}, "node": {quipu.NodeTenant}}
	for _, name := range ValidTokens.Names() {
		permission, scope, _ := strings.Cut(name, "-")
		f.Put(auth.Token{
			Name: name, Permission: auth.Permission(permission), Tenants: tenants[scope], AllTenants: scope == "all",
		})
	}
	f.Restore()
	t.Cleanup(func() { f.TakeLog() })
	return f
}

// Secret returns the secret of a caller, which is empty for "missing".
func (f *Fixture) Secret(name string) string { return f.secrets[name] }

// Put adds a token or, if its name exists, changes the token and keeps its secret.
func (f *Fixture) Put(token auth.Token) {
	if token.SHA256 = f.tokens[token.Name].SHA256; token.SHA256 == "" {
		f.secrets[token.Name] = token.GenerateSecret()
	}
	f.tokens[token.Name] = token
	f.publish()
}

// Revoke removes a token.
func (f *Fixture) Revoke(name string) {
	delete(f.tokens, name)
	f.publish()
}

func (f *Fixture) publish() {
	set, err := auth.NewSet(slices.Collect(maps.Values(f.tokens)))
	if err != nil {
		f.t.Fatal(err)
	}
	f.set.Store(set)
}

// Advance moves the clock forward.
func (f *Fixture) Advance(d time.Duration) { f.elapsed.Add(int64(d)) }

// Restore makes the tokens "expired" and "revoked" valid.
func (f *Fixture) Restore() {
	expires := start.Add(time.Duration(f.elapsed.Load()) + time.Hour)
	f.Put(auth.Token{Name: "expired", Permission: auth.Admin, AllTenants: true, Expires: expires})
	f.Put(auth.Token{Name: "revoked", Permission: auth.Admin, AllTenants: true})
}

// Invalidate makes the named token invalid if it is "expired" or "revoked".
func (f *Fixture) Invalidate(name string) {
	switch name {
	case "expired":
		f.Advance(time.Hour)
	case "revoked":
		f.Revoke(name)
	}
}

// TakeLog returns and clears the log. It fails the test if the log contains a secret.
func (f *Fixture) TakeLog() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	log := f.log.String()
	f.log.Reset()
	for name, secret := range f.secrets {
		if strings.Contains(log, secret[len(secret)/2:]) {
			f.t.Errorf("the log contains the secret of %s: %s", name, log)
		}
	}
	return log
}

type logWriter struct{ *Fixture }

func (w logWriter) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.log.Write(p)
}
