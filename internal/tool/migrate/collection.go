package migrate

import (
	"context"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/internal/store"
)

// collection describes a kind of name that has members: an item set or a hash. An item is a member whose value is 0.
type collection struct {
	kind           store.NameKind
	noun           string // for a member
	listNames      func(context.Context, *client.Client) listing
	listMembers    func(ctx context.Context, c *client.Client, name string) listing
	names, members *int64 // in migration.totals
}

func (m *migration) collections() []*collection {
	return []*collection{
		{store.KindItems, "item", listSets, listItems, &m.totals.Sets, &m.totals.Items},
		{store.KindHash, "field", listHashes, listFields, &m.totals.Hashes, &m.totals.Fields},
	}
}

// membersOf lists the members of e, which may be nil. It asks the cluster only if e does not include them.
func (c *collection) membersOf(ctx context.Context, cluster *client.Client, e *entry) listing {
	if e == nil {
		return emptyListing
	}
	if len(e.members) == 0 {
		return c.listMembers(ctx, cluster, e.name)
	}
	return func(yield func(entry, error) bool) {
		for _, member := range e.members {
			if !yield(member, nil) {
				return
			}
		}
	}
}

// visitCollection checks, copies or verifies one item set or hash, and its TTL. Either source or target may be nil.
func (m *migration) visitCollection(ctx context.Context, c *collection, source, target *entry) error {
	name := nameOf(source, target)
	if source == nil {
		switch {
		case m.phase == Copying && m.mayWrite(target):
			return m.deleteIfUnchanged(ctx, target)
		case m.phase == Copying, m.phase == Checking && m.cfg.Mirror, expiresSoon(source, target):
			return nil
		}
		m.reportEntry(name, "a %v of %v %ss only in the target", c.kind, target.value, c.noun)
		return nil
	}

	m.countName(c.names, name)
	if m.phase == Checking && m.mayWrite(target) { // no member can conflict
		m.count(c.members, name, source.value.Floor())
		if target == nil {
			return m.queueKindCheck(ctx, name, c.kind)
		}
		return nil
	}

	// The target's name can lose its TTL during the copy: it can expire or lose its last member, and then be created
	// again. Therefore the TTL is set after any change.
	changed := false
	err := mergeJoin(c.membersOf(ctx, m.from, source), c.membersOf(ctx, m.to, target), func(sourceMember, targetMember *entry) error {
		if sourceMember != nil {
			m.count(c.members, name, 1)
		}
		switch {
		case sameEntry(sourceMember, targetMember):
		case m.phase == Copying && m.mayWrite(targetMember):
			changed = true
			return m.copyMember(ctx, c, name, sourceMember, targetMember)
		case m.phase == Copying, expiresSoon(source, target):
		case m.phase == Checking && m.mayWrite(targetMember):
			// A missing member is not a conflict: an earlier run may have been interrupted.
		default:
			m.reportMember(c, name, sourceMember, targetMember)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return m.visitTTL(ctx, c, source, target, changed)
}

// copyMember writes the difference between two members, either of which may be nil.
func (m *migration) copyMember(ctx context.Context, c *collection, name string, source, target *entry) error {
	op := client.Op{Kind: client.KindAddItem, Tenant: m.tenant, Name: name, Member: nameOf(source, target)}
	switch {
	case c.kind == store.KindHash && source == nil:
		op.Kind = client.KindRemoveField
		return m.writer.putGuarded(ctx, op)
	case c.kind == store.KindHash && target != nil:
		op.Kind, op.Value = client.KindSetField, source.value
		return m.writer.putGuarded(ctx, op)
	case c.kind == store.KindHash:
		op.Kind, op.Value = client.KindSetField, source.value
		op.IfNew = true
	case source == nil:
		op.Kind = client.KindRemoveItem
	}
	return m.writer.put(ctx, op)
}

func (m *migration) reportMember(c *collection, name string, source, target *entry) {
	switch {
	case source == nil:
		m.reportEntry(name, "%s %q only in the target", c.noun, target.name)
	case target == nil:
		m.reportEntry(name, "%s %q only in the source", c.noun, source.name)
	default:
		m.reportEntry(name, "%s %q is %v in the source, %v in the target", c.noun, source.name, source, target)
	}
}

// visitTTL checks, copies or verifies the TTL of a set or hash. changed is true if the pass has written to its members.
func (m *migration) visitTTL(ctx context.Context, c *collection, source, target *entry, changed bool) error {
	ttlMatches := sameExpiry(source, target) && (!changed || source.ttlMs == 0)
	if ttlMatches || expiresSoon(source, target) && m.phase != Copying {
		return nil
	}
	// A missing TTL is not a conflict: an interrupted run may have copied only the members.
	maySetTTL := m.mayWrite(target) || target.ttlMs == 0 || sameExpiry(source, target)
	switch {
	case m.phase == Copying && maySetTTL:
		// The members must be written first, because only an existing name can be given a TTL.
		op := client.Op{Kind: client.KindExpire, Tenant: m.tenant, Name: source.name}
		copyExpiry(&op, source, target)
		return m.writer.putGuarded(ctx, op)
	case m.phase == Copying, m.phase == Checking && maySetTTL:
		return nil
	}
	m.reportEntry(source.name, "a %v that %s in the source, and %s in the target", c.kind, source.describeTTL(), target.describeTTL())
	return nil
}
