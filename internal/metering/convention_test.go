package metering

import (
	"encoding/json"
	"maps"
	"os"
	"slices"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// TestConventions checks that a series has the same outcome in its minutes, which have fewer labels.
func TestConventions(t *testing.T) {
	var groups []struct {
		Metrics []string
		Counter string
		Since   uint64 // the ledger version that added the metrics
		Cases   []struct {
			Labels, Reduced map[string]string // Reduced is nil if nothing changes
			Outcome         Outcome
		}
	}
	data, err := os.ReadFile("testdata/conventions.json")
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(data, &groups); err != nil {
		t.Fatal(err)
	}
	untested := maps.Clone(conventions)
	for _, g := range groups {
		delete(untested, g.Counter)
		for _, metric := range g.Metrics {
			delete(untested, metric+"_count")
			delete(untested, metric+"_sum")
			for _, c := range g.Cases {
				series := seriesOf(metric+"_count", c.Labels)
				for _, name := range []string{series, MinuteSeries(series, g.Since)} {
					_, labels, _ := quipu.ParseSeries(name)
					if got := ConventionOf(metric+"_count", g.Since).Describe(labels).Outcome; got != c.Outcome {
						t.Errorf("%s has the outcome %s, want %s", name, got, c.Outcome)
					}
				}
				checkMinuteSeries(t, metric+"_count", g.Since, c.Labels, c.Reduced)
				if g.Counter != "" {
					checkMinuteSeries(t, g.Counter, g.Since, c.Labels, c.Reduced)
				}
			}
			if ConventionOf(metric, g.Since) != nil || ConventionOf(metric+"_bucket", g.Since) != nil {
				t.Errorf("%s has a convention for more than its count and sum", metric)
			}
		}
	}
	if len(untested) > 0 {
		t.Errorf("there are no cases for %v", untested)
	}
}

func checkMinuteSeries(t *testing.T, metric string, since uint64, labels, reduced map[string]string) {
	t.Helper()
	series := seriesOf(metric, labels)
	want := series
	if reduced != nil {
		want = seriesOf(metric, reduced)
	}
	for version := uint64(store.FirstVersion); version <= store.LatestVersion; version++ {
		if got := MinuteSeries(series, version); version < since && got != "" || version >= since && got != want {
			t.Errorf("MinuteSeries(%s, %d) = %q, want %s from version %d on", series, version, got, want, since)
		}
	}
}

func seriesOf(metric string, values map[string]string) string {
	var labels []quipu.Label
	for _, name := range slices.Sorted(maps.Keys(values)) {
		labels = append(labels, quipu.Label{Name: name, Value: values[name]})
	}
	return string(quipu.AppendLabels([]byte(metric), labels))
}
