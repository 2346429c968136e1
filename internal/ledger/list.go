package ledger

import (
	"bytes"
	"context"
	"math/rand/v2"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/tidwall/btree"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

// List returns one page of names, items or tenants as of a single point in time. To keep the lock hold
// short, it first scans the range without the lock to warm Pebble's block cache.
func (l *Ledger) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	l.mu.Lock()
	lower, upper, ok, err := l.listBounds(&req)
	if err != nil || !ok {
		l.mu.Unlock()
		return store.ListPage{}, err
	}
	db := l.acquireDB()
	l.mu.Unlock()
	maxScan := req.Limit
	if req.Kind != quipu.KindNone {
		maxScan = maxPageScan
	}
	err = warmBlockCache(ctx, db, lower, upper, maxScan)
	l.releaseDB()
	if err != nil {
		return store.ListPage{}, err
	}

	// Recompute the bounds: the tenant or item set may have been dropped while the lock was released.
	l.mu.Lock()
	defer l.mu.Unlock()
	if lower, upper, ok, err = l.listBounds(&req); err != nil || !ok {
		return store.ListPage{}, err
	}
	return l.buildPage(&req, lower, upper)
}

// listBounds returns the key range for req, or false if the range is empty. l.mu must be held.
func (l *Ledger) listBounds(req *store.ListRequest) (lower, upper []byte, ok bool, err error) {
	if err := l.checkUsable(); err != nil {
		return nil, nil, false, err
	}
	var prefix []byte
	switch req.Target {
	case store.ListTenants:
		prefix = []byte{PrefixTenant}
	default:
		t, err := l.readTenant(req.Tenant)
		if err != nil || t == nil || l.isDropped(t) {
			return nil, nil, false, err
		}
		prefix = appendNameKey(nil, t.keyspace, "")
		if req.Target == store.ListItems {
			s, err := l.currentState(t, req.Name)
			if err != nil || s.kind != quipu.KindItems {
				return nil, nil, false, err
			}
			prefix = appendItemKey(nil, t.keyspace, s.set, "")
		}
	}
	lower = append(append([]byte(nil), prefix...), max(req.Prefix, successor(req.After))...)
	upper = prefixEnd(append(append([]byte(nil), prefix...), req.Prefix...))
	return lower, upper, upper == nil || bytes.Compare(lower, upper) < 0, nil
}

// currentState returns a name's state without caching it. An expired name has the zero state.
func (l *Ledger) currentState(t *tenant, name string) (nameState, error) {
	var s nameState
	if index, ok := l.findCached(t, store.Hash(t.name, name), name); ok {
		s = l.cache.state(l.cache.entry(index))
	} else {
		var err error
		if s, err = l.readName(t.keyspace, name); err != nil {
			return s, err
		}
	}
	if l.isExpired(s.expireAt) {
		return nameState{}, nil
	}
	return s, nil
}

// successor returns the smallest string greater than s, or "" if s is empty.
func successor(s string) string {
	if s == "" {
		return ""
	}
	return s + "\x00"
}

// prefixEnd returns the exclusive upper bound of the keys that start with prefix, or nil if there is
// none. It modifies prefix.
func prefixEnd(prefix []byte) []byte {
	for i := len(prefix) - 1; i >= 0; i-- {
		if prefix[i] != 0xff {
			prefix[i]++
			return prefix[:i+1]
		}
	}
	return nil
}

// warmBlockCache scans the start of a key range, so that Pebble caches its blocks.
func warmBlockCache(ctx context.Context, db *pebble.DB, lower, upper []byte, maxScan int) error {
	it, err := db.NewIterWithContext(ctx, &pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return err
	}
	defer it.Close()
	n := 0
	for ok := it.First(); ok && n <= maxScan; ok = it.Next() {
		n++
	}
	return it.Error()
}

// maxPageScan limits the keys scanned for one page, so that a selective filter does not block Apply
// for long. At the limit the page ends early, and the next page continues the scan.
const maxPageScan = 4 * limit.ListPage

