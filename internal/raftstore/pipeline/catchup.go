package pipeline

import (
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/raftstore/replica"
)

// catchUpCache holds entries for followers that lag behind the in-memory tail of the log.
//
// Raft asks for entries while raftCore.mu is held, and a disk read at that point would stall every
// commit. A cache miss therefore returns raft.ErrCompacted. Raft then asks for a snapshot, which
// raftLog.Snapshot withholds, so the follower is sent nothing. Meanwhile the catchUpReader reads the
// entries and prompts raft to retry.
//
// Only applied entries are cached, and those are never overwritten in the log. The cache is guarded by
// raftCore.mu.
type catchUpCache struct {
	misses []uint64          // first indexes of the ranges that need to be read
	ranges [][]*raftpb.Entry // the most recently read ranges
	// justMissed is true if the last lookup was a miss. It makes raftLog.Snapshot withhold the
	// snapshot.
	justMissed bool
}

const (
	// catchUpReadBytes is the size of one read from the log.
	catchUpReadBytes = 4 << 20
	// maxCatchUpRanges limits both the cached ranges and the pending reads.
	maxCatchUpRanges = 4
	// catchUpTTL is how long the cache is kept after a successful read. If a later step finds that all
	// of its ranges were truncated, the cache is kept until the reader is woken again.
	catchUpTTL = 10 * time.Second
)

// entries returns cached entries of [lo, hi). On a miss, it returns raft.ErrCompacted and records the
// miss, unless maxCatchUpRanges misses are already pending. The stepper then wakes the catchUpReader.
func (cache *catchUpCache) entries(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	for _, entries := range cache.ranges {
		if first := entries[0].GetIndex(); lo >= first && lo < first+uint64(len(entries)) {
			return limitEntries(entries[lo-first:], hi, maxSize), nil
		}
	}
	if len(cache.misses) < maxCatchUpRanges && !slices.Contains(cache.misses, lo) {
		cache.misses = append(cache.misses, lo)
	}
	cache.justMissed = true
	return nil, raft.ErrCompacted
}

func (cache *catchUpCache) contains(index uint64) bool {
	return slices.ContainsFunc(cache.ranges, func(entries []*raftpb.Entry) bool {
		return index >= entries[0].GetIndex() && index <= entries[len(entries)-1].GetIndex()
	})
}

// catchUpReader is the task that fills the catchUpCache from the log on disk.
type catchUpReader struct {
	replica.Env
	replica          *replica.Replica
	attached         *attachment
	inbox            *combiningQueue[raftInput]
	driver           *Pipeline
	reportCorruption func(error) bool

	task background.Task
}

func (r *catchUpReader) start() {
	r.task = r.Config.Background.Start("catch-up reader", background.Never, r.step)
}

func (r *catchUpReader) wake() { r.task.Wake() }

// step reads the missed ranges, or empties the cache if there are none.
func (r *catchUpReader) step() time.Duration {
	ref := r.replica.Acquire()
	core := r.attached.core
	core.mu.Lock()
	misses, end := core.storage.catchUp.misses, core.storage.applied+1
	core.storage.catchUp.misses = nil
	if len(misses) == 0 {
		core.storage.catchUp.ranges = nil
	}
	core.mu.Unlock()
	var ranges [][]*raftpb.Entry
	var failure error
	for _, lo := range misses {
		entries, err := core.storage.read(lo, end, catchUpReadBytes)
		// An error is harmless if the range has been truncated: the follower then gets a snapshot.
		switch {
		case err == nil:
			ranges = append(ranges, entries)
		case lo >= r.attached.log.FirstIndex(): // the range is still in the log
			failure = fmt.Errorf("read log for lagging follower: %w", err)
		}
	}
	ref.Release()
	if failure != nil && !r.reportCorruption(failure) {
		r.Lifecycle.Fail(failure)
		return background.Never
	}
	if len(ranges) == 0 {
		return background.Never
	}
	r.inbox.put(raftInput{call: func(*raft.RawNode) { core.resumeCatchUp(ranges) }})
	r.driver.Drive()
	return catchUpTTL
}

// resumeCatchUp caches the ranges and makes raft send them to the waiting followers. c.mu must be
// held.
func (c *raftCore) resumeCatchUp(ranges [][]*raftpb.Entry) {
	cache := &c.storage.catchUp
	cache.ranges = append(cache.ranges, ranges...)
	cache.ranges = slices.Clone(cache.ranges[max(0, len(cache.ranges)-maxCatchUpRanges):])
	var waiting []uint64
	c.node.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		if pr.RecentActive && cache.contains(pr.Next) {
			waiting = append(waiting, id)
		}
	})
	term := c.node.BasicStatus().GetTerm()
	for _, id := range waiting {
		// A heartbeat response makes raft send entries. Faking one is harmless, because the follower
		// is already marked as recently active.
		_ = c.node.Step(&raftpb.Message{Type: raftpb.MsgHeartbeatResp.Enum(), From: &id, Term: &term})
	}
}
