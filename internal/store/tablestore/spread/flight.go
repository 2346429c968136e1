package spread

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// leg is one counter's part in a flight of adds.
type leg struct {
	name    registry.Name
	ops     []int // the operations of the call on that counter, by index
	delta   amount
	ordered bool // they are not all plain adds: another way is taken
	untold  bool // nobody asks what they came to

	own   *own
	stamp int64  // of its write
	last  int64  // own.sent before it
	value []byte // what it writes
	// unknown: a try of the write may have had its effect, or may yet have it.
	unknown bool
	code    quipu.Code
	view    view
}

// followed reports whether the counter is read when it was written. Where nobody wants to know
// what an add came to it is not, but for the first one of this life: ended ones are met by
// reading.
func (g *leg) followed() bool { return !g.untold || g.last == 0 }

// add carries out a flight:
//
//  1. add to what this life has added to each counter, and write that; again until it
//     is acknowledged;
//  2. in one call, read what each counter comes to now. That tells too whether this life
//     is being closed there. Only if it is not is the add answered as applied: who closes
//     it has then yet to say so, and reads its cell after that (fold.go).
func (c *Counters) add(ctx context.Context, legs []*leg) {
	l, err := c.present(ctx)
	if err != nil {
		refuse(legs, quipu.CodeNotReady)
		return
	}
	l.mu.Lock()
	l.use(legs)
	crowded := len(l.unsure) > maxUnsure
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, g := range legs {
			l.leave(g.own)
		}
	}()
	if crowded {
		refuse(legs, quipu.CodeBusy)
		return
	}
	writing, stop := early(ctx)
	c.send(writing, l, c.recall(writing, l, legs))
	stop()

	var written []*leg
	var names []registry.Name
	for _, g := range legs {
		if g.code == quipu.CodeOK && g.followed() {
			written, names = append(written, g), append(names, g.name)
		}
	}
	if len(written) == 0 {
		return
	}
	looks, err := c.look(ctx, names, true)
	defer lookRoom.give(looks)
	for i, g := range written {
		switch {
		case err != nil || looks[i].err != nil || looks[i].head.closes(l.self.Epoch, c.registry):
			g.code = quipu.CodeUnknown
		case looks[i].Kind == quipu.KindItems:
			g.code = quipu.CodeWrongKind // cells in a set's partition count nowhere
		default:
			g.view = looks[i].view
		}
	}
}

// early returns a context that ends when a fifth of the time is left: one counter whose
// partition takes no writes must leave time to answer for those written beside it.
func early(ctx context.Context) (context.Context, context.CancelFunc) {
	end, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, end.Add(-time.Until(end)/5))
}

// maxUnsure bounds the counters whose last write is not definite while nobody uses
// them: the node can't forget them. Beyond it adds are refused as not applied.
const maxUnsure = 100_000

func refuse(legs []*leg, code quipu.Code) {
	for _, g := range legs {
		g.code = code
	}
}

// recall reads the cells of counters that this life may have forgotten, and returns the legs
// that can be added to. The others wait for a while for one that can't be read.
func (c *Counters) recall(ctx context.Context, l *life, legs []*leg) []*leg {
	var holds patience
	for try, over := 0, false; ; try++ {
		var reads []table.Read
		var forgotten []*own
		l.mu.Lock()
		for _, g := range legs {
			if !g.own.known {
				name := nameOfCell(l.self.Epoch)
				reads = append(reads, table.Read{Key: g.name.Key(family), From: name, To: name + "\x00", Plain: true})
				forgotten = append(forgotten, g.own)
			}
		}
		l.mu.Unlock()
		if len(reads) == 0 {
			return legs
		}
		if over || table.Pause(ctx, try) != nil {
			return l.known(legs)
		}
		contents, err := c.table.Read(ctx, reads)
		if contents == nil {
			continue
		}
		others := len(reads) < len(legs) // are known, and wait for these
		l.mu.Lock()
		for i, o := range forgotten {
			if o.known || table.ReadError(err, i) != nil {
				continue // another flight has read it, and may have added to it; or nobody has
			}
			if len(contents[i].Plain) > 0 {
				cell, malformed := decodeCell(contents[i].Plain[0])
				if malformed != nil {
					err = malformed
					continue
				}
				o.amount = cell.amount
			}
			o.known, others = true, true
		}
		l.mu.Unlock()
		over = others && err != nil && holds.over()
	}
}

