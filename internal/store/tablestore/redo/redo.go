// Package redo writes the plain cells of many partitions as one record of a log, and reads
// them from memory. It is for databases where a request costs processor time for each partition
// that it touches.
//
// Each node has a log of its own in the database. What it sets in any partitions is one record
// there, which all nodes read; the partitions themselves are brought up to date now and then.
// A [Table] is a table.Table for who uses it, with the same promises: package spread knows
// nothing of it.
//
// What the promises rest on:
//
//  1. A read looks at all logs, in a round that begins after the call. Many share a round.
//  2. A write counts when its record is acknowledged and a later look at the list of logs still
//     finds the log open. Who closes a log reads it after that, so he finds the record.
//  3. What is read in a closed log, and was not there before, may vanish with it: whoever would
//     show it writes it into his own log first.
//  4. A record is given up when the partitions hold what it says.
//  5. Who may have missed something, since he has not looked for long, forgets what he knows of
//     partitions and reads them again.
//
// A cell that was deleted may come back, as package table allows: out of a log that was carried out
// later.
//
// No clock decides any of it. docs/decisions/0013-a-log-for-each-node.md says why it is so.
package redo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Config of a Table. Families, Owner and Ended are required.
type Config struct {
	// Families are those whose plain cells are logged. All who use the database must agree.
	Families string
	// Owner names who writes now, and Ended reports whether one has ended: then others close
	// his log.
	Owner func() string
	Ended func(owner string) bool
	// Parts bounds how many partitions are held in memory, a million if 0, beside those that
	// logs hold.
	Parts int
	// CarryEvery is how often partitions are brought up to date, 30 seconds if 0. Where many are
	// written it takes several times until all are.
	CarryEvery time.Duration
	Logger     *slog.Logger

	limits limits
}

// Table logs what is written to some families of a table. It is safe for concurrent use.
//
// Of the logged families a Scan finds only partitions that were brought up to date, and
// those with guarded cells.
type Table struct {
	table.Table
	cfg   Config
	tasks background.Runner
	carry background.Task
	ctx   context.Context // of the tasks
	end   context.CancelFunc

	// turn is held by who reads the logs, listing by who changes their list.
	turn, listing chan struct{}
	lister        *guard.Writer

	mu     sync.Mutex
	mirror mirror
	logs   map[string]*log // of others, and former ones of this node
	struck uint64          // logs that were struck off the list
	// orphans are logs that this node has written to after they were struck off.
	orphans []*log
	next    *round // the next to begin, nil if nobody waits for it
	losses
	appender
}

// log is a log as this node knows it.
type log struct {
	id string
	entry
	// pos is the last record that is in the mirror.
	pos uint64
	// end is behind the last record that this node has written, of a former log of its own.
	end uint64
	// settled: it was read to its end after it was closed.
	settled bool
	// reread: it is to be read once more.
	reread bool
	// cut: segments of this node's own log that the list tells of still may be deleted already.
	cut bool
	// gone: all that it held is in the partitions.
	gone bool
	// doubt is where something was found missing, and missing the same when the log was carried out.
	doubt   doubt
	missing uint64
	// closedFor counts the looks of the caretaker since somebody took a step with it.
	closedFor int
}

// holds reports whether what the log has in that segment may not be in the partitions.
func (l *log) holds(segment uint32) bool { return !l.gone && uint64(segment) >= l.first() }

