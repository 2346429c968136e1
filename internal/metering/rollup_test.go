package metering

import (
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

// TestRollupNames checks the stored format, and that the names in a parent are sorted by subject and then by time.
func TestRollupNames(t *testing.T) {
	parent := mustParse(t, "2026-03-01T00:00:00+05:30").UTC()
	b := Rollup{
		Metric: "calls", Type: store.TypeSet, Step: Day, Parent: parent, Start: parent.AddDate(0, 0, 1), Labels: `{a="{ "}`,
	}
	previous := b.Name()
	if want := "\x01b/calls{sd20260228183000 20260301183000{a=\"{ \"}"; previous != want {
		t.Errorf("got %q, want %q", previous, want)
	}
	for _, b.Subject = range []string{" ", "  ", " a", "!", "!0", "!1", `"`, "a", "a ", "a b", "a!", "a0", "a{", "é"} {
		for _, b.Start = range []time.Time{parent, parent.AddDate(0, 0, 30)} {
			name := b.Name()
			if name <= previous || !isRollup(name, b) || !strings.HasPrefix(name, b.SubjectPrefix()) {
				t.Errorf("%q does not follow %q, or is not parsed as %+v", name, previous, b)
			}
			previous = name
		}
	}
	b.Metric, b.Subject, b.Labels = strings.Repeat("m", quipu.MaxNameBytes), strings.Repeat(" ", limit.SubjectBytes), ""
	if name := b.Name(); !naming.IsValidHidden(name) {
		t.Errorf("longest metric and subject: %q is not a valid hidden name", name)
	}
}

func isRollup(name string, want Rollup) bool {
	got, ok := ParseRollup(name)
	return ok && got == want
}

// FuzzParseRollup checks that a parsed rollup is valid, and survives a round trip.
func FuzzParseRollup(f *testing.F) {
	const start = "20260228183000"
	for _, rest := range []string{
		"", "a", "a{", "a{ch" + start, "a{ch" + start + " " + start, "a{sd" + start + "x!0y " + start + `{b="c"}`,
		"a{--" + start + " " + start, "a{ch" + start + " 20261328183000", "a{ch" + start + " 2026022818300",
	} {
		f.Add(SubjectRollupPrefix + rest)
		f.Add(serviceRollupPrefix + rest)
	}
	f.Fuzz(func(t *testing.T, name string) {
		if b, ok := ParseRollup(name); ok && (!isRollup(b.Name(), b) || b.Step < Minute || b.Type == store.TypeNone) {
			t.Errorf("%q is parsed as %+v", name, b)
		}
	})
}
