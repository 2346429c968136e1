package store

import (
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/naming"
)

// FixZoneOps returns the operations that create a tenant's naming.CalendarHash, which must be absent.
func FixZoneOps(tenant, zone string) []Op {
	hash := Op{Kind: OpSetField, Tenant: tenant, Name: naming.CalendarHash}
	name := hash
	hash.Member, hash.Value = naming.ZoneField, quipu.Int(naming.ZoneHash(zone))
	name.Member = naming.ZoneNamePrefix + zone
	return []Op{hash, name}
}
