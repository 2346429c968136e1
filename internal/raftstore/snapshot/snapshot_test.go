package snapshot

import (
	"errors"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/invariants"
	"github.com/quipudb/quipu/internal/raftstore/replica"
	"github.com/quipudb/quipu/internal/raftstore/replica/replicatest"
	"github.com/quipudb/quipu/internal/raftstore/wal"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// openReplica returns a replica whose ledger has a checkpoint.
func openReplica(t *testing.T, cfg replica.Config) (replica.Env, *replica.Replica) {
	t.Helper()
	e, r := replicatest.New(t, cfg)
	err := r.Open(func(state replica.State) error {
		_, _, err := state.Ledger.Checkpoint(t.Context())
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return e, r
}

// TestRepeatedManifestRequest checks that a member that repeats its manifest request can continue with
// either response, and gets a new session if it starts over later.
func TestRepeatedManifestRequest(t *testing.T) {
	e, r := openReplica(t, replica.Config{})
	server := NewServer(e, r, nil, nil)
	server.Start()
	var manifests [2]*chunkHeader
	for i := range manifests {
		var err error
		if manifests[i], _, err = server.respond(2, fetchRequest{}, time.Now()); err != nil {
			t.Fatal(err)
		}
	}
	for i, header := range manifests {
		c, _, err := server.respond(2, fetchRequest{Session: header.Session}, time.Now())
		if err != nil || c.SessionLost {
			t.Errorf("manifest %d: got %v, %v; want a chunk", i+1, c, err)
		}
	}
	if next, _, err := server.respond(2, fetchRequest{}, time.Now()); err != nil || next.Session == manifests[1].Session {
		t.Errorf("restarted transfer: got %v, %v; want a new session", next, err)
	}
}

// TestExhaustiveRounds checks that one round of the reclaimer per day is exhaustive.
func TestExhaustiveRounds(t *testing.T) {
	now := time.Now()
	e, r := openReplica(t, replica.Config{Now: func() time.Time { return now }})
	reclaim := NewReclaimer(e, r, &Checkpointer{Env: e, replica: r})
	reclaim.Start()
	for round, want := range []bool{false, true, false, true} {
		now = now.Add(exhaustiveInterval / 2)
		poll.Until(t, "the round to end", func() bool { return reclaim.step() == e.Config.ReclaimInterval })
		if reclaim.exhaustive != want {
			t.Errorf("round %d: got exhaustive = %v, want %v", round, reclaim.exhaustive, want)
		}
	}
}

func TestTruncationBeyondCheckpointStopsNode(t *testing.T) {
	var fatal error
	e, r := openReplica(t, replica.Config{Fatal: func(err error) { fatal = err }})
	state := r.Current()
	if err := state.Log.Append(wal.State{Term: 1}, []wal.Entry{{Term: 1, Index: 1}}); err != nil {
		t.Fatal(err)
	}
	err := (&Checkpointer{Env: e, replica: r}).truncateLog(state, 1, 1)
	if !errors.Is(err, invariants.ErrViolated) || !errors.Is(fatal, invariants.ErrViolated) {
		t.Errorf("got error %v and fatal error %v, want violations", err, fatal)
	}
	if got := state.Log.FirstIndex(); got != 1 {
		t.Errorf("got a log that starts at entry %d, want 1", got)
	}
}
