package metering

import (
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/naming"
)

// TestRollupNames checks the stored format, and that the names of a metric's rollups are sorted by time.
func TestRollupNames(t *testing.T) {
	start := mustParse(t, "2026-03-01T00:00:00+05:30")
	b := Rollup{Metric: "calls", Kind: quipu.KindItems, Step: Month, Start: start, Labels: `{a="{"}`}
	name := string(b.AppendName(nil))
	if want := "\x01b/calls{sm20260228183000{a=\"{\"}"; name != want {
		t.Errorf("got %q, want %q", name, want)
	}
	if b.Start = b.Start.UTC(); !isRollup(name, b) {
		t.Errorf("%q is not parsed as %+v", name, b)
	}
	b.Start, b.Labels = start.Add(time.Second), ""
	if later := string(b.AppendName(nil)); later <= name {
		t.Errorf("%q is not after %q", later, name)
	}
	b.Metric = strings.Repeat("m", quipu.MaxNameBytes)
	if name := string(b.AppendName(nil)); !naming.IsValidHidden(name) {
		t.Errorf("longest metric: %q is not a valid hidden name", name)
	}
}

func isRollup(name string, want Rollup) bool {
	got, ok := ParseRollup(name)
	return ok && got == want
}

// FuzzParseRollup checks that only the result of AppendName is accepted.
func FuzzParseRollup(f *testing.F) {
	for _, rest := range []string{
		"", "a", "a{", "a{ch20260228183000", `a{sd20260228183000{b="c"}`, "a{--20260228183000", "a{ch20261328183000", "a{ch2026022818300",
	} {
		f.Add(RollupPrefix + rest)
	}
	f.Fuzz(func(t *testing.T, name string) {
		if b, ok := ParseRollup(name); ok && (string(b.AppendName(nil)) != name || b.Step < Hour || b.Kind == quipu.KindNone) {
			t.Errorf("%q is parsed as %+v", name, b)
		}
	})
}
