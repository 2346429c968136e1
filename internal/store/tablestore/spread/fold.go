package spread

import (
	"context"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/redo"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// folder closes lives that have ended, in the counters where somebody has met them,
// so that the cells of a counter are as few as the nodes that count there.
//
// A life is closed in a counter in two steps, each a change of the head, which takes
// in what the cells hold:
//
//  1. the head's closing says up to which ending lives are being closed. From now on
//     nobody shows what such a life writes before it is taken in;
//  2. when all reads that began before that have ended, settled says the same, and
//     the lives' parts go from the head. What they write now, nobody counts. Their
//     cells are deleted when that has stood for a while too: a database that forgets
//     its last seconds might keep the deletion, and not what the head had taken in.
//
// Who adds is answered when he has written and then found that his life is not being
// closed. So he wrote before the first step was to be seen, and the second one, which
// reads the cells after that, takes in all that was ever acknowledged.
type folder struct {
	counters *Counters
	stop     context.CancelFunc
	wg       sync.WaitGroup
	wake     chan struct{}

	mu     sync.Mutex
	queued map[registry.Name]bool
	soon   []chore
	later  []chore // by due
}

// chore is a counter with lives to close.
type chore struct {
	name registry.Name
	// closing is what its head said, and says still when the chore is due, if the
	// lives can be settled then. The cells of those that it said were settled can go then.
	closing, settled uint64
	due              time.Time
	// loss is the last one of the database before it was queued. After another the wait begins anew: that lives are
	// being closed may be lost, and nodes may yet have to log again what these had counted.
	loss *redo.Loss
}

// maxChores bounds the counters that wait. One that finds no place is met again.
const maxChores = 100_000

func startFolder(c *Counters) *folder {
	ctx, stop := context.WithCancel(context.Background())
	f := &folder{counters: c, stop: stop, wake: make(chan struct{}, 1), queued: make(map[registry.Name]bool)}
	f.wg.Go(func() { f.run(ctx) })
	f.wg.Go(func() { c.sweeper(ctx) })
	return f
}

func (f *folder) close() {
	f.stop()
	f.wg.Wait()
	f.settleWrites(context.Background())
}

func (f *folder) settleWrites(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, choreTime)
	defer cancel()
	for f.counters.settleWrites(ctx) && ctx.Err() == nil {
	}
}

// choreTime bounds one piece of work.
const choreTime = 5 * time.Second

// notice queues a counter that somebody has read, if there is something to do.
func (f *folder) notice(n registry.Name, at *looked) {
	closing := at.head.closing > at.head.settled
	if !closing && at.settled == 0 && at.ended < f.counters.cfg.FoldAt {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.queued[n] || len(f.queued) >= maxChores {
		return
	}
	f.queued[n] = true
	if closing || at.ended < f.counters.cfg.FoldAt {
		f.queue(chore{name: n, closing: at.head.closing, settled: at.head.settled})
		return
	}
	f.soon = append(f.soon, chore{name: n})
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// queue has a chore wait until all reads have ended that began before now.
func (f *folder) queue(c chore) {
	c.due = time.Now().Add(f.counters.cfg.Grace)
	if c.loss = f.counters.heads.lastLoss(); c.loss != nil && c.loss.To.Add(redo.LateNodes).After(c.due) {
		c.due = c.loss.To.Add(redo.LateNodes) // so the chores stay in their order
	}
	f.later = append(f.later, c)
}

// next takes the next chore that is due, if there is one.
func (f *folder) next() (c chore, ok bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case len(f.later) > 0 && time.Until(f.later[0].due) <= 0:
		c, f.later = f.later[0], f.later[1:]
	case len(f.soon) > 0:
		c, f.soon = f.soon[0], f.soon[1:]
	default:
		return c, false
	}
	return c, true
}

func (f *folder) run(ctx context.Context) {
	for ctx.Err() == nil {
		f.settleWrites(ctx)
		c, ok := f.next()
		if !ok {
			timer := time.NewTimer(time.Second)
			select {
			case <-timer.C:
			case <-f.wake:
			case <-ctx.Done():
			}
			timer.Stop()
			continue
		}
		next, more := f.fold(ctx, c)
		f.mu.Lock()
		if more {
			f.queue(next)
		} else {
			delete(f.queued, c.name)
		}
		f.mu.Unlock()
	}
}

// fold goes one step on with a counter. It returns the next one, if there is more to do. What
// fails is met again.
func (f *folder) fold(ctx context.Context, due chore) (later chore, more bool) {
	ctx, cancel := context.WithTimeout(ctx, choreTime)
	defer cancel()
	c := f.counters
	known := c.registry.Known()
	var settled uint64 // by the head as it is now, and as it was when the chore was queued
	closed := func(epoch uint64) bool { return isSettled(c.registry.EndingOf(epoch), settled) }
	var rest []uint64 // lives that were closed then and have cells still
	err := c.change(ctx, due.name, func(at *looked, next *head) bool {
		changed, kept := false, c.heads.lastLoss() == due.loss
		if next.closing > next.settled && next.closing == due.closing && kept {
			next.settle(c.registry)
			changed = true
		}
		if next.closing == next.settled && next.ended(c.registry, known) {
			next.closing = known
			changed = true
		}
		later = chore{name: due.name, closing: next.closing, settled: next.settled}
		more = next.closing > next.settled
		if settled = 0; kept {
			settled = min(next.settled, due.settled)
		}
		rest = rest[:0]
		for _, cell := range at.cells {
			if closed(cell.epoch) {
				rest = append(rest, cell.epoch)
			} else if isSettled(c.registry.EndingOf(cell.epoch), next.settled) {
				more = true
			}
		}
		return changed
	})
	if err != nil {
		return chore{}, false
	}
	for len(rest) > 0 {
		n := run(rest, c.registry.Next, closed)
		cells := make([]table.Cell, n)
		for i := range cells {
			cells[i].Name = nameOfCell(rest[i])
		}
		// Nobody counts these any more, so that it does no harm if one comes back.
		if c.remove(ctx, due.name.Key(family), cells, true) != nil {
			break
		}
		rest = rest[n:]
	}
	return later, more
}

// run returns how many of the lives can go together, from the first on: all between them are
// closed too.
func run(epochs []uint64, next func(uint64) uint64, closed func(epoch uint64) bool) int {
	for n := 1; n < min(len(epochs), table.MaxWrite); n++ {
		for between := next(epochs[n-1]); between < epochs[n]; between = next(between) {
			if !closed(between) {
				return n
			}
		}
	}
	return min(len(epochs), table.MaxWrite)
}

// ended reports whether the head has parts of lives that could be closed, up to that
// ending.
func (h *head) ended(e endings, known uint64) bool {
	for _, t := range h.taken {
		if ending := e.EndingOf(t.epoch); ending > h.closing && ending <= known {
			return true
		}
	}
	return false
}
