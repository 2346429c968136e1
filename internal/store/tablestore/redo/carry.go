package redo

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

const (
	// carriedAtOnce is how many partitions one call writes, loggedAtOnce how many are logged again.
	carriedAtOnce = 500
	loggedAtOnce  = 2000
	// someAtOnce is how many partitions are looked at between two looks at how much is due there.
	someAtOnce = 64
	// mostLooked times as many partitions as a step carries out it looks at. Among all it would always find enough
	// that were not written since it looked at them last.
	mostLooked = 4
	// callTime bounds a call that carries out, stepTime what a node does for others at once.
	callTime = 10 * time.Second
	stepTime = time.Minute
)

// limits bound what a node has to carry out. Only tests have smaller ones.
type limits struct {
	// each step carries out so many partitions at most, of those that have waited for longest. If there are
	// more, it passes over those that are written all the time.
	each int
	// Bytes that what is due takes in a log, about: beyond soonDue one step follows the other,
	// beyond mostDue writes wait.
	soonDue, mostDue int
	// The same for what the log holds that is not given up. Of a log that is longer than soonBytes, and two thirds of
	// it out of date, the older half is given up: what is due there still is logged again.
	soonBytes, mostBytes int
	// For so long a part of the log stays that nobody needs any more.
	keep time.Duration
}

// With names of 20 bytes mostDue is two million counters.
var defaults = limits{each: 50_000, soonDue: 60 << 20, mostDue: 80 << 20, soonBytes: 64 << 20, mostBytes: 512 << 20, keep: mostLost}

// pressed reports whether partitions are to be brought up to date at once. The caller holds mu.
func (t *Table) pressed() bool { return t.mirror.dueBytes > t.cfg.limits.soonDue || t.worn() }

// worn reports whether the older half of the log is to be given up. The caller holds mu.
func (t *Table) worn() bool { return (t.spare == nil || t.ripe()) && t.bytes > t.wornFrom() }

// wornFrom is how long the log may become, in bytes. The caller holds mu.
func (t *Table) wornFrom() int { return max(t.cfg.limits.soonBytes, 3*t.mirror.dueBytes) }

// divide has the log up to here be its older part. What is due was logged last behind the former divide, if there was
// one, so that all of it is in this part now. The caller holds mu.
func (t *Table) divide() {
	t.older = &front{upto: t.own.pos, bytes: t.bytes}
	t.mirror.odd = !t.mirror.odd
}

// ripe reports whether the spare part can be given up: after a while, or when writers would wait for that soon.
// The caller holds mu.
func (t *Table) ripe() bool {
	return t.spare != nil && (time.Since(t.spare.since) >= t.cfg.limits.keep || t.bytes > t.cfg.limits.mostBytes/4*3)
}

// hurry has the next step follow soon, unless one is at work or has failed. The caller holds mu.
func (t *Table) hurry() {
	if !t.carrying {
		t.carry.Wake()
	}
}

