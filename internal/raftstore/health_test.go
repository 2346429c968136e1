package raftstore

import (
	"errors"
	"testing"

	"github.com/quipudb/quipu/internal/raftstore/cluster"
	"github.com/quipudb/quipu/internal/raftstore/health"
	"github.com/quipudb/quipu/internal/raftstore/pipeline"
	"github.com/quipudb/quipu/internal/raftstore/wal"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// TestLagInApplyingLog checks that a node that stores entries but does not apply them is not ready and does not count
// as healthy. It also checks that the node returns once no healthy node is ahead of it.
func TestLagInApplyingLog(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 3, ignoreFatal)
	behind, ahead, other := nodes[0], nodes[1], nodes[2] // the first node starts as the leader
	for _, m := range nodes {
		defer m.stop()
	}

	resume := pipeline.PauseAppliesForTest(behind.pipeline)
	defer resume()
	do(t, ahead.pool, add("c", 1, store.RequestID{}))
	poll.Until(t, "only the lagging node to step aside", func() bool {
		m := ahead.Members()[0]
		return m.Condition == health.Degraded && m.Role == "voter" && behind.Ready() != nil &&
			ahead.Ready() == nil && other.Ready() == nil
	})
	poll.Until(t, "a transfer to the lagging node to be rejected", func() bool {
		return errors.Is(ahead.TransferLeadership(t.Context(), "n1"), ErrRejected)
	})
	poll.Until(t, "the repair of another node to be held back", func() bool {
		r := other.admin.execute(t.Context(), cluster.Command{Action: cluster.ActionRepair, Name: "n3", Member: other.id})
		return r.Reason == "the other voters do not form a healthy majority"
	})

	ahead.repair.report(&wal.CorruptionError{File: "segment"})
	other.repair.report(&wal.CorruptionError{File: "segment"})
	poll.Until(t, "the lagging node to be needed", func() bool { return !behind.Degraded() })
}
