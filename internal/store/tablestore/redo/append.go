package redo

import (
	"cmp"
	"context"
	crand "crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// appender writes the node's own log: one record after the other, each with all that has come
// meanwhile. Table.mu guards it.
type appender struct {
	own     *log   // nil before the first write, and after it was closed by others
	latest  string // the id of own, or of the one that is about to be it
	written uint64 // records of own
	drops   int    // logs that were given up, or closed by others
	givenUp int    // in a row, since they could not be written
	queue   []*batch
	busy    bool // somebody writes records, until writing ends
	writer  sync.WaitGroup
	writing context.Context
	quit    context.CancelFunc

	// Records have serial numbers through all logs of this node. Up to sent they were sent, up to
	// proven they count and are in the mirror. Of the rest, unproven were acknowledged, sending
	// is on its way, and again are to be written to another log, since theirs was closed.
	sent, proven    uint64
	unproven, again []*record
	sending         *record
	// late is the last record that holds what a closed log held.
	late uint64
	// progress is closed, and replaced, when a record has come to its end or there is more room.
	progress chan struct{}
	// bytes were logged since the log was last shortened.
	bytes int
	spare *front // the part of it that nobody needs any more, nil for none
	older *front // the part before it was divided last, nil if nothing is due there any more
	// carrying: what is due is being carried out, or that has failed and waits for its time. carried is when some of it
	// was last.
	carrying bool
	carried  time.Time
	// gaveUp counts the logs that were given up while something was due. When safe is the same, all that is
	// due is in the present one.
	gaveUp, safe uint64
}

// batch is what one caller has to write, or a part of it.
type batch struct {
	writes []table.Write
	bytes  int
	done   chan error
	taken  bool
}

// record is a record on its way.
type record struct {
	serial  uint64
	number  uint64 // in its log
	body    []byte
	writes  []table.Write
	bytes   int // about
	batches []*batch
	unsure  bool // it may be there
	began   time.Time
}

const (
	// attemptTime bounds one try of a record, patience how long a log is tried that can't
	// be written: another one lies on other servers. Each further one is tried twice as long.
	attemptTime = 3 * time.Second
	patience    = 3 * time.Second
)

// acked returns up to which serial number all records are acknowledged, or were refused. The
// caller holds mu.
func (a *appender) acked() uint64 {
	n := a.sent
	if len(a.again) > 0 {
		n = min(n, a.again[0].serial-1)
	}
	if a.sending != nil {
		n = min(n, a.sending.serial-1)
	}
	return n
}

// advance wakes who waits. The caller holds mu.
func (a *appender) advance() {
	close(a.progress)
	a.progress = make(chan struct{})
}

// uncrowd waits until there is room for more that is to be carried out. It fails where there is
// none for another log.
func (t *Table) uncrowd(ctx context.Context) error {
	for {
		t.mu.Lock()
		if t.own == nil && len(t.logs) >= mostLogs {
			t.mu.Unlock()
			return errFull
		}
		crowded, progress := t.mirror.dueBytes > t.cfg.limits.mostDue || t.bytes > t.cfg.limits.mostBytes, t.progress
		if crowded {
			t.hurry()
		}
		t.mu.Unlock()
		if !crowded {
			return ctx.Err()
		}
		select {
		case <-progress:
		case <-ctx.Done():
			return fmt.Errorf("too much is to be carried out: %w", ctx.Err())
		}
	}
}

// append logs writes. Without an error they are in records that were acknowledged.
func (t *Table) append(ctx context.Context, writes []table.Write) error {
	batches := split(writes)
	t.mu.Lock()
	t.queue = append(t.queue, batches...)
	first := !t.busy && t.own != nil && len(t.again) == 0 && t.writing.Err() == nil
	if first {
		t.busy = true
		t.writer.Add(1)
	} else {
		t.wake()
	}
	t.mu.Unlock()
	if first {
		t.leadFor(ctx)
	}
	var failed error
	some := false
	for _, b := range batches {
		if err := t.wait(ctx, b); err == nil {
			some = true
		} else if failed == nil || errors.Is(err, table.ErrUnknown) {
			failed = err
		}
	}
	if failed != nil && some {
		return fmt.Errorf("%w: a part of it was written, and not the rest: %w", table.ErrUnknown, failed)
	}
	return failed
}

func (t *Table) wait(ctx context.Context, b *batch) error {
	select {
	case err := <-b.done:
		return err
	case <-ctx.Done():
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !b.taken {
		t.queue = slices.DeleteFunc(t.queue, func(other *batch) bool { return other == b })
		return ctx.Err()
	}
	select {
	case err := <-b.done:
		return err
	default:
		return fmt.Errorf("%w: %w", table.ErrUnknown, ctx.Err())
	}
}

// split returns writes in batches that fit into a record each: that is one request, and comes as a whole or not at all.
func split(writes []table.Write) (all []*batch) {
	if slices.ContainsFunc(writes, func(w table.Write) bool { return len(w.Cells) == 0 || sizeOf(&w) > recordBytes }) {
		writes = inPieces(writes)
	}
	for len(writes) > 0 {
		b := &batch{done: make(chan error, 1)}
		n := 0
		for ; n < len(writes); n++ {
			size := sizeOf(&writes[n])
			if n > 0 && b.bytes+size > recordBytes {
				break
			}
			b.bytes += size
		}
		b.writes, writes = writes[:n:n], writes[n:]
		all = append(all, b)
	}
	return all
}

// sizeOf is how many bytes a write takes in a record, about.
func sizeOf(w *table.Write) int {
	size := len(w.Key.ID) + 16
	for i := range w.Cells {
		size += len(w.Cells[i].Name) + len(w.Cells[i].Value) + 16
	}
	return size
}

// inPieces returns writes that do the same, each with one cell.
func inPieces(writes []table.Write) (pieces []table.Write) {
	for _, w := range writes {
		for i := range w.Cells {
			piece := w
			piece.Cells = w.Cells[i : i+1 : i+1]
			pieces = append(pieces, piece)
		}
	}
	return pieces
}

// wake has records written. The caller holds mu.
func (t *Table) wake() {
	switch {
	case t.writing.Err() != nil:
		t.refuse(fmt.Errorf("the node has stopped: %w", t.writing.Err()))
	case !t.busy && len(t.queue)+len(t.again) > 0:
		t.busy = true
		t.writer.Go(t.lead)
	}
}

// leadFor writes one record on the goroutine of a caller, which spares him the hand-overs to
// another one and back. What is left when his time ends, and what has come meanwhile, others write.
func (t *Table) leadFor(ctx context.Context) {
	defer t.writer.Done()
	ctx, cancel := context.WithTimeout(ctx, attemptTime)
	defer cancel()
	defer context.AfterFunc(t.writing, cancel)()
	own, r := t.take()
	if r != nil && !t.try(ctx, own, r) {
		t.writer.Go(func() {
			t.send(own, r)
			t.lead()
		})
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.busy = false
	t.wake()
}

// lead writes records until nobody waits for one.
func (t *Table) lead() {
	for failures := 0; ; {
		t.mu.Lock()
		if t.writing.Err() != nil {
			t.wake()
		}
		if len(t.queue)+len(t.again) == 0 || t.writing.Err() != nil {
			t.busy = false
			t.mu.Unlock()
			return
		}
		own := t.own
		t.mu.Unlock()
		if own == nil {
			if err := t.begin(); err != nil {
				t.mu.Lock()
				t.refuse(err)
				t.mu.Unlock()
				failures++
				table.Pause(t.writing, failures)
				continue
			}
			failures = 0
		}
		if own, r := t.take(); r != nil {
			t.send(own, r)
		}
	}
}

// refuse tells all who wait that nothing was written for them. The caller holds mu.
func (t *Table) refuse(err error) {
	for _, b := range t.queue {
		b.taken = true
		b.done <- err
	}
	t.queue = nil
}

// take makes the next record.
func (t *Table) take() (own *log, r *record) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.own == nil || len(t.again)+len(t.queue) == 0:
		return nil, nil
	case len(t.again) > 0:
		r, t.again = t.again[0], t.again[1:]
	default:
		r = new(record)
		n := 0
		for ; n < len(t.queue) && (n == 0 || r.bytes+t.queue[n].bytes <= recordBytes); n++ {
			b := t.queue[n]
			b.taken = true
			r.bytes += b.bytes
			r.batches = append(r.batches, b)
			if r.writes == nil {
				r.writes = b.writes
			} else {
				r.writes = append(r.writes, b.writes...)
			}
		}
		t.queue = slices.Delete(t.queue, 0, n)
		t.sent++
		r.serial = t.sent
	}
	r.number = t.written + 1
	t.sending = r
	return t.own, r
}

// send writes a record until it is definite, or left to the next log.
func (t *Table) send(own *log, r *record) {
	for try := 0; ; try++ {
		if table.Pause(t.writing, try) != nil {
			r.end(fmt.Errorf("%w: the node has stopped", table.ErrUnknown))
			return
		}
		ctx, cancel := context.WithTimeout(t.writing, attemptTime)
		over := t.try(ctx, own, r)
		cancel()
		if over {
			return
		}
	}
}

// try writes a record once, and reports whether that settles it. If it can't be written for long, or
// others have closed the log meanwhile, it will be written to another one, and its callers wait on.
func (t *Table) try(ctx context.Context, own *log, r *record) bool {
	if r.body == nil {
		r.body = encodeRecord(make([]byte, 0, r.bytes), r.writes)
	}
	if r.began.IsZero() {
		r.began = time.Now()
	}
	err := t.write(ctx, own, r)
	r.unsure = r.unsure || errors.Is(err, table.ErrUnknown)
	refused := err != nil && !r.unsure && len(r.batches) > 0 && ctx.Err() == nil
	t.mu.Lock()
	switch {
	case refused:
		t.sending = nil
	case t.own != own || err != nil && time.Since(r.began) > patience<<min(t.givenUp, 5):
		if t.own == own {
			t.givenUp++
		}
		t.abandon(own)
		t.sending = nil
		r.unsure = r.unsure || err == nil
		t.writeAgain(r)
		t.advance()
		t.mu.Unlock()
		return true
	case err == nil:
		t.sending, t.givenUp = nil, 0
		t.written = r.number
		t.unproven = append(t.unproven, r)
		t.bytes += len(r.body)
		if t.older == nil && t.bytes > t.wornFrom()/2 {
			t.divide()
		}
		if t.pressed() {
			t.hurry()
		}
	default:
		t.mu.Unlock()
		return false
	}
	t.advance()
	t.mu.Unlock()
	r.end(err)
	return true
}

// end tells the callers.
func (r *record) end(err error) {
	for _, b := range r.batches {
		b.done <- err
	}
	r.batches = nil
}

// write writes a record once. The last one of a segment is preceded by its mark in the next.
func (t *Table) write(ctx context.Context, own *log, r *record) error {
	segment := segmentOf(r.number)
	if segmentOf(r.number+1) != segment {
		if err := t.writeMark(ctx, own.id, r.number); err != nil {
			return fmt.Errorf("begin a segment: %v", err) // it changed nothing that counts
		}
	}
	return t.writeCells(ctx, segmentKey(own.id, segment), cellsOf(r.number, r.body))
}

// writeMark has the segment behind a record begin with that record's mark.
func (t *Table) writeMark(ctx context.Context, id string, number uint64) error {
	return t.writeCells(ctx, segmentKey(id, segmentOf(number+1)), []table.Cell{{Name: cellOf(number, markChunk), Value: []byte{}}})
}

// writeCells writes cells of a log. Each has one value for ever, so they need no stamps.
func (t *Table) writeCells(ctx context.Context, k table.Key, cells []table.Cell) error {
	if errs := t.Table.Write(ctx, []table.Write{{Key: k, Cells: cells, Stamp: 1}}); errs != nil {
		return errs[0]
	}
	return nil
}

// writeAgain has records be written to the next log, in their order. The caller holds mu.
func (t *Table) writeAgain(records ...*record) {
	for _, r := range records {
		r.began = time.Time{}
	}
	t.again = append(t.again, records...)
	slices.SortFunc(t.again, func(a, b *record) int { return cmp.Compare(a.serial, b.serial) })
}

// abandon has the node begin another log: what was not proven is written again there, and then what
// is due, since the old log may have lost some of it, also if it was closed by others. The caller holds mu.
func (t *Table) abandon(own *log) {
	if t.own != own {
		return
	}
	t.drops++
	t.own, t.latest, own.end = nil, "", t.written+1
	t.logs[own.id] = own // others close it; until then it is read as theirs are
	t.writeAgain(t.unproven...)
	t.unproven = nil
	t.bytes, t.spare, t.older = 0, nil, nil
	t.logDueAgain()
	t.advance()
	t.wake()
}

// logDueAgain has what is due be logged again, since a log that held it may have lost it. The caller holds mu.
func (t *Table) logDueAgain() {
	if t.mirror.dueCells > 0 {
		t.gaveUp++
		t.carry.Wake()
	}
}

// begin makes a new log and has it listed.
func (t *Table) begin() error {
	ctx, cancel := context.WithTimeout(t.writing, attemptTime)
	defer cancel()
	var id [16]byte
	crand.Read(id[:]) // never fails (crypto/rand)
	l := &log{id: string(id[:]), entry: entry{owner: t.cfg.Owner()}}
	t.mu.Lock()
	t.latest = l.id
	t.mu.Unlock()
	err := t.writeMark(ctx, l.id, 0) // so that it can be read
	listed := false
	if err == nil {
		err = t.enlist(ctx, l.id, l.entry)
		listed = err == nil || errors.Is(err, table.ErrUnknown) // maybe
	}
	if !listed {
		ctx, cancel := context.WithTimeout(t.writing, attemptTime)
		t.deleteSegments(ctx, l.id, 0, 1)
		cancel()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if err != nil {
		t.latest = "" // if it is listed after all, it is one that nobody writes
		return fmt.Errorf("begin a log: %v", err)
	}
	t.own, t.written = l, 0
	return nil
}
