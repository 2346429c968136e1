package ledger

import (
	"sync/atomic"
	"testing"

	"github.com/quipudb/quipu/internal/store"
)

// dryRunner allows dry runs of all procedures except "script", and counts them.
type dryRunner struct {
	procedures
	dryRuns atomic.Int64
}

func (*dryRunner) AllowsDryRun(call *store.Call) bool { return call.Input != "script" }

func (d *dryRunner) Evaluate(dst []byte, tenant string, call *store.Call, tx store.Tx) ([]byte, bool) {
	if _, ok := tx.(dryRun); ok {
		d.dryRuns.Add(1)
	}
	return d.procedures.Evaluate(dst, tenant, call, tx)
}

// TestDryRuns checks which calls get a dry run, and that the results stay the same.
func TestDryRuns(t *testing.T) {
	for name, c := range map[string]struct{ bytesPerRead, wantDryRuns int64 }{"remote": {1, 3}, "cached": {0, 0}} {
		t.Run(name, func(t *testing.T) {
			runner := &dryRunner{procedures: procedures{
				"increment": increment, "script": increment, "sum": incrementThen(readCounters),
				"panic": func(store.Tx) (string, bool) { panic("injected") },
			}}
			cl := newColdLedger(t, nil)
			cl.procedures = runner
			var remoteBytes atomic.Int64
			cl.opts.RemoteBytes = func() int64 { return remoteBytes.Add(c.bytesPerRead) }

			first := cl.entry(0, callOp("increment"), callOp("script"), callOp("sum"))
			second := cl.entry(1, callOp("panic"), callOp("increment"))
			cl.evaluate(first, second)
			cl.expectApplied("ok 1, ok 2, ok 100", first)
			cl.expectApplied("invalid, ok 4", second)
			if got := runner.dryRuns.Load(); got != c.wantDryRuns {
				t.Errorf("got %d dry runs, want %d", got, c.wantDryRuns)
			}
		})
	}
}