// New returns t with logs.
func New(t table.Table, cfg Config) *Table {
	if cfg.Parts == 0 {
		cfg.Parts = 1_000_000
	}
	if cfg.CarryEvery == 0 {
		cfg.CarryEvery = 30 * time.Second
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.limits == (limits{}) {
		cfg.limits = defaults
	}
	r := &Table{
		Table: t, lister: guard.NewWriter(t), cfg: cfg, tasks: background.Goroutines(), turn: make(chan struct{}, 1), listing: make(chan struct{}, 1),
		mirror: newMirror(cfg.Parts), logs: make(map[string]*log), appender: appender{progress: make(chan struct{})},
	}
	r.ctx, r.end = context.WithCancel(context.Background())
	r.writing, r.quit = context.WithCancel(context.Background())
	r.carry = r.tasks.Start("carry out", cfg.CarryEvery, r.carryStep)
	r.tasks.Start("close logs", r.careEvery(), r.caretake)
	return r
}

// Load reads the logs of all nodes, so that the first one who asks need not wait for it.
func (t *Table) Load(ctx context.Context) error { return t.current(ctx) }

// Stop carries out what this node has logged and closes its log, as far as ctx lets it:
// the other nodes do the rest. The caller has stopped writing; the table below stays open.
func (t *Table) Stop(ctx context.Context) error {
	t.end()
	t.tasks.Close()
	defer func() {
		t.mu.Lock()
		t.quit() // nobody begins to write after that
		t.mu.Unlock()
		t.writer.Wait()
	}()
	carrying, cancel := ctx, context.CancelFunc(func() {})
	if end, ok := ctx.Deadline(); ok { // time must be left to close the log
		carrying, cancel = context.WithDeadline(ctx, end.Add(-time.Until(end)/4))
	}
	defer cancel()
	var err error
	for try := 0; table.Pause(carrying, try) == nil; try++ { // the database may be away for a while, or have lost something
		if err = t.carryOut(carrying, math.MaxInt); err == nil {
			err = t.closeOwn(carrying)
		}
		if err == nil && t.Stats().Due == 0 {
			return nil
		}
	}
	return errors.Join(fmt.Errorf("bring counters up to date: %w", cmp.Or(err, carrying.Err())), t.closeOwn(ctx))
}

// Stats are figures of a node's log, and of what it knows of others.
type Stats struct {
	Records   uint64 // written since the start
	Due       int    // cells that this node has yet to carry out
	Held      int    // partitions in memory
	OtherLogs int    // of other nodes, and former ones
}

// Stats returns the figures of now.
func (t *Table) Stats() Stats {
	t.mu.Lock()
	defer t.mu.Unlock()
	return Stats{Records: t.sent, Due: t.mirror.dueCells, Held: t.mirror.parts.Len(), OtherLogs: len(t.logs)}
}

func (t *Table) logged(k table.Key) bool { return strings.IndexByte(t.cfg.Families, k.Family) >= 0 }

// Write implements table.Table.
func (t *Table) Write(ctx context.Context, writes []table.Write) []error {
	var logged, direct []int
	followed := true
	for i := range writes {
		w := &writes[i]
		if t.logged(w.Key) {
			logged = append(logged, i)
			followed = followed && w.Followed
		}
		// What is deleted goes from the partition first, and then from what nodes hold of it.
		if w.Delete || !t.logged(w.Key) {
			direct = append(direct, i)
		}
	}
	var errs []error
	fail := func(i int, err error) {
		if err != nil && errs == nil {
			errs = make([]error, len(writes))
		}
		if err != nil {
			errs[i] = err
		}
	}
	if len(direct) > 0 {
		for k, err := range t.Table.Write(ctx, pick(writes, direct)) {
			fail(direct[k], err)
		}
		if errs != nil {
			logged = slices.DeleteFunc(logged, func(i int) bool { return errs[i] != nil })
		}
	}
	if len(logged) == 0 {
		return errs
	}
	err := t.uncrowd(ctx)
	if err == nil {
		err = t.append(ctx, pick(writes, logged))
	}
	if err == nil && !followed {
		if err = t.current(ctx); err != nil {
			err = fmt.Errorf("%w: it was written, but nobody knows whether in time: %w", table.ErrUnknown, err)
		}
	}
	for _, i := range logged {
		if writes[i].Delete && err != nil && !errors.Is(err, table.ErrUnknown) {
			fail(i, fmt.Errorf("%w: it is gone, but others may not know: %w", table.ErrUnknown, err))
			continue
		}
		fail(i, err)
	}
	return errs
}

func pick(writes []table.Write, which []int) []table.Write {
	if len(which) == len(writes) {
		return writes
	}
	picked := make([]table.Write, len(which))
	for k, i := range which {
		picked[k] = writes[i]
	}
	return picked
}

// Read implements table.Table.
func (t *Table) Read(ctx context.Context, reads []table.Read) ([]table.Content, error) {
	var mirrored []held // reads that want plain cells of logged families
	var below fetch     // what is asked of the table
	for i := range reads {
		r := reads[i]
		if !t.logged(r.Key) {
			below.add(i, r)
			continue
		}
		if !r.Guarded {
			mirrored = append(mirrored, held{read: i})
		}
		if !r.Plain {
			r.Guarded = true
			below.add(i, r)
		}
	}
	if len(mirrored) == 0 {
		return t.Table.Read(ctx, reads)
	}
	contents, errs := make([]table.Content, len(reads)), make(table.ReadErrors, len(reads))
	var pinned []*part
	defer func() { t.unpin(pinned) }()
	for try := 0; ; try++ {
		if ended := table.Pause(ctx, try); ended != nil {
			return nil, fmt.Errorf("read %d partitions, while logs are closed: %w", len(mirrored), ended)
		}
		asked, drops := len(below.reads), t.dropped()
		guarded := below
		era := t.load(&below, &pinned, reads, mirrored, errs)
		if err := t.readBeside(ctx, &below); err != nil {
			return nil, err
		}
		if asked > 0 && t.dropped() != drops {
			// What this node has written was logged again after the guarded cells were read: they
			// are to be read after that.
			below = fetch{reads: guarded.reads, of: guarded.of}
			continue
		}
		for k, i := range below.of {
			if err := table.ReadError(below.err, k); errs[i] == nil {
				errs[i] = err
			}
			if k < asked && errs[i] == nil {
				contents[i] = below.contents[k]
			}
		}
		if t.fill(&below, asked, era, contents, reads, mirrored, errs) {
			break
		}
		below = fetch{}
	}
	if slices.ContainsFunc(errs, func(err error) bool { return err != nil }) {
		return contents, errs
	}
	return contents, nil
}

// dropped returns how many logs of this node were closed by others, or given up.
func (t *Table) dropped() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.drops
}

