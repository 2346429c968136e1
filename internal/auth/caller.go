package auth

import (
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// Guard holds a node's tokens and audit log. It is safe for concurrent use.
type Guard struct {
	tokens func() *Set // nil if authentication is off
	logger *slog.Logger
	now    func() time.Time

	// unrestricted is the token of every caller if authentication is off, and nil otherwise.
	unrestricted *entry

	failures, denials atomic.Uint64
	anonymousLog      logLimits
}

// Config configures a Guard. With the zero Config, authentication is off.
type Config struct {
	// Tokens returns the current tokens. It is called for every request, and must return the same pointer
	// until they change. If Tokens is nil, authentication is off and every caller is an administrator.
	Tokens func() *Set
	Logger *slog.Logger
	Now    func() time.Time
}

// NewGuard returns a Guard.
func NewGuard(cfg Config) *Guard {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	g := &Guard{tokens: cfg.Tokens, logger: cfg.Logger, now: cfg.Now}
	if !g.Enabled() {
		g.unrestricted = &entry{Token: Token{Name: "-", AllTenants: true}, level: Admin.level()} // "-" is not a valid name
	}
	return g
}

// Enabled reports whether authentication is on.
func (g *Guard) Enabled() bool { return g.tokens != nil }

// Caller is the client of one HTTP request or RESP connection. It is not safe for concurrent use.
type Caller struct {
	guard *Guard
	addr  string
	token *entry // nil unless the caller is authenticated
	set   *Set   // the Set that token came from
	// rejected is the name of the last token that was revoked or had expired, for the log.
	rejected string
}

// NewCaller returns the Caller for a client at the given network address, without a token.
func (g *Guard) NewCaller(addr string) Caller {
	return Caller{guard: g, addr: addr, token: g.unrestricted}
}

// Login makes c use the token with the given secret, and reports whether the secret is valid. If it is
// not, c keeps its previous token. Authentication must be on.
func (c *Caller) Login(secret string) bool {
	c.rejected = ""
	hash, ok := hashSecret(secret)
	if !ok {
		return false
	}
	set := c.guard.tokens()
	token := set.byHash[hash]
	if token == nil {
		return false
	}
	if c.guard.expired(token) {
		c.rejected = token.Name
		return false
	}
	c.token, c.set = token, set
	return true
}

// Logout returns c to its initial state.
func (c *Caller) Logout() { *c = c.guard.NewCaller(c.addr) }

// Refresh applies changes to c's token. If the token was revoked or has expired, c is unauthenticated
// until the next Login. Refresh usually costs one atomic load, and a clock read if the token expires.
func (c *Caller) Refresh() {
	if c.set == nil {
		return
	}
	name := c.token.Name
	if set := c.guard.tokens(); set != c.set {
		c.token, c.set = set.byHash[c.token.hash], set
	}
	if c.token == nil || c.guard.expired(c.token) {
		c.token, c.set, c.rejected = nil, nil, name
	}
}

func (g *Guard) expired(token *entry) bool {
	return !token.Expires.IsZero() && token.Expired(g.now()) // avoids reading the clock
}

// Check decides whether c meets a rule. Only the rules named Tenant* use tenant. It returns quipu.CodeOK,
// quipu.CodeUnauthenticated or quipu.CodeForbidden. The result never depends on stored data, so a denial
// does not reveal whether a tenant exists.
func (c *Caller) Check(rule Rule, tenant string) quipu.Code {
	if rule == Public {
		return quipu.CodeOK
	}
	t := c.token
	if t == nil {
		return quipu.CodeUnauthenticated
	}
	allowed := false
	switch rule {
	case AnyToken:
		allowed = true
	case AnyWriter:
		allowed = t.level >= Write.level()
	case TenantRead:
		allowed = t.hasTenant(tenant)
	case TenantWrite:
		allowed = t.level >= Write.level() && t.hasTenant(tenant)
	case TenantAdmin:
		allowed = t.level >= Admin.level() && t.hasTenant(tenant)
	case Monitor:
		allowed = t.hasTenant(quipu.NodeTenant)
	case ClusterAdmin:
		allowed = t.level >= Admin.level() && t.AllTenants
	}
	if !allowed {
		return quipu.CodeForbidden
	}
	return quipu.CodeOK
}

// Authenticated reports whether c has a valid token, or needs none.
func (c *Caller) Authenticated() bool { return c.token != nil }

// TokenName returns the name of c's token. It is empty if c has no token or authentication is off.
func (c *Caller) TokenName() string {
	if c.set == nil {
		return ""
	}
	return c.token.Name
}

// MemoryOwner returns the name under which c's requests share a limit of memory. It is empty if c may use all tenants.
func (c *Caller) MemoryOwner() string {
	if c.token == nil || c.token.AllTenants {
		return ""
	}
	return c.token.Name
}

// Tenants returns the sorted tenants that c may read, or all = true. The slice must not be modified.
func (c *Caller) Tenants() (tenants []string, all bool) {
	if c.token == nil {
		return nil, false
	}
	return c.token.sortedTenants, c.token.AllTenants
}

// DefaultTenant returns the tenant of c's token if it has exactly one, and quipu.DefaultTenant otherwise. It
// does not choose from a list, because a change to the list would then redirect writes to another tenant.
func (c *Caller) DefaultTenant() string {
	if c.token == nil || len(c.token.Tenants) != 1 {
		return quipu.DefaultTenant
	}
	return c.token.Tenants[0]
}
