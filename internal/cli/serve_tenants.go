package cli

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
)

// tenantLimitFlags configure the optional per-tenant limits.
type tenantLimitFlags struct {
	TenantRateLimit tenantLimits `help:"Operations per second on this node." env:"QUIPU_TENANT_RATE_LIMIT" placeholder:"LIMITS" reload:""`
	TenantMaxNames  tenantLimits `help:"Number of counters, sets and hashes." env:"QUIPU_TENANT_MAX_NAMES" placeholder:"LIMITS" reload:""`
}

// tenantLimits is a flag value such as "acme=5000,batch=unlimited,*=1000". A limit without a tenant is the
// default, like "*". A repeated flag adds entries.
type tenantLimits limit.PerTenant

// UnmarshalText implements encoding.TextUnmarshaler.
func (l *tenantLimits) UnmarshalText(text []byte) error {
	for _, entry := range kong.SplitEscaped(string(text), ',') {
		tenant, value := limit.AnyTenant, entry
		if i := strings.LastIndexByte(entry, '='); i >= 0 { // a tenant's name may contain "="
			tenant, value = entry[:i], entry[i+1:]
		}
		if err := l.add(tenant, value); err != nil {
			return fmt.Errorf("invalid entry %q: %w", entry, err)
		}
	}
	return nil
}

func (l *tenantLimits) add(tenant, value string) error {
	if err := quipu.ValidateTenant(tenant); err != nil {
		return err
	}
	n, err := strconv.ParseInt(value, 10, 64)
	_, duplicate := (*l)[tenant]
	switch {
	case value != "unlimited" && (err != nil || n < 1):
		return quipu.Invalid("limit", `must be a positive integer or "unlimited", as in acme=5000,*=1000`)
	case tenant != strings.TrimSpace(tenant):
		return quipu.Invalid("tenant", "begins or ends with a space")
	case quipu.IsReserved(tenant):
		return quipu.Invalid("tenant", "is reserved and cannot be limited")
	case duplicate:
		return quipu.Invalid("tenant", "%q already has a limit", tenant)
	case *l == nil:
		*l = make(tenantLimits)
	}
	(*l)[tenant] = n
	return nil
}
