package registry

import (
	"strings"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Name is a counter or a set: what a tenant calls by that name. A node may hold millions, so it is
// one string, which its partitions share.
type Name struct{ id string }

// NewName returns a tenant's name. Tenants hold no zero bytes.
func NewName(tenant, name string) Name { return Name{tenant + separator + name} }

// NameOf returns the name that an operation is on. It may be kept when the operation has ended.
func NameOf(op *quipu.Op) Name { return NewName(op.Tenant, op.Name) }

const separator = "\x00"

// ParseName returns the name whose partition has that ID.
func ParseName(id string) (n Name, ok bool) { return Name{id}, strings.Contains(id, separator) }

// Key returns the name's partition in a family.
func (n Name) Key(family byte) table.Key { return table.Key{Family: family, ID: n.id} }

// Tenant returns whose name it is.
func (n Name) Tenant() string {
	tenant, _, _ := strings.Cut(n.id, separator)
	return tenant
}

// Of reports whether it is a name of that tenant.
func (n Name) Of(tenant string) bool {
	return len(n.id) > len(tenant) && n.id[len(tenant)] == separator[0] && n.id[:len(tenant)] == tenant
}

// Name returns what the tenant calls it.
func (n Name) Name() string {
	_, name, _ := strings.Cut(n.id, separator)
	return name
}

// Namer makes names with few allocations. Those that it has made together stay in memory together.
type Namer struct{ room strings.Builder }

// Name returns what NewName does.
func (m *Namer) Name(tenant, name string) Name {
	from := m.room.Len()
	m.room.WriteString(tenant)
	m.room.WriteString(separator)
	m.room.WriteString(name)
	return Name{m.room.String()[from:]}
}

// Clone returns the name in memory of its own.
func (n Name) Clone() Name { return Name{strings.Clone(n.id)} }
