package metering

import (
	"encoding/json"
	"maps"
	"os"
	"slices"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// TestConventions shares its cases with the dashboard, which checks that they keep their outcome.
func TestConventions(t *testing.T) {
	var groups []struct {
		Metrics []string
		Counter string
		Cases   []struct{ Labels, Reduced map[string]string } // Reduced is nil if nothing changes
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
		for _, metric := range g.Metrics {
			delete(untested, metric)
			for _, c := range g.Cases {
				checkMinuteSeries(t, metric+"_count", c.Labels, c.Reduced)
				if g.Counter != "" {
					checkMinuteSeries(t, g.Counter, c.Labels, c.Reduced)
				}
			}
			if ConventionOf(metric) != nil || ConventionOf(metric+"_bucket") != nil {
				t.Errorf("%s has a convention for more than its count and sum", metric)
			}
		}
	}
	if len(untested) > 0 {
		t.Errorf("there are no cases for %v", untested)
	}
}

func checkMinuteSeries(t *testing.T, metric string, labels, reduced map[string]string) {
	t.Helper()
	series := seriesOf(metric, labels)
	want := series
	if reduced != nil {
		want = seriesOf(metric, reduced)
	}
	if got := MinuteSeries(series); got != want {
		t.Errorf("MinuteSeries(%s) = %s, want %s", series, got, want)
	}
}

func seriesOf(metric string, values map[string]string) string {
	var labels []quipu.Label
	for _, name := range slices.Sorted(maps.Keys(values)) {
		labels = append(labels, quipu.Label{Name: name, Value: values[name]})
	}
	return string(quipu.AppendLabels([]byte(metric), labels))
}
