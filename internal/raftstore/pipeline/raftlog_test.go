package pipeline

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/quipudb/quipu/internal/raftstore/wal"
)

// TestTailFreesLargeEntries checks the memory limit of the tail when a few large entries precede many small ones.
func TestTailFreesLargeEntries(t *testing.T) {
	l := &raftLog{maxTailBytes: 1 << 20}
	for index := uint64(1); index <= 1000; index++ {
		e := &wal.Entry{Index: index}
		if index <= 2 {
			e.Data = make([]byte, 450<<10)
		}
		l.appendToTail([]*raftpb.Entry{raftEntry(e)})
		l.appliedTo(index)
		held := 0
		for _, e := range l.tail {
			held += sizeInMemory(e)
		}
		if held > l.maxTailBytes {
			t.Fatalf("after entry %d, the tail holds %d bytes, want at most %d", index, held, l.maxTailBytes)
		}
	}
}
