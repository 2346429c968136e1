package redo

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// A database keeps what it has acknowledged, if it is set up so. One that does not, as Cassandra with
// its defaults when all replicas die at once, comes back without the last seconds. What it has lost of
// the counters' partitions the next write there mends, since all values are absolute; but a log that lacks
// a record would hide all those behind it. Therefore
//
//  1. a node that had no answer for a while asks whether servers have started again. If so it forgets what
//     it has read, begins another log before anything more counts, and logs there again what is due: so
//     its own counts are there again;
//  2. who finds a log damaged all the same has it closed, and reads what is left of it;
//  3. a log is given up some time after the partitions hold what it says.

// losses is what a node knows of such a database. Table.mu guards it.
type losses struct {
	looks   uint64    // that had an answer, so far
	looked  time.Time // when the last of them began
	started uint64    // the last start of a server, when it was asked last
	asked   time.Time
	times   uint64 // that the database may have lost something
	lately  []written
	last    atomic.Pointer[Loss]
}

// written is a cell that this node has carried out of late, with its value: where others have closed the log that held
// it, the mirror may have let go of it.
type written struct {
	table.Write
	at time.Time
}

// remember notes what was carried out, and forgets what is older than anything that may be lost: that is reckoned
// from the last look that had an answer, as the database may be away since then. The caller holds mu.
func (t *Table) remember(writes []table.Write, errs []error) {
	now := time.Now()
	old, _ := slices.BinarySearchFunc(t.lately, t.looked.Add(-mostLost), func(w written, at time.Time) int { return w.at.Compare(at) })
	if old > len(t.lately)/2 { // each is moved once, about
		t.lately = slices.Delete(t.lately, 0, old)
	}
	for i := range writes {
		if errs == nil || errs[i] == nil {
			t.lately = append(t.lately, written{writes[i], now})
		}
	}
}

// Matters reports whether this node knows something that the database would lack if it died now, or has.
func (t *Table) Matters() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := len(t.lately)
	return t.mirror.dueCells > 0 || n > 0 && t.lately[n-1].at.After(t.looked.Add(-mostLost))
}

var errForgot = errors.New("the database has started again, and may have lost what was carried out")

// longSilence is too short for a server to start again, and longer than an idle node waits between looks.
const longSilence = 4 * time.Second

// doubt is a record that is missing in a log where it should be.
type doubt struct {
	entry  entry
	record uint64
	look   uint64 // the one in which that was found first
}

// Loss is a time in which the database may have lost what it has acknowledged.
type Loss struct {
	From, To time.Time
	Before   *Loss // the one before
}

// mostLost is how long before its death a server may have acknowledged what it has lost: Cassandra's
// commitlog_sync_period is 10 seconds unless somebody has set another one.
const mostLost = 15 * time.Second

// LateNodes is how much later than others a node may reach a database that has started again, and log there what that
// has lost. Before that nothing is closed to which it may belong.
const LateNodes = 2 * time.Minute

// LastLoss returns the last one, nil if there was none. Who remembers what was written to the database
// forgets what is from that time.
func (t *Table) LastLoss() *Loss { return t.last.Load() }

// heard notes that a look that began then had an answer. The caller has the turn.
func (t *Table) heard(ctx context.Context, began time.Time) error {
	t.mu.Lock()
	t.looks++
	since, first := t.looked, t.looked.IsZero()
	if time.Since(since) < longSilence {
		t.looked = began
		t.mu.Unlock()
		return nil
	}
	t.mu.Unlock()
	started, err := t.Table.LastStart(ctx)
	if err != nil {
		return err // the next look asks again
	}
	age := LateNodes
	if first { // by the database's clock, which has told the start: this node's may be another
		now, err := t.Table.Now(ctx)
		if err != nil {
			return err
		}
		age = now.Sub(time.Unix(int64(started), 0))
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.looked = began
	lost := started != t.started && !first
	t.started, t.asked = started, time.Now()
	if age < LateNodes {
		t.last.Store(&Loss{From: t.asked.Add(-age - mostLost), To: t.asked}) // not of this node, but of others that may come yet
	}
	if !lost {
		return nil
	}
	t.cfg.Logger.Warn("the database has started again, and may have lost what it had acknowledged: what this node has yet to carry out is logged again",
		"silence", time.Since(since).Round(time.Millisecond))
	t.last.Store(&Loss{since.Add(-mostLost), time.Now(), t.last.Load()})
	for _, c := range t.lately {
		if c.at.After(since.Add(-mostLost)) {
			t.mirror.owe(&c.Write)
		}
	}
	t.lately = nil
	t.times++
	if t.own != nil {
		t.abandon(t.own)
	} else {
		t.logDueAgain()
	}
	t.startOver()
	return nil
}

// noteStarts notes now and then that servers have started again while the others served all: that is no
// loss. began is when the last look did, or before.
func (t *Table) noteStarts(ctx context.Context, began time.Time) {
	t.mu.Lock()
	due := time.Since(t.asked) > time.Minute
	t.mu.Unlock()
	if !due {
		return
	}
	started, err := t.Table.LastStart(ctx)
	t.mu.Lock()
	defer t.mu.Unlock()
	if err == nil && time.Since(began) < longSilence {
		t.started, t.asked = started, time.Now()
	}
}

// startOver has the node forget what it has read of the database. The caller holds mu.
func (t *Table) startOver() {
	for _, l := range t.logs {
		l.gone = true
	}
	clear(t.logs) // the list brings them again
	t.orphans = nil
	t.mirror.keepDue()
}

// unbroken looks whether the database has kept what it has acknowledged since it may have lost something
// so many times. Nothing may be given up before that is known.
func (t *Table) unbroken(ctx context.Context, losses uint64) error {
	if err := t.current(ctx); err != nil {
		return err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.times != losses {
		return errForgot
	}
	return nil
}

// lost notes that a record is missing in a log, and reports whether it was in an earlier look already,
// when the list said the same. A log that was shortened or closed meanwhile would have changed there
// first. The caller has the turn.
func (t *Table) lost(l *log, missing uint64) bool {
	at := doubt{l.entry, missing, t.looks}
	if l.doubt.entry != at.entry || l.doubt.record != at.record {
		l.doubt = at
	}
	return l.doubt.look < t.looks
}

// mend goes on with a log of which the database has lost a part, until there is none behind what was read
// of it. Other than nil it returns errMoved, or why that failed.
func (t *Table) mend(ctx context.Context, l *log) error {
	if l.state == open {
		t.cfg.Logger.Warn("the database has lost a part of a node's log, which it had acknowledged", "node", l.owner, "record", l.pos+1)
		if err := t.closeLog(ctx, l); err != nil {
			return err
		}
		return errMoved
	}
	if l.pos == l.first()*perSegment {
		return nil // nothing is left
	}
	if l.pos%perSegment == 0 { // what was read may be there, and of the next segment not even its first mark
		contents, err := t.Table.Read(ctx, []table.Read{{Key: segmentKey(l.id, segmentOf(l.pos)), From: cellOf(l.pos, markChunk), Plain: true}})
		if err != nil {
			return err
		}
		if parseTail(l.pos, contents[0].Plain).anchored {
			return nil
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.startOver()
	return errMoved
}
