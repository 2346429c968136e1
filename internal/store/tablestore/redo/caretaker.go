package redo

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// The logs of those who have ended are closed by the others, in three steps. Each is a change
// of the list, and any node may take any of them:
//
//  1. closing: what is written to the log from now on, its writer is not told to count;
//  2. carried: all that it holds is in the partitions;
//  3. its segments are deleted, and it is struck off the list.
//
// Between two steps a node waits for some looks, so that the others read the log to its end and
// need not forget what they hold. Nothing else depends on that time.
const patientLooks = 3

// carriedSteps is how many partitions of a closed log are carried out before that is noted, about. It
// takes less than a second, mostly, and the other nodes, who see it, leave the log alone meanwhile.
// Only tests have fewer.
var carriedSteps = 3000

// careEvery is how often a node looks after the logs.
func (t *Table) careEvery() time.Duration { return min(2*time.Second, t.cfg.CarryEvery/2) }

// caretake takes the next step with each log that somebody has left. It also has an idle node
// look at the logs, so that it misses nothing.
func (t *Table) caretake() time.Duration {
	ctx, cancel := context.WithTimeout(t.ctx, stepTime)
	defer cancel()
	began := time.Now()
	if err := t.current(ctx); err != nil {
		level := slog.LevelDebug
		if errors.Is(err, fields.ErrFormat) {
			level = slog.LevelError // nobody counts until that is mended
		}
		t.cfg.Logger.Log(ctx, level, "the logs of all nodes can't be read", "error", err)
		return t.careEvery()
	}
	t.noteStarts(ctx, began)
	me := t.cfg.Owner()
	t.mu.Lock()
	orphans := t.orphans
	t.orphans = nil
	logs := make([]*log, 0, len(t.logs))
	kept := max(patientLooks, int(t.cfg.limits.keep/t.careEvery())+1)
	for _, l := range t.logs {
		l.closedFor++
		patient := 0
		switch {
		case l.state == open && l.owner != me && !t.cfg.Ended(l.owner):
			continue
		case l.state == carried:
			patient = kept // it stays until no server can forget that it was carried out
		case l.state == closing:
			patient = patientLooks
		}
		if patient > 0 {
			patient += rand.IntN(patientLooks) // so that not all nodes try at once
		}
		if l.closedFor > patient {
			logs = append(logs, l)
		}
	}
	t.mu.Unlock()
	for _, l := range orphans {
		if t.deleteSegments(ctx, l.id, l.first(), segmentOf(l.end)+2) != nil {
			t.mu.Lock()
			t.orphans = append(t.orphans, l)
			t.mu.Unlock()
		}
	}
	for _, l := range logs {
		if err := t.closeLog(ctx, l); err != nil {
			t.cfg.Logger.Debug("a log that was left is closed later", "error", err)
		}
	}
	return t.careEvery()
}

// knows reports whether l is still what the node knows of that log. The caller holds mu.
func (t *Table) knows(l *log) bool { return t.logs[l.id] == l }

// closeLog takes the next step with a log.
func (t *Table) closeLog(ctx context.Context, l *log) error {
	t.mu.Lock()
	at, pos, losses, known := l.entry, l.pos, t.times, t.knows(l)
	t.mu.Unlock()
	if !known {
		return errMoved
	}
	switch at.state {
	case open:
		_, err := t.amend(ctx, l.id, at, at.closed(pos, at.first()))
		return err
	case closing:
		return t.carryClosed(ctx, l, at, losses)
	default:
		if err := t.unbroken(ctx, losses); err != nil {
			return err
		}
		if err := t.deleteSegments(ctx, l.id, at.oldest, segmentOf(at.seen+1)+2); err != nil {
			return err
		}
		return t.strike(ctx, l.id)
	}
}

