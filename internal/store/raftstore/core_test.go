package raftstore

import (
	"testing"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// TestProposalsAreCopied: a batch's encoded entry is overwritten once the batch has ended,
// while the log may still send the entry to a member that is behind. raft copies what it
// is given, and says in its source that it may cease to.
func TestProposalsAreCopied(t *testing.T) {
	storage := raft.NewMemoryStorage()
	if err := storage.ApplySnapshot(&raftpb.Snapshot{Metadata: &raftpb.SnapshotMetadata{
		Index: new(uint64(1)), Term: new(uint64(1)), ConfState: &raftpb.ConfState{Voters: []uint64{1}},
	}}); err != nil {
		t.Fatal(err)
	}
	node, err := raft.NewRawNode(&raft.Config{ID: 1, ElectionTick: 10, HeartbeatTick: 1, Storage: storage, MaxSizePerMsg: 1 << 20, MaxInflightMsgs: 1})
	if err != nil {
		t.Fatal(err)
	}
	if err := node.Campaign(); err != nil {
		t.Fatal(err)
	}
	rd := node.Ready() // its vote for itself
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
		t.Errorf("the log holds %q: copy proposals in number, or don't use their memory again", last.Data)
	}
}
