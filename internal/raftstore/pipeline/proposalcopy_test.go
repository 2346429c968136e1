package pipeline

import (
	"testing"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// TestProposalsAreCopied checks that raft copies proposed data. The store reuses a batch's buffer
// after completion, when the entry may still be sent to a lagging follower. Raft's source warns that
// it may stop copying.
func TestProposalsAreCopied(t *testing.T) {
	storage := raft.NewMemoryStorage()
	if err := storage.ApplySnapshot(&raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{
		Index: new(uint64(1)), Term: new(uint64(1)), ConfState: &raftpb.ConfState{Voters: []uint64{1}},
	}}); err != nil {
		t.Fatal(err)
	}
	node, err := raft.NewRawNode(&raft.Config{
		ID: 1, ElectionTick: 10, HeartbeatTick: 1, Storage: storage, MaxSizePerMsg: 1 << 20, MaxInflightMsgs: 1,
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := node.Campaign(); err != nil {
		t.Fatal(err)
	}
	rd := node.Ready() // the node's vote for itself
	if err := storage.Append(rd.Entries); err != nil {
		t.Fatal(err)
	}
	node.Advance(rd)
	data := []byte("one")
	if err := node.Propose(data); err != nil {
		t.Fatal(err)
	}
	copy(data, "two")
	entries := node.Ready().Entries
	if last := entries[len(entries)-1]; string(last.Data) != "one" {
		t.Errorf(`got entry %q, want "one"; the proposer must now copy its buffers or stop reusing them`, last.Data)
	}
}
