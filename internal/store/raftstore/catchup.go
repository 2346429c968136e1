package raftstore

import (
	"fmt"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"

	"github.com/quipudb/quipu/internal/background"
)

// past is what members need that are so far behind that the log's tail in memory
// begins later. raft asks for it while the core is locked, where a read of the disk
// would hold up every commit. So it is told that there is nothing to send yet, a task
// reads the entries, and then raft is asked to go on with those members. All that lies
// here was applied, so that nothing replaces it in the log. It is guarded by core.mu.
type past struct {
	wanted []uint64          // first entries that were asked for and are not here
	parts  [][]*raftpb.Entry // the last ones read, each contiguous
	// refused: raft was just told that entries are not here, and asks for a snapshot
	// next, which that member does not need.
	refused bool
}

const (
	// pastBytes is how much is read at once for a member.
	pastBytes = 4 << 20
	// maxPasts bounds for how many members it lies in memory, and waits to be read.
	maxPasts = 4
	// pastKept is how long it stays when nobody wants more.
	pastKept = 10 * time.Second
)

// entries returns those from lo on that are here; if there are none they will be read.
func (p *past) entries(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	for _, part := range p.parts {
		if first := part[0].GetIndex(); lo >= first && lo < first+uint64(len(part)) {
			return upTo(part[lo-first:], hi, maxSize), nil
		}
	}
	if len(p.wanted) < maxPasts && !slices.Contains(p.wanted, lo) {
		p.wanted = append(p.wanted, lo)
	}
	p.refused = true
	return nil, raft.ErrCompacted
}

// holds reports whether the entry is here.
func (p *past) holds(index uint64) bool {
	return slices.ContainsFunc(p.parts, func(part []*raftpb.Entry) bool {
		return index >= part[0].GetIndex() && index <= part[len(part)-1].GetIndex()
	})
}

// catchUpReader is the task that fills the catchUpCache from the log on disk.
type catchUpReader struct {
	env
	lifecycle *lifecycle
	replica   *replica
	inbox     *lane[input]
	driver    driver

	task background.Task
}

func (r *catchUpReader) start() {
	r.task = r.cfg.Background.Start("read the log for members behind", background.Never, r.step)
}

func (r *catchUpReader) wake() { r.task.Wake() }

// step is the step of the task that reads the past.
func (r *catchUpReader) step() time.Duration {
	r.replica.mu.RLock()
	if r.replica.closed {
		r.replica.mu.RUnlock()
		return background.Never
	}
	core := r.replica.core
	core.mu.Lock()
	wanted, end := core.storage.past.wanted, core.storage.applied+1
	core.storage.past.wanted = nil
	if len(wanted) == 0 {
		core.storage.past.parts = nil
	}
	core.mu.Unlock()
	var read [][]*raftpb.Entry
	var failure error
	for _, lo := range wanted {
		part, err := core.storage.read(lo, end, pastBytes)
		switch {
		case err == nil:
			read = append(read, part)
		case lo >= r.replica.log.FirstIndex(): // else it was cut meanwhile: that member needs a snapshot
			failure = fmt.Errorf("read the log for a member that is behind: %w", err)
		}
	}
	r.replica.mu.RUnlock()
	if failure != nil {
		r.lifecycle.fail(failure)
		return background.Never
	}
	if len(read) == 0 {
		return background.Never
	}
	r.inbox.put(input{call: func(*raft.RawNode) { core.tookPast(read) }})
	r.driver.drive()
	return pastKept
}

// tookPast has raft go on with the members that wait for what was read. core.mu is held.
func (c *core) tookPast(read [][]*raftpb.Entry) {
	p := &c.storage.past
	p.parts = append(p.parts, read...)
	p.parts = slices.Clone(p.parts[max(0, len(p.parts)-maxPasts):])
	var waiting []uint64
	c.node.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		if pr.RecentActive && p.holds(pr.Next) {
			waiting = append(waiting, id)
		}
	})
	term := c.node.BasicStatus().GetTerm()
	for _, id := range waiting {
		// raft sends to a member when it hears of it, which it lately did.
		_ = c.node.Step(&raftpb.Message{Type: raftpb.MsgHeartbeatResp.Enum(), From: &id, Term: &term})
	}
}
