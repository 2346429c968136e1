package snapshot

import (
	"github.com/quipudb/quipu/internal/invariants"
	"github.com/quipudb/quipu/internal/ledger"
)

// checkCovered checks that a durable checkpoint covers the log up to index. It runs in every build.
func checkCovered(l *ledger.DiskLedger, index uint64) error {
	if covered, _ := l.CheckpointIndex(); index > covered {
		return invariants.Violation("raftstore: invariant 4: the log would be truncated up to entry %d, "+
			"but the checkpoint ends at entry %d", index, covered)
	}
	return nil
}
