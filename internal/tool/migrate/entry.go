package migrate

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
)

// entry is a counter, a set or an item of a list; a nil one is absent.
type entry struct {
	name  string
	value int64 // or how many items
	ttl   int64 // milliseconds, 0 is none
	// revision is a counter's.
	revision uint64
}

// slack is by how much expiries may differ: they come as what remains of them, and take
// their time on the way. What is to expire sooner is not compared, since it may be gone
// in one of the clusters first.
const slack = int64(time.Minute / time.Millisecond)

func (e *entry) String() string {
	switch {
	case e == nil:
		return "absent"
	case e.ttl != 0:
		return fmt.Sprintf("%d that %s", e.value, e.end())
	}
	return fmt.Sprint(e.value)
}

// end says when the entry expires.
func (e *entry) end() string {
	switch {
	case e == nil:
		return "is absent"
	case e.ttl == 0:
		return "stays"
	}
	return fmt.Sprintf("expires in %v", (time.Duration(e.ttl) * time.Millisecond).Round(time.Second))
}

func named(a, b *entry) string {
	if a == nil {
		return b.name
	}
	return a.name
}

func same(a, b *entry) bool {
	return a != nil && b != nil && a.value == b.value && sameExpiry(a, b)
}

func sameExpiry(a, b *entry) bool {
	var x, y int64
	if a != nil {
		x = a.ttl
	}
	if b != nil {
		y = b.ttl
	}
	return x == y || x != 0 && y != 0 && max(x-y, y-x) <= slack
}

// passing reports whether a difference is none soon: what there is under the name is about
// to expire, in both.
func passing(a, b *entry) bool {
	soon := func(e *entry) bool { return e == nil || e.ttl != 0 && e.ttl <= slack }
	return soon(a) && soon(b)
}

// expiry is what makes the target's expiry the source's; nil if nothing has to be done.
func expiry(source, target *entry) *quipu.Options {
	switch {
	case source.ttl != 0:
		return &quipu.Options{Expiry: quipu.Expiry{Mode: quipu.ExpirySet, Ms: source.ttl}}
	case target != nil && target.ttl != 0:
		return &quipu.Options{Expiry: quipu.Expiry{Mode: quipu.ExpiryRemove}}
	}
	return nil
}

type list = iter.Seq2[entry, error]

func none(func(entry, error) bool) {}

func tenants(ctx context.Context, c *client.Client) list {
	return entries(c.Tenants(ctx), func(tenant string) entry { return entry{name: tenant} })
}

func counters(ctx context.Context, c *client.Client) list {
	return entries(c.Counters(ctx, ""), func(e client.Counter) entry { return entry{e.Name, e.Value, e.TTLMs, e.Revision} })
}

func sets(ctx context.Context, c *client.Client) list {
	return entries(c.Sets(ctx), func(e client.ItemSet) entry { return entry{name: e.Name, value: e.Count, ttl: e.TTLMs} })
}

func items(ctx context.Context, c *client.Client, set string) list {
	return entries(c.Items(ctx, set), func(item string) entry { return entry{name: item} })
}

func entries[E any](all iter.Seq2[E, error], as func(E) entry) list {
	return func(yield func(entry, error) bool) {
		for e, err := range all {
			if !yield(as(e), err) {
				return
			}
		}
	}
}

// sideBySide walks two lists in the order of their names, and visits each name once with
// what either has under it.
func sideBySide(source, target list, visit func(source, target *entry) error) error {
	s, t := begin(source, "source"), begin(target, "target")
	defer s.stop()
	defer t.stop()
	if err := cmp.Or(s.step(), t.step()); err != nil {
		return err
	}
	for s.at != nil || t.at != nil {
		// A name is visited when both lists have passed it: what is written under it
		// meanwhile is in no page to come.
		a, b := s.at, t.at
		switch {
		case a == nil || b != nil && b.name < a.name:
			a = nil
		case b == nil || a.name < b.name:
			b = nil
		}
		if err := visit(a, b); err != nil {
			return err
		}
		if a != nil {
			if err := s.step(); err != nil {
				return err
			}
		}
		if b != nil {
			if err := t.step(); err != nil {
				return err
			}
		}
	}
	return nil
}

// walk is a place in a list.
type walk struct {
	whose string
	next  func() (entry, error, bool)
	stop  func()
	at    *entry // nil at the end
}

func begin(l list, whose string) *walk {
	next, stop := iter.Pull2(l)
	return &walk{whose: whose, next: next, stop: stop}
}

func (w *walk) step() error {
	e, err, ok := w.next()
	switch {
	case err != nil:
		return fmt.Errorf("list the %s: %w", w.whose, err)
	case !ok:
		w.at = nil
	case w.at != nil && e.name <= w.at.name:
		return fmt.Errorf("list the %s: %q comes after %q", w.whose, e.name, w.at.name)
	default:
		w.at = &e
	}
	return nil
}
