package otlp

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering/scrape"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

const low, high, top = `m_bucket{le="1"}`, `m_bucket{le="2"}`, `m_bucket{le="+Inf"}`

// threeBuckets has the series low, high and top.
var threeBuckets = testPoint{start: epoch, bounds: []float64{1, 2}}

// seriesReads counts the reads of visible names.
type seriesReads struct {
	*fixture
	n int
}

func (r *seriesReads) Read(ctx context.Context, ops []store.Op, results []store.Result) error {
	for _, op := range ops {
		if !naming.IsHidden(op.Name) {
			r.n++
		}
	}
	return r.fixture.Read(ctx, ops, results)
}

func TestKnownSeriesAreNotRead(t *testing.T) {
	for _, delta := range []bool{false, true} {
		f, p := newFixture(t, defaults), threeBuckets
		p.delta = delta
		f.export(Accepted, p.at(second(1), 0, 1, 0, 0))
		reads := &seriesReads{fixture: f}
		f.receiver.cfg.Backend = reads
		f.export(Accepted, p.at(second(2), 3, 1, 0, 1))
		if reads.n > 0 {
			t.Errorf("delta=%t: %d series were read", delta, reads.n)
		}
		f.checkBuckets()
	}
}

// TestAssumedSeriesChange changes the series of a stream between two of its points.
func TestAssumedSeriesChange(t *testing.T) {
	remove := func(names ...string) func(*fixture) {
		return func(f *fixture) {
			for _, name := range names {
				f.do(store.Op{Kind: store.OpDelete, Name: name})
			}
		}
	}
	for name, row := range map[string]struct {
		change  func(*fixture)
		outcome Outcome
		want    []string
	}{
		"all are deleted": {
			remove(low, high, top, "m_count", "m_sum"), Accepted,
			[]string{low, "0", high, "1", top, "1", "m_count", "1", "m_sum", "2"},
		},
		"a bucket that grows is deleted": {
			remove(high), Accepted,
			[]string{low, "5", high, "6", top, "6", "m_count", "6", "m_sum", "7"},
		},
		"another bucket is deleted, and time passes": {
			func(f *fixture) {
				remove(low)(f)
				f.advance(time.Duration(checkInterval))
			}, Accepted,
			[]string{low, "0", high, "6", top, "6", "m_count", "6", "m_sum", "7"},
		},
		"a bucket becomes a set": {
			func(f *fixture) {
				remove(high)(f)
				f.do(store.Op{Kind: store.OpAddItem, Name: high, Member: "i"})
			}, Conflict,
			[]string{low, "5", high, "1", top, "5", "m_count", "5", "m_sum", "5"},
		},
		"the sum is full": {
			func(f *fixture) { f.do(store.Op{Kind: store.OpSet, Name: "m_sum", Value: quipu.Int(1<<63 - 1)}) }, Conflict,
			[]string{low, "5", high, "5", top, "5", "m_count", "5", "m_sum", "9223372036854775807"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, defaults)
			f.export(Accepted, threeBuckets.at(second(1), 5, 5, 0, 0))
			row.change(f)
			f.export(row.outcome, threeBuckets.at(second(2), 7, 5, 1, 0))
			f.check(row.want...)
		})
	}
}

// TestNewBoundsAppearTogether has a stream that adopts the bounds of another. Its new bucket does not grow.
func TestNewBoundsAppearTogether(t *testing.T) {
	f, p, other := newFixture(t, defaults), threeBuckets, threeBuckets
	p.bounds, other.attrs = []float64{2}, attrs{"a": "b"}
	f.export(Accepted, p.at(second(1), 0, 0, 1))
	f.export(Accepted, other.at(second(1), 0, 0, 0, 1))
	f.export(Accepted, threeBuckets.at(second(2), 0, 0, 0, 2))
	if _, exists := f.list(low)[low]; !exists {
		t.Errorf("got only %v", f.list(""))
	}
}

// TestNewBucketIncludesBatch has two senders of one histogram in a batch. The second must create a
// bucket that starts with the increment of the first.
func TestNewBucketIncludesBatch(t *testing.T) {
	f, replica := newFixture(t, defaults), threeBuckets
	replica.resource = instance
	f.export(Accepted, threeBuckets.at(second(1), 0, 0, 0, 1))
	f.do(store.Op{Kind: store.OpDelete, Name: low})
	f.export(Accepted, threeBuckets.at(second(2), 0, 0, 4, 1), replica.at(second(2), 0, 2, 0, 0))
	f.check(low, "2", high, "6", top, "7", "m_count", "7", "m_sum", "0")
}

func TestBucketsGoIdleTogether(t *testing.T) {
	f := newFixture(t, defaults)
	scraped := func() int {
		t.Helper()
		snapshot, err := scrape.Read(t.Context(), f, scrape.Request{Tenant: f.tenant, MaxIdle: time.Minute, Markers: f})
		if err != nil {
			t.Fatal(err)
		}
		var text strings.Builder
		if _, err := snapshot.WriteTo(&text); err != nil {
			t.Fatal(err)
		}
		return strings.Count(text.String(), "\nm_")
	}
	for minute := range 4 { // only the last bucket grows
		f.export(Accepted, threeBuckets.at(f.now(), 0, 1, 0, uint64(minute)))
		if n := scraped(); n != 5 {
			t.Fatalf("in minute %d, the scrape has %d series, want 5", minute, n)
		}
		f.advance(time.Minute)
	}
	f.export(Accepted, threeBuckets.at(f.now(), 0, 1, 0, 3))
	if n := scraped(); n != 0 {
		t.Errorf("the scrape has %d idle series", n)
	}
}
