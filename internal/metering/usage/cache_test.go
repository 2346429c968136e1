package usage

import (
	"errors"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

func TestEventTakesOneRound(t *testing.T) {
	f := newFixture(t, "UTC", noon)
	f.mustErase("gone")
	f.acceptAll(add("1", "a", "1", nil))
	f.acceptAll(add("1", "b", "1", nil))
	f.rounds.Store(0)
	f.acceptAll(add("2", "a", "1", nil).of("ann"))
	f.acceptAll(add("2", "b", "1", at(noon)))
	f.expect("duplicate", add("1", "a", "1", nil))
	if got := f.rounds.Load(); got != 3 {
		t.Errorf("got %d reads and commits for 3 requests", got)
	}
}

// TestCachedTime checks the hours of events that have no time.
func TestCachedTime(t *testing.T) {
	f := newFixture(t, "UTC", "2026-03-10T11:59:59.9Z")
	f.acceptAll(add("1", "c", "1", nil))
	f.advance(cacheTTL / 2)
	f.uptime += cacheTTL / 2
	f.acceptAll(add("2", "c", "2", nil))
	f.uptime += cacheTTL
	f.expect("duplicate", add("2", "c", "2", nil)) // fills the cache again
	// The monotonic clock stops while a machine is suspended.
	f.advance(time.Hour)
	f.acceptAll(add("3", "c", "4", nil))
	f.expectRows("name=c&step=hour", "2026-03-10T11:00:00Z,1", noon+",2", "2026-03-10T13:00:00Z,4")
}

func TestCacheNeverRejects(t *testing.T) {
	f := newFixture(t, "UTC", noon)
	f.mustClose(noon)
	f.acceptAll(add("1", "c", "1", nil))
	f.advance(time.Second)
	f.acceptAll(add("was too new", "c", "1", at("2026-03-10T14:00:01Z")))
	f.apply(store.Op{Kind: store.OpDropTenant, Tenant: tenant})
	f.acceptAll(add("was closed", "c", "1", at("2026-03-10T11:00:00Z")))
}

// TestCacheDuringErasure fills the cache after an erasure has begun, so that the calendar's watch holds.
func TestCacheDuringErasure(t *testing.T) {
	f := newFixture(t, "UTC", noon)
	f.acceptAll(add("1", "c", "1", nil).of("gone"))
	f.beforeCommit = failAt(new(1), memstore.FailBefore)
	if err := f.erase("gone"); !errors.Is(err, quipu.ErrUnknown) {
		t.Fatalf("got %v, want ErrUnknown", err)
	}
	f.acceptAll(add("2", "c", "1", nil).of("ann"))
	f.expect("accepted erased", add("3", "c", "1", nil).of("ann"), add("4", "c", "1", nil).of("gone"))
	f.mustErase("gone")
	f.acceptAll(add("4", "c", "1", nil).of("gone"))
}

// TestCachedDeadlineOfDeletedTenant checks that a tenant of the same name stores its own deadlines.
func TestCachedDeadlineOfDeletedTenant(t *testing.T) {
	f := newFixture(t, "UTC", noon)
	event := add("a", "c", "1", at(noon))
	f.acceptAll(event)
	f.apply(store.Op{Kind: store.OpDropTenant, Tenant: tenant})
	f.acceptAll(add("first", "other", "1", nil))
	f.acceptAll(event)
	f.advance(60 * day)
	f.cfg.EventAge = 80 * day
	f.expect("too-old", event)
}

func TestCacheLifetime(t *testing.T) {
	const pause = 50 * time.Second
	for name, tc := range map[string]struct {
		monotonic       bool
		start           string
		uptime, logTime time.Duration
		cached          bool
		hour            string
	}{
		"log time can be set back": {false, "11:30:00", pause, pause, false, "11"},
		"within a minute":          {true, "11:30:00", pause, pause, true, "11"},
		"after a minute":           {true, "11:30:00", 2 * pause, 2 * pause, false, "11"},
		"estimate is ahead":        {true, "23:59:30", pause, 0, false, "23"},
		"estimate is behind":       {true, "11:59:05", pause, pause + maxCachedLag, false, "12"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, "UTC", "2026-03-10T"+tc.start+"Z")
			f.cfg.MonotonicLogTime = tc.monotonic
			f.acceptAll(add("1", "c", "1", nil))
			f.uptime += tc.uptime
			f.advance(tc.logTime)
			f.rounds.Store(0)
			f.acceptAll(add("2", "c", "2", nil).of("ann"))
			if got := f.rounds.Load(); (got == 1) != tc.cached {
				t.Errorf("got %d reads and commits, want the cache to be used: %t", got, tc.cached)
			}
			f.expectRows("name=c&subject=ann&step=hour", "2026-03-10T"+tc.hour+":00:00Z,2")
		})
	}
}
