package raftstore

import (
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
)

// TestListedVoters checks that a change of voters is not reported until it is complete.
func TestListedVoters(t *testing.T) {
	three, five := []uint64{1, 2, 3}, []uint64{1, 2, 3, 4, 5}
	for _, row := range []struct{ voters, outgoing, want []uint64 }{
		{five, three, three}, {five, nil, five}, {three, five, five}, {three, nil, three},
	} {
		got := listedVoters(&raftpb.ConfState{Voters: row.voters, VotersOutgoing: row.outgoing})
		if !slices.Equal(got, row.want) {
			t.Errorf("voters %v, outgoing %v: got %v, want %v", row.voters, row.outgoing, got, row.want)
		}
	}
}
