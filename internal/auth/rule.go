package auth

import (
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// Rule is the access that a route or command requires. The zero Rule denies everyone.
type Rule uint8

const (
	// Public requires no token.
	Public Rule = iota + 1
	// AnyToken requires a valid token. If the request accesses tenants, each access must be checked too.
	AnyToken
	// AnyWriter is like AnyToken, and requires the write permission.
	AnyWriter
	// TenantRead requires the read permission for the tenant.
	TenantRead
	// TenantWrite requires the write permission for the tenant.
	TenantWrite
	// TenantAdmin requires the admin permission for the tenant.
	TenantAdmin
	// Monitor requires the read permission for quipu.NodeTenant, which holds the nodes' statistics.
	Monitor
	// ClusterAdmin requires the admin permission for all tenants.
	ClusterAdmin
)

// IsAdmin reports whether the rule protects an administrative action, which must be audited.
func (r Rule) IsAdmin() bool { return r == TenantAdmin || r == ClusterAdmin }

// RuleFor returns the rule for an operation. Kinds that only stores create get the zero Rule.
func RuleFor(kind store.Kind) Rule {
	switch {
	case kind.IsRead():
		return TenantRead
	case kind.Accepts(store.ArgName):
		return TenantWrite
	case kind == store.OpDropTenant:
		return TenantAdmin
	case kind == store.OpDropAll:
		return ClusterAdmin
	}
	return 0
}

var requirements = [...]string{
	0:            "an access rule, which is missing",
	Public:       "no token",
	AnyToken:     "a valid token",
	AnyWriter:    "a token with the write permission",
	TenantRead:   "a token with the read permission for the tenant",
	TenantWrite:  "a token with the write permission for the tenant",
	TenantAdmin:  "a token with the admin permission for the tenant",
	Monitor:      "a token with the read permission for the tenant " + quipu.NodeTenant,
	ClusterAdmin: "a token with the admin permission for all tenants",
}

// Requirement describes the rule for error messages and documentation, as in "a valid token".
func (r Rule) Requirement() string { return requirements[r] }