// buildPage merges the keys in Pebble with the changes in memory. l.mu must be held.
func (l *Ledger) buildPage(req *store.ListRequest, lower, upper []byte) (page store.ListPage, err error) {
	it, err := l.db.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return page, err
	}
	defer it.Close()
	page.Now = l.meta.time
	scanned, last := 0, ""
	add := func(name string, entry func() (store.ListEntry, bool, error)) (bool, error) {
		if scanned == maxPageScan {
			page.More, page.After = true, last
			return false, nil
		}
		scanned++
		last = name
		e, listed, err := entry()
		switch {
		case err != nil || !listed:
			return true, err
		case len(page.Entries) == req.Limit:
			page.More = true
			return false, nil
		}
		page.Entries = append(page.Entries, e)
		page.After = name
		return true, nil
	}
	switch req.Target {
	case store.ListNames:
		err = l.pageNames(req, it, add)
	case store.ListItems:
		err = l.pageItems(req, it, add)
	default:
		err = l.pageTenants(req, it, add)
	}
	return page, err
}

// pageAddFunc offers a name to the page being built and reports whether the scan should continue. It
// calls entry to get the list entry and to learn whether the name belongs in the list.
type pageAddFunc func(name string, entry func() (store.ListEntry, bool, error)) (more bool, err error)

// mergeKeys visits the union of the iterator's keys and the trees' keys in req's range, in order,
// until visit returns false. It strips prefixLen bytes from the iterator's keys. If a key is in
// Pebble, stored is true and value is its value there.
func mergeKeys[V any](
	req *store.ListRequest, it *pebble.Iterator, prefixLen int, trees [2]*btree.Map[string, V],
	visit func(name string, value []byte, stored bool) (bool, error),
) error {
	var (
		from      = max(req.Prefix, successor(req.After))
		treeIters [2]btree.MapIter[string, V]
		valid     [2]bool // whether treeIters[i] is positioned within the range
	)
	for i, tree := range trees {
		if tree != nil {
			treeIters[i] = tree.Iter()
			valid[i] = treeIters[i].Seek(from) && strings.HasPrefix(treeIters[i].Key(), req.Prefix)
		}
	}
	stored := it.First()
	for stored || valid[0] || valid[1] {
		// Find the smallest key among the iterators. On a tie, Pebble's key is kept.
		name, inPebble := "", stored
		if stored {
			name = string(it.Key()[prefixLen:])
		}
		needCandidate := !stored
		for i := range treeIters {
			if valid[i] && (needCandidate || treeIters[i].Key() < name) {
				name, inPebble, needCandidate = treeIters[i].Key(), false, false
			}
		}
		var value []byte
		if inPebble {
			value = it.Value()
		}
		more, err := visit(name, value, inPebble)
		if err != nil || !more {
			return err
		}
		// Advance every iterator that is at this key.
		for i := range treeIters {
			if valid[i] && treeIters[i].Key() == name {
				valid[i] = treeIters[i].Next() && strings.HasPrefix(treeIters[i].Key(), req.Prefix)
			}
		}
		if inPebble {
			stored = it.Next()
		}
	}
	return it.Error()
}

// fromChangeSets returns the given part of the frozen and of the current change set, in that order.
// The first element is nil if nothing is frozen.
func fromChangeSets[T any](l *Ledger, part func(*changeSet) *T) [2]*T {
	out := [2]*T{nil, part(l.current)}
	if l.frozen != nil {
		out[0] = part(l.frozen)
	}
	return out
}

func (l *Ledger) pageNames(req *store.ListRequest, it *pebble.Iterator, add pageAddFunc) error {
	t := l.tenants[req.Tenant]
	trees := fromChangeSets(l, func(c *changeSet) *btree.Map[string, struct{}] { return c.names[t.keyspace] })
	return mergeKeys(req, it, len(appendNameKey(nil, 0, "")), trees, func(name string, value []byte, stored bool) (bool, error) {
		return add(name, func() (e store.ListEntry, listed bool, err error) {
			var s nameState
			if index, ok := l.findCached(t, store.Hash(t.name, name), name); ok {
				s = l.cache.state(l.cache.entry(index))
			} else if stored {
				if s, err = decodeNameValue(value); err != nil {
					return e, false, err
				}
			}
			if s.kind == quipu.KindNone || l.isExpired(s.expireAt) || req.Kind != quipu.KindNone && s.kind != req.Kind {
				return e, false, nil
			}
			return store.ListEntry{Name: name, Kind: s.kind, Value: s.value, Revision: s.revision, ExpireAt: s.expireAt}, true, nil
		})
	})
}