// known refuses the legs whose counters are not known, and returns the others.
func (l *life) known(legs []*leg) []*leg {
	l.mu.Lock()
	defer l.mu.Unlock()
	known := make([]*leg, 0, len(legs))
	for _, g := range legs {
		if g.own.known {
			known = append(known, g)
		} else {
			g.code = quipu.CodeDeadline
		}
	}
	return known
}

// send writes what this life has added to the counters with the legs' deltas, until
// each write is definite or ctx ends.
func (c *Counters) send(ctx context.Context, l *life, legs []*leg) {
	if len(legs) == 0 {
		return
	}
	values := make([]byte, 0, 16*len(legs))
	l.mu.Lock()
	stamp := l.self.Stamp() // under the lock: a later stamp has the later amount
	for _, g := range legs {
		g.own.amount = g.own.plus(g.delta)
		from := len(values)
		values = appendCell(values, g.own.amount)
		g.value = values[from:len(values):len(values)]
		g.stamp, g.last, g.own.sent = stamp, g.own.sent, stamp
	}
	l.mu.Unlock()
	if legs = c.write(ctx, l, legs); len(legs) == 0 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, g := range legs {
		if g.unknown || g.own.sent != g.stamp {
			g.code = quipu.CodeUnknown // or a later write, which holds the delta too, is under way
			continue
		}
		// It never had an effect, and nobody has built on it: take it back.
		g.own.amount = g.own.minus(g.delta)
		g.own.sent = g.last
		g.code = quipu.CodeDeadline
	}
}

// write sends the legs' writes until each is definite, or ctx ends, or the others have waited
// for long, and returns those that are not.
func (c *Counters) write(ctx context.Context, l *life, legs []*leg) []*leg {
	name, all := nameOfCell(l.self.Epoch), len(legs)
	var holds patience
	for try := 0; ; try++ {
		writes := make([]table.Write, len(legs))
		cells := make([]table.Cell, len(legs))
		for i, g := range legs {
			cells[i] = table.Cell{Name: name, Value: g.value}
			writes[i] = table.Write{Key: g.name.Key(family), Cells: cells[i : i+1 : i+1], Stamp: g.stamp, Followed: g.followed()}
		}
		errs := c.table.Write(ctx, writes)
		var failed []*leg
		l.mu.Lock()
		for i, g := range legs {
			if errs == nil || errs[i] == nil {
				g.own.sure = max(g.own.sure, g.stamp)
			}
			if g.own.sure < g.stamp { // a later write that was acknowledged will do as well
				g.unknown = g.unknown || errors.Is(errs[i], table.ErrUnknown)
				failed = append(failed, g)
			}
		}
		l.mu.Unlock()
		if legs = failed; len(legs) == 0 || len(legs) < all && holds.over() || table.Pause(ctx, try+1) != nil {
			return legs
		}
	}
}

// answer fills the answers of the leg's operations.
func (g *leg) answer(ops []Op, answers []Answer) {
	now := amount{g.view.Sum, g.view.Ops}
	for _, i := range slices.Backward(g.ops) {
		a := &answers[i]
		if a.Code, a.Untold = g.code, g.untold; g.code != quipu.CodeOK || g.untold {
			continue
		}
		op := &ops[i]
		a.After = g.view.at(now)
		now = now.minus(amount{op.Sum, op.Times})
		a.Before = g.view.at(now)
	}
}

// settleWrites writes once more what this life has added to counters that nobody uses
// and whose last write is not definite. It reports whether that went well and there
// may be more.
func (c *Counters) settleWrites(ctx context.Context) (more bool) {
	c.mu.Lock()
	l := c.life
	c.mu.Unlock()
	if l.self != c.registry.Self() || c.registry.EndingOf(l.self.Epoch) > 0 {
		return false // what an ended life writes need not count
	}
	var legs []*leg
	l.mu.Lock()
	for o := range l.unsure {
		if len(legs) == maxSettled {
			break
		}
		legs = append(legs, &leg{name: o.name})
	}
	l.use(legs)
	l.mu.Unlock()
	if len(legs) == 0 {
		return false
	}
	c.send(ctx, l, legs)
	l.mu.Lock()
	defer l.mu.Unlock()
	more = true
	for _, g := range legs {
		more = more && g.code == quipu.CodeOK
		l.leave(g.own)
	}
	return more
}

// maxSettled bounds the writes that are settled at once.
const maxSettled = 500
