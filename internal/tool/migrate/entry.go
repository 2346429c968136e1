package migrate

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering/scrape"
	"github.com/quipudb/quipu/internal/tool/admin"
)

// entry is one element of a listing: a tenant, counter, item set, hash, item or field. A nil *entry means
// that the cluster does not have the name.
type entry struct {
	name     string
	value    quipu.Decimal // the value of a counter or field, or the size of a set or hash
	ttlMs    int64         // remaining time to live, or 0 for none
	revision uint64        // of a counter, set or hash
	members  []entry       // all items or fields, if the listing of names included them

	// The following fields are set only for a hidden name that expires.
	expireAtMs int64     // in the cluster's log time
	listedAt   time.Time // the local time at which ttlMs was measured, or later
}

// ttlToleranceMs is how much two TTLs may differ and still count as equal. TTLs are relative, so they
// drift by the time it takes to copy them. Hidden names have absolute expiries, which must be equal.
const ttlToleranceMs = int64(time.Minute / time.Millisecond)

func (e *entry) String() string {
	switch {
	case e == nil:
		return "absent"
	case e.ttlMs != 0:
		return fmt.Sprintf("%v that %s", e.value, e.describeTTL())
	}
	return fmt.Sprint(e.value)
}

// describeTTL returns a verb phrase that describes when e expires.
func (e *entry) describeTTL() string {
	switch {
	case e == nil:
		return "is absent"
	case e.ttlMs == 0:
		return "never expires"
	case e.expireAtMs != 0:
		return "expires at " + time.UnixMilli(e.expireAtMs).UTC().Format(time.RFC3339Nano)
	}
	return fmt.Sprintf("expires in %v", roundedDuration(e.ttlMs))
}

// nameOf returns the name shared by a and b, at most one of which is nil.
func nameOf(a, b *entry) string { return cmp.Or(a, b).name }

func sameEntry(a, b *entry) bool {
	return a != nil && b != nil && a.value == b.value && sameExpiry(a, b)
}

// sameExpiry reports whether neither entry has a TTL, or their expiries match. See ttlToleranceMs.
func sameExpiry(a, b *entry) bool {
	a, b = cmp.Or(a, &entry{}), cmp.Or(b, &entry{})
	switch {
	case a.ttlMs == 0 || b.ttlMs == 0:
		return a.ttlMs == b.ttlMs
	case a.expireAtMs != 0:
		return a.expireAtMs == b.expireAtMs
	}
	return max(a.ttlMs, b.ttlMs)-min(a.ttlMs, b.ttlMs) <= ttlToleranceMs
}

// expiresSoon reports whether both entries are absent or about to expire. A difference between such
// entries is ignored, because one cluster may expire its entry before the other.
func expiresSoon(a, b *entry) bool { return a.expiresSoon() && b.expiresSoon() }

func (e *entry) expiresSoon() bool {
	switch {
	case e == nil:
		return true
	case e.expireAtMs != 0: // a page of sets can take much longer to visit than the tolerance
		return e.ttlMs-time.Since(e.listedAt).Milliseconds() <= ttlToleranceMs
	}
	return e.ttlMs != 0 && e.ttlMs <= ttlToleranceMs
}

// copyExpiry makes op give target the TTL of source.
func copyExpiry(op *client.Op, source, target *entry) {
	switch {
	case source.expireAtMs != 0:
		op.ExpireAtMs = source.expireAtMs
	case source.ttlMs != 0:
		op.TTLMs = source.ttlMs
	case target != nil && target.ttlMs != 0:
		op.Expiry = client.ExpiryRemove
	}
}

// listing yields entries in ascending order of name.
type listing = iter.Seq2[entry, error]

func emptyListing(func(entry, error) bool) {}

func listTenants(ctx context.Context, c *client.Client) listing {
	return toListing(c.Tenants(ctx), func(tenant string) entry { return entry{name: tenant} })
}

func listCounters(ctx context.Context, c *client.Client) listing {
	return prepareHidden(toListing(c.Counters(ctx, ""), func(e quipu.Counter) entry {
		return entry{name: e.Name, value: e.Value, ttlMs: e.TTLMs, revision: e.Revision, expireAtMs: e.ExpireAtMs}
	}))
}