// carryStep brings partitions up to date. Each costs as much as many cells in a log: so a counter
// among a million that are all added to stays in the log for minutes, and is then written once.
// Between two such steps there may be some that only shorten the log.
func (t *Table) carryStep() time.Duration {
	t.mu.Lock()
	t.carrying = true
	most := t.cfg.limits.each
	if t.mirror.dueBytes <= t.cfg.limits.soonDue && time.Since(t.carried) < t.cfg.CarryEvery {
		most = 0
	}
	t.mu.Unlock()
	err := t.carryOut(t.ctx, most)
	if err != nil {
		t.cfg.Logger.Debug("partitions are brought up to date later", "error", err)
		return t.careEvery()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.carrying = false; most > 0 {
		t.carried = time.Now()
	}
	if t.pressed() {
		return 0
	}
	return max(0, t.cfg.CarryEvery-time.Since(t.carried))
}

// carryOut writes to some partitions what this node has logged for them, and gives up the part of
// its log that nobody needs any more.
func (t *Table) carryOut(ctx context.Context, most int) error {
	if err := t.makeSafe(ctx); err != nil {
		return err
	}
	if err := t.shorten(ctx); err != nil { // what the last time has left
		return err
	}
	t.mu.Lock()
	own, m := t.own, &t.mirror
	if t.bytes == 0 && len(m.due) == 0 {
		t.mu.Unlock()
		return nil
	}
	now := front{bytes: t.bytes}
	if own != nil {
		now.upto = own.pos
	}
	if t.older == nil && t.worn() {
		t.divide()
	}
	older := t.older // what is due there is among what takeDue returns
	t.mu.Unlock()
	carrying, others := t.takeDue(most)
	if err := t.carrySome(ctx, carrying); err != nil {
		return err
	}
	spare := &now
	if len(others) > 0 {
		if err := t.shorten(ctx); err != nil { // else the rest might be logged again twice
			return err
		}
		t.mu.Lock()
		worn := t.worn()
		t.mu.Unlock()
		if !worn || older == nil {
			return nil
		}
		if err := t.logAgain(ctx, others, true); err != nil {
			return err
		}
		spare = older
	}
	t.mu.Lock()
	if own != nil && t.own == own && t.spare == nil {
		spare.since = time.Now()
		if t.spare = spare; t.older != nil && t.older.upto <= spare.upto {
			t.older = nil
		}
	}
	t.mu.Unlock()
	return t.shorten(ctx)
}

// takeDue takes partitions from the list of those that are due, and returns also what is left there. If they
// are more than that, it passes over those that were written again since it looked at them last: they will be
// again soon.
func (t *Table) takeDue(most int) (taken, left []table.Key) {
	m := &t.mirror
	t.mu.Lock()
	due, choose := m.due, most > 0 && len(m.due) > most && m.dueBytes <= t.cfg.limits.soonDue
	m.due = nil
	t.mu.Unlock()
	if choose {
		var hot []table.Key
		for looked := 0; len(due) > 0 && len(taken) < most && looked < mostLooked*most; {
			n := min(len(due), carriedAtOnce, most-len(taken))
			looked += n
			t.mu.Lock()
			m.parts.PeekAll(n, func(i int) table.Key { return due[i] }, func(i int, p *part) {
				if p != nil && p.cells.cool() {
					hot = append(hot, due[i])
				} else {
					taken = append(taken, due[i])
				}
			})
			t.mu.Unlock()
			due = due[n:]
		}
		left = slices.Concat(due, hot)
	} else {
		n := min(len(due), most)
		taken, left = due[:n:n], due[n:]
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	m.due = append(left, m.due...)
	return taken, left
}

// carrySome writes what is due in partitions. It fails if none of them can be written; what is due
// in single ones that can't is logged again.
func (t *Table) carrySome(ctx context.Context, carrying []table.Key) error {
	m, tried, failed := &t.mirror, 0, 0
	defer func() { // what is left after a failure
		t.mu.Lock()
		m.due = append(m.due, carrying...)
		t.mu.Unlock()
	}()
	for len(carrying) > 0 {
		t.mu.Lock()
		if t.safe != t.gaveUp {
			t.mu.Unlock()
			return errForgot
		}
		var writes []table.Write
		writes, carrying = m.someDue(carrying, carriedAtOnce, false)
		losses := t.times
		t.mu.Unlock()
		if len(writes) == 0 {
			break
		}
		began := time.Now()
		errs := t.writeFor(ctx, writes)
		took := time.Since(began)
		t.mu.Lock()
		if t.times != losses { // what was acknowledged before that may be lost
			errs = slices.Repeat([]error{errForgot}, len(writes))
		}
		m.carried(writes, errs)
		t.remember(writes, errs)
		t.advance()
		t.mu.Unlock()
		n, err := t.logFailed(ctx, writes, errs)
		if err != nil {
			return err
		}
		tried, failed = tried+len(writes), failed+n
		t.giveWay(ctx, took)
	}
	if failed > 0 && failed == tried {
		return fmt.Errorf("none of %d partitions could be written", failed)
	}
	return nil
}

// makeSafe logs again what is due, if the log that held it was given up.
func (t *Table) makeSafe(ctx context.Context) error {
	t.mu.Lock()
	gaveUp := t.gaveUp
	if t.safe == gaveUp {
		t.mu.Unlock()
		return nil
	}
	due := slices.Clone(t.mirror.due)
	t.mu.Unlock()
	for some := range slices.Chunk(due, loggedAtOnce) {
		for try := 0; ; try++ { // what is logged stays so: a failure must not have it all begin anew
			if err := table.Pause(ctx, try); err != nil {
				return err
			}
			if t.logAgain(ctx, some, false) == nil {
				break
			}
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.safe = gaveUp // maybe another one was given up since
	return nil
}

// logAgain logs what is due in partitions once more, as it stands now, so that the log up to here
// can be given up, or with old its older part.
func (t *Table) logAgain(ctx context.Context, of []table.Key, old bool) error {
	for some := range slices.Chunk(of, loggedAtOnce) {
		t.mu.Lock()
		writes, _ := t.mirror.someDue(some, math.MaxInt, old)
		t.mu.Unlock()
		if len(writes) == 0 {
			continue
		}
		if err := t.append(ctx, writes); err != nil {
			return err
		}
	}
	return t.current(ctx)
}

// giveWay waits after a call that carried out, three times as long as that took and a second at
// most, so that clients get their answers. Who has much to carry out, or stops, does not.
func (t *Table) giveWay(ctx context.Context, took time.Duration) {
	t.mu.Lock()
	pressed := t.pressed()
	t.mu.Unlock()
	if pressed || t.ctx.Err() != nil {
		return
	}
	wait := time.NewTimer(min(3*took, time.Second))
	defer wait.Stop()
	select {
	case <-wait.C:
	case <-ctx.Done():
	case <-t.ctx.Done():
	}
}

// writeFor writes cells to their partitions, and takes its time.
func (t *Table) writeFor(ctx context.Context, writes []table.Write) []error {
	ctx, cancel := context.WithTimeout(ctx, callTime)
	defer cancel()
	return t.Table.Write(ctx, writes)
}

// logFailed logs again what could not be written, and returns how much that is: partitions that take
// no writes shall not hold up the others.
func (t *Table) logFailed(ctx context.Context, writes []table.Write, errs []error) (int, error) {
	var failed []table.Write
	for i, err := range errs {
		if err != nil {
			failed = append(failed, writes[i])
		}
	}
	if len(failed) == 0 || ctx.Err() != nil {
		return 0, ctx.Err()
	}
	if err := t.append(ctx, failed); err != nil {
		return 0, err
	}
	return len(failed), t.current(ctx)
}

// front is the front of this node's log, up to a record. It has some of appender.bytes.
type front struct {
	upto  uint64
	bytes int
	since time.Time // nobody needs it any more
}

// shorten gives up the spare segments of the log, if they have been that for a while: servers that die may
// forget different times, one that something was carried out, and another what. The segments are deleted
// the next time, when the others know.
func (t *Table) shorten(ctx context.Context) error {
	t.mu.Lock()
	ripe := t.ripe()
	t.mu.Unlock()
	if !ripe {
		return nil
	}
	if err := t.current(ctx); err != nil { // or the database may have lost what was carried out
		return err
	}
	t.mu.Lock()
	own, spare := t.own, t.spare
	if spare == nil {
		t.mu.Unlock()
		return nil
	}
	at := own.entry
	own.cut = true
	t.mu.Unlock()
	next := at
	if next.done = spare.upto; next.first() > at.first() {
		if err := t.deleteSegments(ctx, own.id, at.oldest, at.first()); err != nil {
			return err
		}
		next.oldest = at.first()
		if _, err := t.amend(ctx, own.id, at, next); err != nil {
			return err
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	own.cut = false
	if t.own == own {
		t.bytes, t.spare = t.bytes-spare.bytes, nil
		if t.older != nil {
			t.older.bytes -= spare.bytes
		}
		t.advance()
	}
	return nil
}

func (t *Table) deleteSegments(ctx context.Context, id string, from, before uint64) error {
	for segment := from; segment < before; segment++ {
		errs := t.Table.Write(ctx, []table.Write{{
			Key: segmentKey(id, segment), Cells: []table.Cell{{Name: "\x00"}, {Name: lastName}},
			Stamp: table.MaxStamp, Delete: true, Between: true,
		}})
		if errs != nil {
			return fmt.Errorf("delete a segment of a log: %w", errs[0])
		}
	}
	return nil
}