func (l *Ledger) pageItems(req *store.ListRequest, it *pebble.Iterator, add pageAddFunc) error {
	t := l.tenants[req.Tenant]
	s, err := l.currentState(t, req.Name)
	if err != nil {
		return err
	}
	trees := fromChangeSets(l, func(c *changeSet) *btree.Map[string, bool] { return c.items[setKey{t.keyspace, s.set}] })
	return mergeKeys(req, it, len(appendItemKey(nil, 0, 0, "")), trees, func(item string, _ []byte, stored bool) (bool, error) {
		return add(item, func() (store.ListEntry, bool, error) {
			has := stored
			for _, tree := range trees { // the current change set overrides the frozen one
				if tree != nil {
					if h, ok := tree.Get(item); ok {
						has = h
					}
				}
			}
			return store.ListEntry{Name: item}, has, nil
		})
	})
}

func (l *Ledger) pageTenants(req *store.ListRequest, it *pebble.Iterator, add pageAddFunc) error {
	trees := fromChangeSets(l, func(c *changeSet) *btree.Map[string, *tenant] { return &c.tenants })
	return mergeKeys(req, it, len(appendTenantKey(nil, "")), trees, func(name string, value []byte, _ bool) (bool, error) {
		return add(name, func() (e store.ListEntry, listed bool, err error) {
			t := l.tenants[name]
			if t == nil { // decode the tenant without caching it
				t = &tenant{reserved: quipu.IsReserved(name)}
				if t.tenantState, err = decodeTenantValue(value); err != nil {
					return e, false, err
				}
			}
			return store.ListEntry{Name: name}, t.nameCount > 0 && !l.isDropped(t), nil
		})
	})
}

// Size returns the number of names in a tenant, including expired names that have not been swept.
func (l *Ledger) Size(_ context.Context, tenantName string) (int64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkUsable(); err != nil {
		return 0, err
	}
	t, err := l.readTenant(tenantName)
	if err != nil || t == nil || l.isDropped(t) {
		return 0, err
	}
	return t.nameCount, nil
}

// randomSampleSize is the maximum number of names from which Random picks.
const randomSampleSize = 1000

// Random returns a random name of the tenant, or false if it has none. The choice is uniform for up to
// 1,000 names. In a larger tenant, Random picks among the 1,000 names after a random cached name.
func (l *Ledger) Random(ctx context.Context, tenantName string) (string, bool, error) {
	req := store.ListRequest{Tenant: tenantName, Limit: randomSampleSize, After: l.randomStart(tenantName)}
	canWrap := req.After != ""
	for {
		page, err := l.List(ctx, req)
		switch n := len(page.Entries); {
		case err != nil:
			return "", false, err
		case n > 0:
			return page.Entries[rand.IntN(n)].Name, true, nil
		case page.More:
			req.After = page.After
		case canWrap: // wrap around to the first name
			canWrap, req.After = false, ""
		default:
			return "", false, nil
		}
	}
}

// randomStart returns a random cached name of a large tenant, or "" to start at the first name.
func (l *Ledger) randomStart(tenantName string) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := l.tenants[tenantName]
	if t == nil || t.nameCount <= randomSampleSize || l.cache.entries.next == 0 {
		return ""
	}
	const maxTries = 100
	for range maxTries {
		if e := l.cache.entry(rand.Uint32N(l.cache.entries.next)); e.flags&entryLive != 0 && l.cache.keyspace(e) == t.keyspace {
			return strings.Clone(l.cache.name(e))
		}
	}
	return ""
}