// carryClosed writes to the partitions what a closed log held when it was read for the last time. It
// notes in the list how far it has come, and ends if another node is quicker.
func (t *Table) carryClosed(ctx context.Context, l *log, at entry, losses uint64) error {
	// It is read once more: a read that others began before the fence stood may have shown more.
	t.mu.Lock()
	l.reread = true
	t.mu.Unlock()
	if err := t.current(ctx); err != nil {
		return err
	}
	t.mu.Lock()
	last, now, known := l.pos, l.entry, t.knows(l)
	t.mu.Unlock()
	if now != at || !known {
		return errMoved
	}
	from := &log{id: l.id, pos: at.done}
	held := newMirror(math.MaxInt)
	for from.pos < last {
		contents, err := t.Table.Read(ctx, []table.Read{tailOf(from)})
		if err != nil {
			return err
		}
		found := parseTail(from.pos, contents[0].Plain)
		if !found.anchored || len(found.records) == 0 {
			if l.missing != from.pos+1 {
				l.missing = from.pos + 1
				return errMoved // another node was quicker, and the list has changed
			}
			break // it was missing the last time too: it is lost
		}
		for _, record := range found.records[:min(uint64(len(found.records)), last-from.pos)] {
			writes, err := decodeRecord(record)
			if err != nil {
				return err
			}
			from.pos++
			// Others may not have seen what came when the log was being closed.
			if from.pos > at.seen {
				if err := t.append(ctx, writes); err != nil {
					return err
				}
				if err := t.current(ctx); err != nil {
					return err
				}
			}
			held.apply(from, from.pos, writes, false)
			if held.parts.Len() < carriedSteps || from.pos == last {
				continue
			}
			next := at
			next.done = from.pos
			if err := t.carryHeld(ctx, l.id, &held, at, next, losses); err != nil {
				return err
			}
			at, held = next, newMirror(math.MaxInt)
		}
	}
	next := at
	next.state, next.done, next.seen = carried, max(at.done, last), max(at.seen, last)
	return t.carryHeld(ctx, l.id, &held, at, next, losses)
}

// carryHeld writes what was read of a closed log to the partitions, and notes that.
func (t *Table) carryHeld(ctx context.Context, id string, held *mirror, at, next entry, losses uint64) error {
	var writes []table.Write
	for p := range held.parts.All() {
		for c := range p.cells.all() {
			if t.owes(p.key, c) {
				continue // it is in this node's log
			}
			writes = append(writes, table.Write{Key: p.key, Cells: []table.Cell{{Name: string(c.name), Value: c.value}}, Stamp: c.stamp, Delete: c.gone})
		}
	}
	for some := range slices.Chunk(writes, carriedAtOnce) {
		began := time.Now()
		if _, err := t.logFailed(ctx, some, t.writeFor(ctx, some)); err != nil {
			return err
		}
		t.giveWay(ctx, time.Since(began))
	}
	if err := t.unbroken(ctx, losses); err != nil {
		return err
	}
	mine, err := t.amend(ctx, id, at, next)
	if err == nil && !mine {
		err = errMoved
	}
	return err
}

// owes reports whether this node has a cell, or a later state of it, in its own log, and will carry it out.
func (t *Table) owes(k table.Key, one cell) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.mirror.parts.Peek(k)
	if p == nil || t.safe != t.gaveUp || one.gone {
		return false
	}
	for c := range p.cells.all() {
		if string(c.name) == string(one.name) {
			return c.due && c.stamp >= one.stamp
		}
	}
	return false
}

// closeOwn closes this node's log. What is not carried out yet others do.
func (t *Table) closeOwn(ctx context.Context) error {
	if err := t.current(ctx); err != nil {
		return err
	}
	t.mu.Lock()
	own := t.own
	if own == nil {
		t.mu.Unlock()
		return nil
	}
	at := own.entry
	next := at.closed(own.pos, at.first())
	if !own.cut {
		next.kept = at.oldest
	}
	if t.mirror.dueCells == 0 && t.safe == t.gaveUp {
		next.done = max(at.done, own.pos)
	}
	t.mu.Unlock()
	_, err := t.amend(ctx, own.id, at, next)
	return err
}
