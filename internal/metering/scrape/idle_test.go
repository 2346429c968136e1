package scrape

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

func (f *fixture) countMarkers(tenant string) (n int) {
	err := metering.Scan(f.t.Context(), f, store.ListRequest{Target: store.ListHiddenNames, Tenant: tenant},
		func(*store.ListEntry) error {
			n++
			return nil
		})
	if err != nil {
		f.t.Fatal(err)
	}
	return n
}

func TestIdleSeries(t *testing.T) {
	f := newFixture(t)
	hour := Request{MaxIdle: time.Hour}
	f.add("busy 1", "idle 5")
	f.advance(24 * time.Hour)
	all := []string{"# TYPE busy untyped", "busy 1", "# TYPE idle untyped", "idle 5"}
	f.expect(hour, all...) // no marker is old enough
	f.advance(time.Hour - time.Millisecond)
	f.expect(hour, all...)
	f.add("busy 0")
	f.advance(time.Millisecond)
	f.expect(hour, all[:2]...)
	f.expect(Request{}, all...)
	f.expect(Request{MaxIdle: 2 * time.Hour}, all...)
	f.add("idle 1")
	f.expect(hour, append(all[:3], "idle 6")...)
}

func TestIdleHistogramIsHiddenAsUnit(t *testing.T) {
	f := newFixture(t)
	req := Request{MaxIdle: time.Minute}
	f.add(append(observation("a", 1), observation("b", 1)...)...)
	f.scrape(req)
	f.add(`h_bucket{le="+Inf",route="b"} 1`, `h_count{route="b"} 1`)
	f.advance(time.Minute)
	f.expect(req, "# TYPE h histogram", `h_bucket{le="2",route="b"} 1`, `h_bucket{le="10",route="b"} 1`,
		`h_bucket{le="+Inf",route="b"} 2`, `h_sum{route="b"} 1`, `h_count{route="b"} 2`)
	f.advance(time.Minute)
	f.expect(req)
}

// TestIdleTimes writes a new series every minute, and scrapes with several limits. A series must never be hidden
// early, and must be hidden soon after its limit. The number of markers must stay bounded.
func TestIdleTimes(t *testing.T) {
	f := newFixture(t)
	limits := []int{1, 16, 17, 60}
	for now := range 200 {
		f.add(fmt.Sprintf(`m{minute="%d"} 1`, now))
		for _, maxIdle := range limits {
			text := f.scrape(Request{MaxIdle: time.Duration(maxIdle) * time.Minute})
			for idle := range now {
				shown := strings.Contains(text, fmt.Sprintf(`"%d"`, now-idle))
				if !shown && idle < maxIdle || shown && idle > maxIdle+max(1, maxIdle/8) {
					t.Fatalf("minute %d, limit %d: shown is %v for a series that has been idle for %d", now, maxIdle, shown, idle)
				}
			}
		}
		f.advance(time.Minute)
	}
	if n := f.countMarkers("t"); n > 3*33 {
		t.Errorf("got %d markers for three intervals", n)
	}
	f.advance(3 * time.Hour)
	if n := f.countMarkers("t"); n != 0 {
		t.Errorf("%d markers have not expired", n)
	}
}

// dropBeforeWrite deletes the tenant before each write.
type dropBeforeWrite struct{ *fixture }

func (d dropBeforeWrite) Do(ctx context.Context, ops []store.Op, groups []store.Group, results []store.Result) {
	d.do(store.Op{Kind: store.OpDropTenant})
	d.fixture.Do(ctx, ops, groups, results)
}

func TestMarkersNeverCreateTenants(t *testing.T) {
	f := newFixture(t)
	f.Do(t.Context(), []store.Op{{Kind: store.OpAdd, Tenant: quipu.NodeTenant, Name: "n1/starts"}},
		nil, make([]store.Result, 1))
	f.expect(Request{Tenant: quipu.NodeTenant, MaxIdle: time.Hour},
		"# TYPE quipu_counter untyped", `quipu_counter{name="n1/starts"} 0`)
	f.expect(Request{Tenant: "empty", MaxIdle: time.Hour})

	// The tenant t is deleted between the listing and the marker.
	f.add("a 1")
	if _, err := Read(t.Context(), f, Request{Tenant: "t", MaxIdle: time.Hour, Markers: dropBeforeWrite{f}}); err != nil {
		t.Fatal(err)
	}
	for _, tenant := range []string{quipu.NodeTenant, "empty", "t"} {
		if n := f.countMarkers(tenant); n != 0 {
			t.Errorf("%s has %d markers", tenant, n)
		}
	}
}

func TestFailedMarkerDoesNotFailScrape(t *testing.T) {
	for _, fault := range []memstore.Fault{memstore.FailBefore, memstore.LoseResult} {
		f := newFixture(t)
		f.add("a 1")
		f.fault.Store(int64(fault))
		f.expect(Request{MaxIdle: time.Hour}, "# TYPE a untyped", "a 1")
		f.fault.Store(int64(memstore.NoFault))
		f.scrape(Request{MaxIdle: time.Hour})
		if n := f.countMarkers("t"); n != 1 {
			t.Errorf("fault %d: got %d markers, want 1", fault, n)
		}
	}
}
