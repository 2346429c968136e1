// Package spread keeps counters that are sums, in a table that many nodes write at
// once without waiting for each other. Package tablestore calls it for the counters
// of spread tenants.
//
// Each incarnation of a node owns one plain cell in a counter's partition and writes
// there, as an absolute value, all that it has added: a write that is repeated,
// delayed or overtaken does no harm. A counter's value is the sum of all cells and of
// its head, the one guarded cell, by which it is set, reset, deleted, and folded.
//
// What it promises:
//
//  1. An add that is answered as applied is in every total whose read begins later,
//     and is counted once. It is answered so only if nobody had begun to close the
//     incarnation in that counter after its write was acknowledged.
//  2. An add whose outcome is unknown counts once or not at all. One that a total has
//     shown stays.
//  3. A total is never below what an earlier one showed, except by a negative add, a
//     set, a reset or a delete; none of these loses an add made beside it.
//
// docs/decisions/0006-counters-in-tables.md says why it is so.
package spread

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store/tablestore/redo"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Config of Counters; the zero value serves.
type Config struct {
	// Counters is how many counters the node keeps its part of in memory, two million if 0. More only
	// cost a read when they come back.
	Counters int
	// Grace is how long lives that have ended are given before they are closed, 30
	// seconds if 0. A read that takes a third of it is repeated.
	Grace time.Duration
	// FoldAt is how many ended lives a counter has when they are folded, 4 if 0.
	FoldAt int
	// Window is how long a request id is remembered, SkewAllowance how far it may be
	// ahead; those of package limit if 0.
	Window, SkewAllowance time.Duration
	// Now is the node's clock, time.Now if nil.
	Now    func() time.Time
	Logger *slog.Logger
}

// Op is an operation on a counter.
type Op struct {
	registry.Name
	Kind quipu.Kind // KindAdd, KindSet, KindReset or KindDelete
	// Sum is what KindAdd adds, by so many operations as Times says, at least 1.
	Sum   Int128
	Times uint64
	Value int64 // the new value of KindSet
	// Untold says that nobody asks what an add came to: its answer has a code only, and
	// mostly costs no read. So it is not sure to count if others had closed this life there,
	// without this node's having heard that it ended. The name must be known to be a counter.
	Untold bool
	// ID has the operation carried out once, however often it comes. It takes a UUIDv7.
	ID quipu.RequestID
	// If is checked first. Adds are not all in one order, so that of others' that run
	// beside it some are seen and some not.
	If quipu.Precondition
	// Posting has an operation without an ID carried out once, for ever. It is unknown what
	// came of it, and Replayed, if a later entry of the journal was posted to the counter since.
	Posting registry.Posting
}

// ordered reports whether the operation needs a change of the counter's head.
func (op *Op) ordered() bool {
	return op.Kind != quipu.KindAdd || !op.ID.IsZero() || op.If.Kind != quipu.IfAlways || op.Posting.Number != 0
}

// Total is what a counter comes to.
type Total struct {
	Kind   quipu.NameKind // KindNone for a name that nobody has used; a deleted one keeps its kind
	Exists bool
	Sum    Int128
	Ops    uint64 // how many operations changed it, about
}

// Answer is what came of an operation.
type Answer struct {
	Before, After Total
	Code          quipu.Code
	// Replayed: it was carried out before, and this is the first answer.
	Replayed bool
	// Untold: Before and After were not asked for.
	Untold bool
}

// Counters counts in a table. It is safe for concurrent use; but a set, reset or
// delete has its place among other calls on the same counter only if it does not
// overlap them.
type Counters struct {
	table table.Table
	logs  *redo.Table // the same, nil if cells are not logged
	// recovering is held by who asks anew for all that the node knows, after a loss of the database.
	recovering chan struct{}
	registry   *registry.Registry
	cfg        Config
	locks      *locks
	heads      heads
	apart      bool // see heads.go
	folder     *folder

	mu   sync.Mutex
	life *life // the present one, or one that has ended
}

