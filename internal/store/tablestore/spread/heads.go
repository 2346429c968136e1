package spread

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/redo"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Most counters never have a head, and those that have one change it seldom. Where a read of
// it costs a request of its own (table.Table.Apart) readers look at the cells alone: among
// them is one that tells the head's revision. Who knows the head of that revision needs no
// other, and revision 0 is no head.
//
// For that a change of the head counts as made when its revision is announced, on a
// majority: nobody is answered from a head before that, neither who changed it nor who found
// it so. Then who reads the cells later reads that revision too, or a higher one. The
// announcement is written beside the change, and so may come first, or for a change that is
// never made: readers then ask for the head in vain.

// announce writes the revision of a counter's head, until it is acknowledged or ctx ends.
func (c *Counters) announce(ctx context.Context, n registry.Name, revision uint64) (err error) {
	for try := 0; ; try++ {
		if ended := table.Pause(ctx, try); ended != nil {
			return fmt.Errorf("announce a change of counter %q: %w, %w", n.Name(), ended, err)
		}
		errs := c.table.Write(ctx, []table.Write{announcement(n, revision)})
		if errs == nil {
			return nil
		}
		err = errs[0]
	}
}

// announcement is the write of a revision. Its stamp is the revision: the highest one stays.
func announcement(n registry.Name, revision uint64) table.Write {
	return table.Write{
		Key: n.Key(family), Stamp: int64(revision),
		Cells: []table.Cell{{Name: revisionName, Value: encodeRevision(revision)}},
	}
}

// Show has all changes that were made of counters be in what is read of them from now on, also
// those whose makers have died before they could announce them. Counters that can't be understood
// it leaves.
func (c *Counters) Show(ctx context.Context, names []registry.Name) error {
	looks, err := c.fetch(ctx, names, true)
	for i := range looks {
		if err == nil && !errors.Is(looks[i].err, fields.ErrFormat) {
			err = looks[i].err
		}
	}
	return err
}

// complete gives counters whose cells were read the heads that belong to them: the known
// ones, or where others were announced those that it reads.
func (c *Counters) complete(ctx context.Context, names []registry.Name, found []looked, known []*head) {
	var reads []table.Read
	var changed []int
	for i := range found {
		at := &found[i]
		switch {
		case at.err != nil:
		case known[i] != nil && known[i].revision >= at.announced:
			at.head = *known[i]
		case at.announced > 0:
			changed = append(changed, i)
			reads = append(reads, table.Read{Key: names[i].Key(family), From: headName, To: beyondHead, Guarded: true})
		}
	}
	if len(reads) == 0 {
		return
	}
	contents, err := c.table.Read(ctx, reads)
	for k, i := range changed {
		at := &found[i]
		if at.err = table.ReadError(err, k); at.err != nil {
			continue
		}
		var with partition
		if with, at.err = parse(contents[k]); at.err == nil {
			at.head, at.raw = with.head, with.raw
		}
	}
}

// announceFound announces the heads that were read before who changed them has. Counters for which that
// fails can't be used yet.
func (c *Counters) announceFound(ctx context.Context, names []registry.Name, found []looked) {
	var writes []table.Write
	var early []int
	for i := range found {
		if at := &found[i]; at.err == nil && at.head.revision > at.announced && at.raw != nil {
			early = append(early, i)
			writes = append(writes, announcement(names[i], at.head.revision))
		}
	}
	if len(writes) == 0 {
		return
	}
	for k, err := range c.table.Write(ctx, writes) {
		found[early[k]].err = err
	}
}

// heads remembers heads that were announced, and up to which ending the cells of lives are
// closed and gone, so that reads pass over them: a database may look at deleted ones for days.
type heads struct {
	mu sync.Mutex
	// Two generations: older goes when recent is full.
	recent, older map[registry.Name]remembered
	size          int // of recent
	// recovered is the last loss of the database after which the node has asked anew for what it knows.
	recovered *redo.Loss
}

type remembered struct {
	head *head
	gone uint64
}

// maxHeads bounds each generation, in heads and in lives that have a part in them.
const maxHeads = 200_000

// put remembers a head. gone says that no cells are left of the lives that it has closed. loss is what lastLoss
// returned before the database was asked: if there was another one since, it may have lost that head.
func (h *heads) put(n registry.Name, at head, gone bool, loss *redo.Loss) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.recovered != loss {
		return
	}
	now := h.find(n)
	if now.head == nil || now.head.revision < at.revision {
		own := at
		now.head = &own
	}
	if gone {
		now.gone = max(now.gone, at.settled)
	}
	h.keep(n, now)
}

// find returns what is remembered of a counter's head. The caller holds mu.
func (h *heads) find(n registry.Name) remembered {
	if now, ok := h.recent[n]; ok {
		return now
	}
	now, ok := h.older[n]
	if ok {
		h.keep(n, now)
	}
	return now
}

func (h *heads) keep(n registry.Name, now remembered) {
	if _, there := h.recent[n]; !there {
		if h.recent == nil || h.size >= maxHeads {
			h.older, h.recent, h.size = h.recent, make(map[registry.Name]remembered), 0
		}
		h.size += 1 + len(now.head.taken)
	}
	h.recent[n] = now
}

// forget forgets all heads: the database may have lost one, and have another with the same revision then.
func (h *heads) forget(loss *redo.Loss) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.recent, h.older, h.size = nil, nil, 0
	h.recovered = loss
}

// lastLoss returns the loss after which all was forgotten last, nil if it never was.
func (h *heads) lastLoss() *redo.Loss {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.recovered
}

// recall returns the heads that are known of counters, nil for none, and has reads of these
// pass over what is closed.
func (h *heads) recall(r *registry.Registry, names []registry.Name, reads []table.Read) []*head {
	known := make([]*head, len(names))
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.recent) == 0 {
		return known
	}
	for i, n := range names {
		now := h.find(n)
		if known[i] = now.head; now.gone > 0 {
			reads[i].From = nameOfCell(r.First(now.gone))
		}
	}
	return known
}
