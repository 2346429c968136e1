package raftstore

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store"
)

// TestCommitsWait: a message that only tells up to where the log is committed waits
// for the next entries, unless somebody may wait for it at the member.
func TestCommitsWait(t *testing.T) {
	const member = 2
	tell := func(commit uint64, entries ...*raftpb.Entry) *message {
		return &message{Type: raftpb.MsgApp.Enum(), To: new(uint64(member)), Commit: &commit, Entries: entries}
	}
	b := new(store.Batch)
	b.Reset()
	batch := func(incarnation byte, index uint64) *raftpb.Entry {
		data := ledger.AppendEntry(nil, &ledger.Entry{Type: ledger.EntryBatch, Incarnation: [16]byte{incarnation}, Number: index, Batch: b})
		return &raftpb.Entry{Index: &index, Data: data}
	}
	c := newCommits(0)
	sends := func(m *message, want ...*message) {
		t.Helper()
		var got []*message
		before, now := c.due(m)
		for _, m := range []*message{before, now} {
			if m != nil {
				got = append(got, m)
			}
		}
		if len(got) != len(want) {
			t.Fatalf("%d messages are sent, want %d", len(got), len(want))
		}
		for i := range want {
			if got[i] != want[i] {
				t.Fatalf("message %d is %v, want %v", i, got[i], want[i])
			}
		}
	}
	released := func(want ...*message) {
		t.Helper()
		got := c.release()
		if len(got) != len(want) || len(want) > 0 && got[0] != want[0] {
			t.Fatalf("the ticker sends %v, want %v", got, want)
		}
	}

	last := tell(2)
	sends(tell(1))
	sends(last)
	released(last)
	released()
	probe := tell(2) // raft asks whether the member lacks entries
	sends(probe, probe)

	sends(tell(3))
	next := tell(3, batch(1, 4))
	sends(next, next)
	released() // the entries told it

	read := &message{Type: raftpb.MsgReadIndexResp.Enum(), To: new(uint64(member))}
	sends(read, read)
	told := tell(4)
	sends(told)
	sends(read, told, read)

	// An entry that the member formed: it hears at once that it is committed, and of
	// the next one not.
	own := batch(7, 5)
	c.proposed(member, own.Data)
	c.placed([]*raftpb.Entry{own, batch(1, 6)})
	carries := tell(4, own)
	sends(carries, carries)
	committed := tell(5)
	sends(committed, committed)
	sends(tell(6))

	// Everybody is told at once that the membership has changed.
	change := &raftpb.Entry{Index: new(uint64(7)), Type: raftpb.EntryConfChangeV2.Enum()}
	c.placed([]*raftpb.Entry{change})
	changed := tell(7)
	sends(changed, changed)
	sends(tell(8))

	// So it is with a change that the leader found in its log.
	c = newCommits(8)
	inherited := tell(8)
	sends(inherited, inherited)
	sends(tell(9))
}
