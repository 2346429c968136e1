package redo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// round is one look at all logs, for all who ask for it before it begins.
type round struct {
	done chan struct{}
	err  error
}

// current has the mirror hold all that was acknowledged before the call, and all that was
// shown to anybody, this node's own writes under way included.
func (t *Table) current(ctx context.Context) error {
	t.mu.Lock()
	need := t.sent
	t.mu.Unlock()
	for {
		if err := t.await(ctx, need); err != nil {
			return err
		}
		if err := t.join(ctx); err != nil {
			return err
		}
		t.mu.Lock()
		need = max(need, t.late)
		proven := t.proven >= need
		t.mu.Unlock()
		if proven {
			return nil
		}
	}
}

// await waits until this node's records are acknowledged, up to that one.
func (t *Table) await(ctx context.Context, serial uint64) error {
	for {
		t.mu.Lock()
		acked, progress := t.acked() >= serial, t.progress
		t.mu.Unlock()
		if acked {
			return ctx.Err()
		}
		select {
		case <-progress:
		case <-ctx.Done():
			return fmt.Errorf("wait for writes under way: %w", ctx.Err())
		}
	}
}

// join waits for a round that begins after the call. Who asks first carries it out; if his time
// ends before it does, the others ask again.
func (t *Table) join(ctx context.Context) error {
	for {
		t.mu.Lock()
		r := t.next
		if r == nil {
			r = &round{done: make(chan struct{})}
			t.next = r
			t.mu.Unlock()
			t.carryRound(ctx, r)
			return r.err
		}
		t.mu.Unlock()
		select {
		case <-r.done:
		case <-ctx.Done():
			return ctx.Err()
		}
		if r.err == nil || !errors.Is(r.err, context.Canceled) && !errors.Is(r.err, context.DeadlineExceeded) {
			return r.err
		}
	}
}

func (t *Table) carryRound(ctx context.Context, r *round) {
	defer close(r.done)
	select {
	case t.turn <- struct{}{}:
		defer func() { <-t.turn }()
	case <-ctx.Done():
		r.err = ctx.Err()
	}
	t.mu.Lock()
	t.next = nil // who comes now waits for the next one
	t.mu.Unlock()
	if r.err == nil {
		r.err = t.lookUntil(ctx)
	}
}

var (
	errMoved   = errors.New("a log was carried out or closed while it was read")
	errDropped = errors.New("others have closed this node's log")
)

// lookUntil looks at the logs until all fits together.
func (t *Table) lookUntil(ctx context.Context) (err error) {
	read := make(map[*log]bool) // to their ends, in this round: a failure elsewhere changes nothing of that
	for try := 0; ; try++ {
		if ended := table.Pause(ctx, try); ended != nil {
			return fmt.Errorf("read the logs of all nodes: %w, %w", ended, err)
		}
		err = t.look(ctx, read)
		switch {
		case err == nil, errors.Is(err, errDropped):
			return nil // who waits for something in the dropped log sees that it is not proven
		case errors.Is(err, fields.ErrFormat):
			return err // it will not be another one the next time
		}
	}
}

// tailOf asks for the rest of a segment, at once: who sees no fence at its end has seen nothing
// that came behind it.
func tailOf(l *log) table.Read {
	return table.Read{Key: segmentKey(l.id, segmentOf(l.pos+1)), From: cellOf(l.pos, markChunk), Plain: true}
}

// look reads the list, and beside it what the logs of others hold that is new. The caller
// has the turn.
func (t *Table) look(ctx context.Context, read map[*log]bool) error {
	type tail struct {
		log *log
		pos uint64
	}
	reads := []table.Read{guard.HeadRead(listKey)}
	var tails []tail
	t.mu.Lock()
	own, acked := t.own, t.acked()
	for _, l := range t.logs {
		if !l.gone && (!l.settled || l.reread) && !read[l] {
			tails = append(tails, tail{l, l.pos})
			reads = append(reads, tailOf(l))
		}
	}
	t.mu.Unlock()
	began := time.Now()
	contents, err := t.Table.Read(ctx, reads)
	if contents == nil || table.ReadError(err, 0) != nil {
		return err
	}
	if err := t.heard(ctx, began); err != nil {
		return err
	}
	found, malformed := parseList(contents[0].Guarded)
	if malformed != nil {
		return malformed
	}
	t.mu.Lock()
	started := t.started
	t.mu.Unlock()
	if found.reopen(started) {
		if _, err := t.relist(ctx, func(*list) bool { return true }); err != nil {
			return err
		}
		return errMoved
	}
	unread := t.update(own, found)
	for i, at := range tails {
		l := at.log
		if l.gone {
			continue
		}
		// What was read of a log that has since moved on, or was closed, may have been read too
		// early.
		more := l.pos != at.pos || l.state == closing || table.ReadError(err, i+1) != nil
		if !more {
			var failed error
			if more, failed = t.follow(ctx, l, contents[i+1].Plain); failed != nil {
				return failed
			}
		}
		if read[l] = !more; more {
			unread = append(unread, l)
		}
	}
	t.mu.Lock()
	for l := range read {
		if l.state == closing && !l.settled && !l.gone && !slices.Contains(unread, l) {
			unread = append(unread, l) // it was closed since
		}
	}
	t.mu.Unlock()
	err = nil
	for _, l := range unread {
		failed := t.readOn(ctx, l)
		read[l] = failed == nil
		err = cmp.Or(err, failed)
	}
	if err != nil {
		return err
	}
	return t.prove(own, acked)
}