func listSets(ctx context.Context, c *client.Client) listing {
	return prepareHidden(toListing(admin.SetsWithItems(ctx, c), func(s quipu.ItemSet) entry {
		e := entry{name: s.Name, value: quipu.Int(s.Count), ttlMs: s.TTLMs, revision: s.Revision, expireAtMs: s.ExpireAtMs}
		for _, item := range s.Items {
			e.members = append(e.members, itemEntry(item))
		}
		return e
	}))
}

func listHashes(ctx context.Context, c *client.Client) listing {
	return prepareHidden(toListing(admin.HashesWithFields(ctx, c), func(h quipu.Hash) entry {
		e := entry{name: h.Name, value: quipu.Int(h.Count), ttlMs: h.TTLMs, revision: h.Revision, expireAtMs: h.ExpireAtMs}
		for _, field := range h.Fields {
			e.members = append(e.members, fieldEntry(field))
		}
		return e
	}))
}

// prepareHidden sets entry.listedAt in a listing of names, and omits the scrape markers. A marker is specific to its
// cluster, because it records a revision. In the target, it would make every series look idle.
func prepareHidden(names listing) listing {
	return func(yield func(entry, error) bool) {
		var pageTimeMs int64 // the log time of the current page
		var listedAt time.Time
		for e, err := range names {
			if e.expireAtMs != 0 {
				if timeMs := e.expireAtMs - e.ttlMs; timeMs != pageTimeMs {
					pageTimeMs, listedAt = timeMs, time.Now()
				}
				e.listedAt = listedAt
			}
			if !strings.HasPrefix(e.name, scrape.MarkerPrefix) && !yield(e, err) {
				return
			}
		}
	}
}

func listItems(ctx context.Context, c *client.Client, set string) listing {
	return toListing(c.Items(ctx, set), itemEntry)
}

func listFields(ctx context.Context, c *client.Client, hash string) listing {
	return toListing(c.Fields(ctx, hash), fieldEntry)
}

func itemEntry(item string) entry    { return entry{name: item} }
func fieldEntry(f quipu.Field) entry { return entry{name: f.Name, value: f.Value} }

func toListing[E any](seq iter.Seq2[E, error], convert func(E) entry) listing {
	return func(yield func(entry, error) bool) {
		for e, err := range seq {
			if !yield(convert(e), err) {
				return
			}
		}
	}
}

// mergeJoin iterates over two listings in step, and calls visit once for each name in either. The
// entry is nil for a listing that lacks the name.
func mergeJoin(source, target listing, visit func(source, target *entry) error) error {
	sourceCursor, targetCursor := newCursor(source, "source"), newCursor(target, "target")
	defer sourceCursor.stop()
	defer targetCursor.stop()
	if err := sourceCursor.advance(); err != nil {
		return err
	}
	if err := targetCursor.advance(); err != nil {
		return err
	}
	for sourceCursor.current != nil || targetCursor.current != nil {
		// Visit the smaller of the two current names. Both cursors have reached or passed that name,
		// so anything that visit writes under it cannot appear in a later page.
		sourceEntry, targetEntry := sourceCursor.current, targetCursor.current
		switch {
		case sourceEntry == nil || targetEntry != nil && targetEntry.name < sourceEntry.name:
			sourceEntry = nil
		case targetEntry == nil || sourceEntry.name < targetEntry.name:
			targetEntry = nil
		}
		if err := visit(sourceEntry, targetEntry); err != nil {
			return err
		}
		if sourceEntry != nil {
			if err := sourceCursor.advance(); err != nil {
				return err
			}
		}
		if targetEntry != nil {
			if err := targetCursor.advance(); err != nil {
				return err
			}
		}
	}
	return nil
}

// cursor is a position in a listing.
type cursor struct {
	side    string // "source" or "target", for error messages
	next    func() (entry, error, bool)
	stop    func()
	current *entry // nil at the end
}

func newCursor(l listing, side string) *cursor {
	next, stop := iter.Pull2(l)
	return &cursor{side: side, next: next, stop: stop}
}

func (c *cursor) advance() error {
	e, err, ok := c.next()
	switch {
	case err != nil:
		return fmt.Errorf("list the %s: %w", c.side, err)
	case !ok:
		c.current = nil
	case c.current != nil && e.name <= c.current.name:
		return fmt.Errorf("list the %s: names out of order: %q after %q", c.side, e.name, c.current.name)
	default:
		c.current = &e
	}
	return nil
}
