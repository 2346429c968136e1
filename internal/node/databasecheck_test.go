package node

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/tablestore/table"
)

type fakeInspector struct {
	findings []table.Finding
	err      error
}

func (f *fakeInspector) Inspect(context.Context) ([]table.Finding, error) { return f.findings, f.err }
func (*fakeInspector) FindingKinds() []string                             { return []string{"fsync"} }

func TestDatabaseCheck(t *testing.T) {
	var log strings.Builder
	inspector := new(fakeInspector)
	c := &databaseCheck{inspector: inspector, logger: slog.New(slog.NewTextHandler(&log, nil))}
	finding := []table.Finding{{Kind: "fsync", Problem: "fsync is off", Remedy: "turn it on"}}
	for _, step := range []struct {
		name         string
		result       fakeInspector
		wantLog      string
		wantFindings int
	}{
		{"nothing", fakeInspector{}, "", 0},
		{"begins", fakeInspector{findings: finding}, `WARN msg="database has a problem" kind=fsync`, 1},
		{"lasts", fakeInspector{findings: finding}, "", 1},
		{"outage", fakeInspector{err: errors.New("unreachable")}, "", 1},
		{"ends", fakeInspector{}, `INFO msg="database problem has ended" kind=fsync`, 0},
	} {
		log.Reset()
		*inspector = step.result
		c.inspect(t.Context())
		got := log.String()
		if !strings.Contains(got, step.wantLog) || strings.Count(got, "\n") != min(1, len(step.wantLog)) {
			t.Errorf("%s: got log %q, want %q", step.name, got, step.wantLog)
		}
		if got := c.current(); len(got) != step.wantFindings {
			t.Errorf("%s: got %v, want %d findings", step.name, got, step.wantFindings)
		}
	}
}