// readOn reads a log to its end. If it was closed that is its last time: what comes later was
// acknowledged to nobody, and is shown by nobody, since he would find the fence, and then write it
// to his own log first.
func (t *Table) readOn(ctx context.Context, l *log) error {
	if err := t.readToEnd(ctx, l); err != nil || l.state == open {
		return err
	}
	last := segmentOf(l.pos + 1)
	for _, segment := range []uint64{last, last + 1} {
		if err := t.writeCells(ctx, segmentKey(l.id, segment), []table.Cell{{Name: fenceName, Value: []byte{}}}); err != nil {
			return fmt.Errorf("fence a log: %w", err)
		}
	}
	if err := t.readToEnd(ctx, l); err != nil {
		return err
	}
	if segmentOf(l.pos+1) > last+1 {
		return errMoved // somebody writes faster than it is fenced
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	l.settled, l.reread = true, false
	return nil
}

func (t *Table) readToEnd(ctx context.Context, l *log) error {
	for more := true; more; {
		contents, err := t.Table.Read(ctx, []table.Read{tailOf(l)})
		if err != nil {
			return err
		}
		if more, err = t.follow(ctx, l, contents[0].Plain); err != nil {
			return err
		}
	}
	return nil
}

// update takes over the list of logs, and returns those that are new.
func (t *Table) update(own *log, found list) (begun []*log) {
	t.mu.Lock()
	defer t.mu.Unlock()
	missed, left := false, uint64(0)
	for id, l := range t.logs {
		if _, there := found.logs[id]; !there {
			missed = missed || !l.settled
			l.gone = true
			delete(t.logs, id)
			left++
		}
	}
	if own != nil && t.own == own {
		at, there := found.logs[own.id]
		if there {
			own.entry = at
		}
		if !there || at.state != open {
			t.abandon(own)
		}
		if !there {
			own.gone, own.settled = true, true
			delete(t.logs, own.id)
			t.orphans = append(t.orphans, own)
			missed = true // it may have been struck off long ago
		}
	}
	if found.struck != t.struck+left {
		missed = true // one has begun and gone since the last look
	}
	t.struck = found.struck
	for id, at := range found.logs {
		if id == t.latest {
			continue
		}
		l := t.logs[id]
		if l != nil && at.state < l.state { // it is carried out once more
			l.gone, l, missed = true, nil, true
		}
		if l == nil {
			l = &log{id: id, pos: at.first() * perSegment}
			t.logs[id] = l
			missed = missed || at.first() > 0 || at.state == carried
			if at.state != carried {
				begun = append(begun, l)
			}
		}
		if l.entry != at {
			l.closedFor = 0
		}
		l.entry = at
		if at.state == carried {
			missed = missed || !l.settled
			l.settled, l.gone = true, true
		}
		if oldest := at.first() * perSegment; l.pos < oldest {
			l.pos, missed = oldest, true
		}
	}
	if missed {
		t.mirror.forget()
	}
	return begun
}

// follow takes over what was read of a log, and reports whether there may be more.
func (t *Table) follow(ctx context.Context, l *log, cells []table.Cell) (more bool, err error) {
	found := parseTail(l.pos, cells)
	fits, missing := found.anchored && !(found.fenced && l.state == open), l.pos
	if fits {
		missing += uint64(len(found.records)) + 1
	}
	if (!fits || found.torn && l.state == open) && t.lost(l, missing) {
		return false, t.mend(ctx, l)
	}
	if !fits {
		return false, errMoved
	}
	for _, record := range found.records {
		writes, err := decodeRecord(record)
		if err != nil {
			return false, err
		}
		number := l.pos + 1
		// What came after the log was closed may vanish with it, and some of it was
		// acknowledged just before.
		late := l.state == closing && number > l.seen
		if late {
			if writes = t.unseen(writes); len(writes) > 0 {
				if err := t.append(ctx, writes); err != nil {
					return false, err
				}
			}
		}
		t.mu.Lock()
		if !late {
			t.mirror.apply(l, number, writes, false)
		} else if len(writes) > 0 {
			t.late = t.sent
		}
		l.pos = number
		t.mu.Unlock()
	}
	return len(found.records) > 0 && l.pos%perSegment == 0, nil
}

// unseen returns the writes that the mirror does not hold. What it holds can't vanish.
func (t *Table) unseen(writes []table.Write) []table.Write {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.DeleteFunc(writes, func(w table.Write) bool {
		p := t.mirror.parts.Peek(w.Key)
		return p != nil && p.cells.hold(w.Cells)
	})
}

// prove notes that what was acknowledged when the round began counts, if the node's log was
// open then, and adds it to the mirror.
func (t *Table) prove(own *log, acked uint64) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.own != own {
		return errDropped
	}
	n := 0
	for ; n < len(t.unproven) && t.unproven[n].serial <= acked; n++ {
		r := t.unproven[n]
		t.mirror.apply(own, r.number, r.writes, true)
		own.pos = r.number
	}
	if t.unproven = t.unproven[n:]; len(t.unproven) == 0 {
		t.unproven = nil
	}
	t.proven = max(t.proven, acked)
	return nil
}