// New returns counters in t, counted by the lives of r.
func New(t table.Table, r *registry.Registry, cfg Config) *Counters {
	if cfg.Counters == 0 {
		cfg.Counters = 2_000_000
	}
	if cfg.Grace == 0 {
		cfg.Grace = 30 * time.Second
	}
	if cfg.FoldAt == 0 {
		cfg.FoldAt = 4
	}
	if cfg.Window == 0 {
		cfg.Window = limit.RequestIDRetention
	}
	if cfg.SkewAllowance == 0 {
		cfg.SkewAllowance = limit.MaxClockSkew
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	c := &Counters{table: t, registry: r, cfg: cfg, locks: newLocks(), apart: t.Apart(), recovering: make(chan struct{}, 1)}
	c.logs, _ = t.(*redo.Table)
	c.life = newLife(r.Self(), cfg.Counters)
	c.folder = startFolder(c)
	return c
}

// Close ends the work beside callers, of whom there are none any more. Writes whose
// outcome is unknown are tried once more.
func (c *Counters) Close() { c.folder.close() }

// present returns the life to count under. If the last one has ended it begins a new
// one; it fails if it can't.
func (c *Counters) present(ctx context.Context) (*life, error) {
	c.mu.Lock()
	l := c.life
	c.mu.Unlock()
	if l.self == c.registry.Self() {
		if c.registry.EndingOf(l.self.Epoch) == 0 {
			return l, nil
		}
		if _, err := c.registry.Replace(ctx, l.self); err != nil {
			return nil, err
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if self := c.registry.Self(); c.life.self != self {
		c.life = newLife(self, c.cfg.Counters)
	}
	return c.life, nil
}

// Do carries out operations as one flight. Those on one name take effect in order,
// those on different names side by side. On return each has its definite end, or is
// unknown because ctx ended first.
func (c *Counters) Do(ctx context.Context, ops []Op) []Answer {
	answers := make([]Answer, len(ops))
	names := make(map[registry.Name]*leg, len(ops))
	legs, first := make([]*leg, 0, len(ops)), make([]int, len(ops))
	room := legRoom.take(len(ops))
	defer legRoom.give(room)
	for i := range ops {
		op := &ops[i]
		l := names[op.Name]
		if l == nil {
			l = &room[len(legs)]
			l.name, l.untold, l.ops = op.Name, true, first[i:i:i+1]
			names[op.Name] = l
			legs = append(legs, l)
		}
		l.ops = append(l.ops, i)
		l.delta = l.delta.plus(amount{op.Sum, op.Times})
		l.untold = l.untold && op.Untold
		l.ordered = l.ordered || op.ordered()
	}
	// Plain adds go together. A counter with anything else among its operations takes a
	// change of its own.
	var others sync.WaitGroup
	slots := make(chan struct{}, maxChanges)
	adds := legs[:0]
	for _, l := range legs {
		if !l.ordered {
			adds = append(adds, l)
			continue
		}
		others.Go(func() {
			slots <- struct{}{}
			c.ordered(ctx, l.name, ops, l.ops, answers)
			<-slots
		})
	}
	if len(adds) > 0 {
		c.add(ctx, adds)
		for _, l := range adds {
			l.answer(ops, answers)
		}
	}
	others.Wait()
	return answers
}

// maxChanges bounds the changes of heads that one call has under way at once.
const maxChanges = 64

// Read returns the totals of counters: they hold all that was acknowledged before the
// call. If only some can't be read the error is table.ReadErrors.
func (c *Counters) Read(ctx context.Context, names []registry.Name) ([]Total, error) {
	looks, err := c.look(ctx, names, false)
	if err != nil {
		return nil, err
	}
	defer lookRoom.give(looks)
	totals, errs := make([]Total, len(names)), make(table.ReadErrors, len(names))
	for i := range looks {
		totals[i], errs[i] = looks[i].Total, looks[i].err
	}
	if slices.ContainsFunc(errs, func(err error) bool { return err != nil }) {
		return totals, errs
	}
	return totals, nil
}