// held is a partition in memory that one of several reads is for.
type held struct {
	read int
	part *part
}

// fetch is what a Read asks of the table below: first what was asked of it, then partitions
// that are not in memory.
type fetch struct {
	reads    []table.Read
	of       []int // the numbers of the reads that they are for
	contents []table.Content
	err      error
}

func (f *fetch) add(i int, r table.Read) {
	f.reads = append(f.reads, r)
	f.of = append(f.of, i)
}

// load finds the partitions, adds reads of those that are not in memory, and returns the mirror's era.
func (t *Table) load(f *fetch, pinned *[]*part, reads []table.Read, mirrored []held, errs table.ReadErrors) uint32 {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mirror.take(len(mirrored), func(i int) table.Key { return reads[mirrored[i].read].Key }, func(i int, p *part) {
		h := &mirrored[i]
		r := &reads[h.read]
		if h.part = p; errs[h.read] != nil || p.whole(r.From, &t.mirror) {
			return
		}
		p.pin(&t.mirror)
		*pinned = append(*pinned, p)
		f.add(h.read, table.Read{Key: r.Key, From: r.From, Plain: true})
	})
	return t.mirror.era
}

func (t *Table) unpin(parts []*part) {
	if len(parts) == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, p := range parts {
		p.unpin(&t.mirror)
	}
}

// readBeside asks the table, and beside that has the mirror hold all that was acknowledged
// before the call.
func (t *Table) readBeside(ctx context.Context, f *fetch) error {
	if len(f.reads) == 0 {
		return t.current(ctx)
	}
	var beside sync.WaitGroup
	beside.Go(func() { f.contents, f.err = t.Table.Read(ctx, f.reads) })
	err := t.current(ctx)
	beside.Wait()
	if f.contents == nil && err == nil {
		err = f.err
	}
	return err
}

// fill adds what was read of partitions, behind what was asked of the table, to the mirror, and
// takes the plain cells from there. It returns false if some are not whole there.
func (t *Table) fill(f *fetch, asked int, era uint32, contents []table.Content, reads []table.Read, mirrored []held, errs table.ReadErrors) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for k := asked; k < len(f.reads) && era == t.mirror.era; k++ {
		if errs[f.of[k]] == nil {
			t.mirror.parts.Get(f.reads[k].Key).load(f.reads[k].From, f.contents[k].Plain, &t.mirror)
		}
	}
	cells, values := make([]table.Cell, 0, 2*len(mirrored)), make([]byte, 0, 16*len(mirrored))
	for _, h := range mirrored {
		if errs[h.read] != nil {
			continue
		}
		r := &reads[h.read]
		if h.part.key != r.Key || !h.part.whole(r.From, &t.mirror) { // it may be another one's place by now
			return false
		}
		from := len(cells)
		cells, values = h.part.cells.read(cells, values, r, t.mirror.names)
		contents[h.read].Plain = cells[from:len(cells):len(cells)]
	}
	return true
}
