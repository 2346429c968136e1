package scrape

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// observation returns the adds that record a value in the histogram h of a route. The label route sorts after le,
// so the buckets of different routes alternate in a listing.
func observation(route string, value int) []string {
	lines := []string{
		fmt.Sprintf(`h_bucket{le="+Inf",route=%q} 1`, route),
		fmt.Sprintf(`h_count{route=%q} 1`, route), fmt.Sprintf(`h_sum{route=%q} %d`, route, value),
	}
	for _, bound := range []int{2, 10} {
		delta := 0
		if value <= bound {
			delta = 1
		}
		lines = append(lines, fmt.Sprintf(`h_bucket{le="%d",route=%q} %d`, bound, route, delta))
	}
	return lines
}

// TestConcurrentWrites changes and creates histograms between the reads of a scrape, at every position. Each
// histogram must be complete and from one point in time, and no series may decrease or disappear.
func TestConcurrentWrites(t *testing.T) {
	for pageSize := 1; pageSize <= 4; pageSize++ {
		f := newFixture(t)
		f.pageSize = pageSize
		f.add(observation("m", 1)...)
		var before map[string]float64
		for position := range 24 {
			reads := 0
			f.beforeRead = func() error {
				if reads++; reads == position || position == 0 {
					f.add(observation("m", 1)...)
					f.add(observation([]string{"a", "z"}[position%2]+fmt.Sprint(position/4), 1)...)
				}
				return nil
			}
			text := f.scrape(Request{})
			values := parse(t, text)
			if !strings.HasPrefix(text, "# TYPE h histogram\n") || len(values) != 5*strings.Count(text, "h_count") {
				t.Fatalf("page size %d, write before read %d: incomplete histogram in:\n%s", pageSize, position, text)
			}
			for series, value := range values {
				if count := values["h_count{"+series[strings.Index(series, "route="):]]; value != count {
					t.Fatalf("page size %d, write before read %d: %s is not %v in:\n%s", pageSize, position, series, count, text)
				}
			}
			for series, value := range before {
				if values[series] < value {
					t.Fatalf("%s fell from %v to %v", series, value, values[series])
				}
			}
			before = values
		}
	}
}

// TestBusyPartsStayVisible checks that writes during a scrape do not hide counters that only resemble a histogram,
// or the part of a histogram that a prefix selects.
func TestBusyPartsStayVisible(t *testing.T) {
	f := newFixture(t)
	long := strings.Repeat("x", quipu.MaxNameBytes-len("_sum")) + "_sum"
	f.beforeRead = func() error {
		f.add(append(observation("a", 1), "page_count 1", long+" 1")...)
		return nil
	}
	for prefix, series := range map[string]string{"": "page_count", "h_count": `h_count{route="a"}`, "x": long} {
		if text := f.scrape(Request{Prefix: prefix}); parse(t, text)[series] == 0 {
			t.Errorf("prefix %q: %s is missing in:\n%s", prefix, series, text)
		}
	}
}

// TestDeletedDuringScrape checks that a series that is deleted before it is read again does not appear as 0.
func TestDeletedDuringScrape(t *testing.T) {
	f := newFixture(t)
	reads := 0
	f.beforeRead = func() error {
		if reads++; reads == 2 {
			f.add(observation("a", 1)...)
		} else if reads == 3 {
			f.do(store.Op{Kind: store.OpDropTenant})
		}
		return nil
	}
	f.expect(Request{})
}

// TestManyChangedHistograms needs several reads for the changed histograms, none of which may be split.
func TestManyChangedHistograms(t *testing.T) {
	f := newFixture(t)
	var lines []string
	for i := range 450 {
		lines = append(lines, observation(fmt.Sprint(i), 1)...)
	}
	lines = append(lines, `a_count 1`) // misaligns the histograms
	f.beforeRead = func() error {
		f.add(lines...)
		return nil
	}
	values := parse(t, f.scrape(Request{}))
	maps.DeleteFunc(values, func(series string, _ float64) bool { return series == "a_count" })
	for series, value := range values {
		if count := values["h_count{"+series[strings.Index(series, "route="):]]; value != count {
			t.Fatalf("%s is %v, but the count is %v", series, value, count)
		}
	}
	if len(values) != 5*450 {
		t.Errorf("got %d series, want %d", len(values), 5*450)
	}
}
