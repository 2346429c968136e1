package quipu

import (
	"errors"
	"maps"
	"strings"
	"testing"
)

func TestSeriesName(t *testing.T) {
	type labels = map[string]string
	for _, c := range []struct {
		metric string
		labels labels
		want   string // "" for an error
	}{
		{"m", nil, "m"},
		{"m", labels{"a": ""}, "m"},
		{"a.b/é}", labels{"job": "web", "code": "500", "Z": "é", "empty": ""}, `a.b/é}{Z="é",code="500",job="web"}`},
		{"m", labels{"_a1": "\\n\n\",b=\"}"}, `m{_a1="\\n\n\",b=\"}"}`},
		{"m", labels{"a": strings.Repeat("v", MaxNameBytes-7)}, `m{a="` + strings.Repeat("v", MaxNameBytes-7) + `"}`},
		{"m", labels{"a": strings.Repeat("v", MaxNameBytes-6)}, ""},
		{"", nil, ""},
		{"m{", nil, ""},
		{"\x01" + "m", nil, ""},
		{"m", labels{"": "v"}, ""},
		{"m", labels{"1a": "v"}, ""},
		{"m", labels{"a.b": "v"}, ""},
		{"m", labels{"a@": "v"}, ""},
		{"m", labels{"__name__": "v"}, ""},
		{"m", labels{"a": "\t"}, ""},
		{"m", labels{"a": "\xff"}, ""},
	} {
		got, err := SeriesName(c.metric, c.labels)
		if got != c.want || errors.Is(err, ErrInvalid) != (c.want == "") {
			t.Errorf("SeriesName(%q, %q) = %q, %v; want %q", c.metric, c.labels, got, err, c.want)
		}
	}
}

func labelMap(labels []Label) map[string]string {
	m := make(map[string]string)
	for _, l := range labels {
		m[l.Name] = l.Value
	}
	return m
}

// FuzzSeriesName checks that ParseSeriesName reverses SeriesName, so that two series never share a name.
func FuzzSeriesName(f *testing.F) {
	f.Add("m", "b", "1", "a", "")
	f.Add("m}", "a", `",b="`, "b", "\\n\n\\")
	f.Fuzz(func(t *testing.T, metric, name1, value1, name2, value2 string) {
		want := map[string]string{name1: value1, name2: value2}
		name, err := SeriesName(metric, want)
		if err != nil {
			return
		}
		maps.DeleteFunc(want, func(_, value string) bool { return value == "" })
		if gotMetric, got, ok := ParseSeries(name); !ok || gotMetric != metric || !maps.Equal(labelMap(got), want) {
			t.Fatalf("ParseSeriesName(%q) = %q, %q, %v; want %q, %q", name, gotMetric, got, ok, metric, want)
		}
	})
}

// FuzzParseSeriesName checks that SeriesName reverses ParseSeriesName, so that two names never share a series.
func FuzzParseSeriesName(f *testing.F) {
	for _, name := range []string{
		`m`, `m{a="1",b="\\\n\""}`, ``, `{a="1"}`, `m{`, `m{}`, `m{a=""}`, `m{b="1",a="1"}`,
		`m{a="1",a="2"}`, `m{a="1",}`, `m{a="1"`,
		`m{a="1"}x`, `m{a="\t"}`, `m{a="\`, `m{a=1}`, `m{a="1", b="1"}`, `m{__a="1"}`, "m{a=\"\n\"}", "\x01" + "m",
	} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		metric, labels, ok := ParseSeries(name)
		if !ok {
			return
		}
		if got, err := SeriesName(metric, labelMap(labels)); got != name {
			t.Fatalf("%q parses as %q, %q, whose name is %q, %v", name, metric, labels, got, err)
		}
	})
}
