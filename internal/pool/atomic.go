package pool

import (
	"fmt"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// AtomicLimits restricts the operations that can be applied as one unit. The zero value restricts nothing.
type AtomicLimits struct {
	// Sharded is true if a unit must stay within one tenant and within Bytes. The rule refers to tenants,
	// not shards, so that a request's validity does not depend on how its tenants hash.
	Sharded bool
	// Bytes is the maximum encoded size of a unit, including its groups.
	Bytes int
}

// Check returns a *quipu.Error that names the violated rule if ops and their groups cannot be applied as one
// unit. Its code is CodeUnsupported or CodeTooLarge.
func (l AtomicLimits) Check(ops []store.Op, groups []store.Group) error {
	if !l.Sharded || len(ops) == 0 {
		return nil
	}
	tenant := ops[0].Tenant
	for i := range ops {
		if ops[i].Kind == store.OpDropAll {
			return &quipu.Error{
				Code:    quipu.CodeUnsupported,
				Message: "FLUSHALL cannot be part of a transaction on a table store, which limits a transaction to one tenant",
			}
		}
		if ops[i].Tenant != tenant {
			return errSpansTenants(tenant, ops[i].Tenant)
		}
	}
	for i := range groups {
		for _, w := range groups[i].Watches {
			if w.Tenant != tenant {
				return errSpansTenants(tenant, w.Tenant)
			}
		}
	}
	if size := encodedSize(ops, groups); size > l.Bytes {
		message := fmt.Sprintf("too large to apply atomically: %d operations take %d bytes, "+
			"and the limit on a table store is %d; send fewer at a time", len(ops), size, l.Bytes)
		return &quipu.Error{Code: quipu.CodeTooLarge, Message: message}
	}
	return nil
}

func errSpansTenants(a, b string) error {
	return &quipu.Error{Code: quipu.CodeUnsupported, Message: fmt.Sprintf(
		"an atomic batch or transaction is limited to one tenant on a table store, but this one uses %q and %q", a, b)}
}

// encodedSize returns an upper bound on the number of bytes that ops and groups add to a batch.
func encodedSize(ops []store.Op, groups []store.Group) int {
	size := 0
	for i := range ops {
		size += store.MaxEncodedOpSize(&ops[i])
	}
	for i := range groups {
		size += store.MaxEncodedGroupSize(&groups[i])
	}
	return size
}

// AtomicLimits returns the zero value, because a Pool applies every submission as one unit.
func (p *Pool) AtomicLimits() AtomicLimits { return AtomicLimits{} }
