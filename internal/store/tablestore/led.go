package tablestore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/items"
	"github.com/quipudb/quipu/internal/store/tablestore/journal"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/spread"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// A led group is an atomic one on several names whose first operation, the leader, has a
// precondition, and whose others nothing refuses. It takes effect in these steps:
//
//  1. all of it is written to the leader's journal, after the entry before was finished;
//  2. the leader is carried out under its precondition: this decides about the whole;
//  3. the others are, in any order and side by side;
//  4. the entry is closed.
//
// Each operation is posted: carried out once, whoever tries. So whoever comes upon an open
// entry finishes it, and if the node stops anywhere, or only sleeps, all is counted or
// nothing. Others may see one name ahead of another. A group of reads that begins with the
// leader sees what was written so as a whole: it finishes what is open, and reads again if
// an entry was written meanwhile.

// leads reports whether a group goes through the journal of its first name.
func (j *job) leads(g *store.Group) bool {
	first := &j.batch.Records[g.First].Op
	if !g.AllOrNothing || len(g.Watches) > 0 || g.Count < 2 || first.Name == "" {
		return false
	}
	names := make(map[string]bool, g.Count)
	reads := first.Kind.IsRead()
	for i := g.First; i < g.First+g.Count; i++ {
		op := &j.batch.Records[i].Op
		served := op.Options == nil || i == g.First && !reads && *op.Options == quipu.Options{If: op.Options.If}
		switch op.Kind {
		case quipu.KindAdd, quipu.KindSet:
			served = served && !reads && !names[op.Name] // a counter is posted to once
			names[op.Name] = true
		case quipu.KindAddItem:
			served = served && !reads && i > g.First
		default:
			served = served && reads && op.Kind.IsRead()
		}
		if !served || op.Tenant != first.Tenant || op.Name == "" {
			return false
		}
	}
	several := slices.ContainsFunc(j.owner[g.First:g.First+g.Count], func(p *part) bool { return p != j.owner[g.First] })
	return several && (reads || first.Options != nil)
}

// gather makes a part of each led group: it runs as a whole, in the leader's lane.
func (j *job) gather() {
	for _, g := range j.led {
		first := j.owner[g.First]
		p := &part{fact: first.fact, job: j, hash: first.hash, led: true, reads: j.batch.Records[g.First].Op.Kind.IsRead()}
		for i := g.First; i < g.First+g.Count; i++ {
			p.guesses = append(p.guesses, j.owner[i].guesses...)
			p.records, j.owner[i] = append(p.records, i), p
		}
		j.parts = append(j.parts, p)
	}
}

// runLed runs a led group.
func (s *Store) runLed(ctx context.Context, parts []*part) {
	p := parts[0]
	ops := make([]quipu.Op, len(p.records))
	for k, i := range p.records {
		op := &p.job.batch.Records[i].Op
		name := registry.NameOf(op)
		ops[k] = quipu.Op{Kind: op.Kind, Tenant: name.Tenant(), Name: name.Name(), Item: strings.Clone(op.Item), Value: op.Value, Options: op.Options}
	}
	run := s.writeLed
	if p.reads {
		run = s.readLed
	}
	results, err := run(ctx, ops)
	if err != nil {
		s.cfg.Logger.Debug("an atomic batch on several names failed", "leader", ops[0].Name, "error", err)
		code := refusalOf(err)
		if errors.Is(err, table.ErrUnknown) {
			code = quipu.CodeUnknown
		}
		p.refuse(code)
		return
	}
	if results[0].Code == quipu.CodeOK {
		s.names.proven(p)
	}
	for k, i := range p.records {
		p.job.batch.Results[i].Result = results[k]
	}
}

// writeLed writes a group to its journal and carries it out. An error that is not
// table.ErrUnknown says that nothing of it was, nor will be.
func (s *Store) writeLed(ctx context.Context, ops []quipu.Op) ([]quipu.Result, error) {
	leader := registry.NameOf(&ops[0])
	unlock, err := s.journals.Lock(ctx, leader)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if refused, err := s.misfits(ctx, ops); refused != nil || err != nil {
		return refused, err
	}
	for try := 0; ; try++ {
		if err := table.Pause(ctx, try); err != nil {
			return nil, err
		}
		last, err := s.finish(ctx, leader)
		if err != nil {
			return nil, err
		}
		entry, err := s.journals.Write(ctx, last, ops)
		switch {
		case err == nil:
			results, err := s.post(ctx, entry)
			if err != nil {
				err = fmt.Errorf("%w: %w", table.ErrUnknown, err)
			}
			return results, err
		case !errors.Is(err, guard.ErrMoved):
			return nil, err
		}
	}
}

// misfits answers a group of which a name is not what an operation on it needs: then
// nothing is done. Names that are nothing yet become what they are to be: once the group is
// written, only its leader may be refused.
func (s *Store) misfits(ctx context.Context, ops []quipu.Op) ([]quipu.Result, error) {
	mode, err := s.Mode(ctx, ops[0].Tenant)
	if err != nil {
		return nil, err
	}
	claim := s.spread.Claim
	if mode == Strict {
		claim = s.strict.Claim
	}
	for _, kind := range []quipu.NameKind{quipu.KindCounter, quipu.KindItems} {
		var names []registry.Name
		first := make(map[registry.Name]int) // operation on a name
		for i := 1; i < len(ops); i++ {
			name := registry.NameOf(&ops[i])
			if _, there := first[name]; !there && needs(&ops[i]) == kind {
				first[name] = i
				names = append(names, name)
			}
		}
		if len(names) == 0 {
			continue
		}
		are, err := claim(ctx, names, kind)
		if err != nil {
			return nil, err
		}
		for i, is := range are {
			if is != kind {
				return aborted(len(ops), first[names[i]], wrongKind(is)), nil
			}
		}
	}
	return nil, nil
}

func wrongKind(is quipu.NameKind) quipu.Result {
	return quipu.Result{Code: quipu.CodeWrongKind, Existed: true, Kind: is}
}

// aborted are the results of a group of which one operation was refused.
func aborted(n, at int, refused quipu.Result) []quipu.Result {
	results := slices.Repeat([]quipu.Result{{Code: quipu.CodeAborted}}, n)
	results[at] = refused
	return results
}

// finishAfter is for how long an open entry is left to who wrote it: two who post the same
// operations are in each other's way.
const finishAfter = time.Second

// await returns when an open entry was closed, or has been left to others for long enough.
func (s *Store) await(ctx context.Context, e *journal.Entry) error {
	for began := s.cfg.Now(); s.cfg.Now().Sub(began) < s.finishAfter; {
		wait := time.NewTimer(s.finishAfter / 20)
		select {
		case <-wait.C:
		case <-ctx.Done():
			wait.Stop()
			return ctx.Err()
		}
		if moved, err := s.journals.Moved(ctx, e); err == nil && moved { // a look that fails tells nothing
			return nil
		}
	}
	return nil
}

// finish carries out what is open in a journal that the caller has locked, and returns its
// last entry.
func (s *Store) finish(ctx context.Context, leader registry.Name) (*journal.Entry, error) {
	for waited := false; ; {
		last, err := s.journals.Last(ctx, leader)
		if err != nil || !last.Open() {
			return last, err
		}
		if !waited { // once: where entries follow each other there is always one open
			waited = true
			if err := s.await(ctx, last); err != nil {
				return nil, err
			}
			continue
		}
		if _, err := s.post(ctx, last); err != nil && !errors.Is(err, quipu.ErrUnknown) {
			return nil, &quipu.Error{Code: quipu.CodeDeadline, Cause: err} // of the caller's own nothing has begun
		}
	}
}

// post carries out an open entry and closes it. After an error the entry stays open for
// whoever comes next. quipu.ErrUnknown may also say that others have finished it and gone on,
// so that nobody can tell any more what came of it.
func (s *Store) post(ctx context.Context, e *journal.Entry) ([]quipu.Result, error) {
	mode, err := s.Mode(ctx, e.Leader.Tenant())
	if err != nil {
		return nil, err
	}
	posting := registry.PostingTo(e.Leader, e.Number)
	results := make([]quipu.Result, len(e.Ops))
	s.postOps(ctx, mode, posting, e.Ops[:1], results[:1])
	first := results[0]
	switch {
	case past(&first):
	case first.Code.Retryable():
		return nil, first.Err()
	case first.Code == quipu.CodeWrongKind:
		results = aborted(len(results), 0, wrongKind(quipu.KindItems))
	case first.Code != quipu.CodeOK:
		results = aborted(len(results), 0, first)
	default:
		s.postOps(ctx, mode, posting, e.Ops[1:], results[1:])
	}
	var over error
	for i := range results {
		switch {
		case past(&results[i]):
			over = results[i].Err()
		case results[i].Code.Retryable():
			return nil, results[i].Err()
		}
		results[i].Replayed = false
	}
	if err := s.journals.Close(ctx, e); err != nil && !errors.Is(err, guard.ErrMoved) {
		s.cfg.Logger.Debug("a batch is finished once more by whoever finds it", "leader", e.Leader.Name(), "error", err)
	}
	return results, over
}

// past reports whether a later entry was posted to a name: so this one was finished, also where the
// database has forgotten that and it is open again.
func past(r *quipu.Result) bool { return r.Code == quipu.CodeUnknown && r.Replayed }

// postOps carries out operations that are posted, each way of counting by itself. One that
// is refused for good, since its counter has come to the end of 64 bits, leaves it as it is.
func (s *Store) postOps(ctx context.Context, mode Mode, posting registry.Posting, ops []quipu.Op, results []quipu.Result) {
	var sums []spread.Op
	var sets []items.Op
	var work sync.WaitGroup
	var cells errgroup.Group
	cells.SetLimit(sideBySide)
	now := s.now()
	for i := range ops {
		op, name := &ops[i], registry.NameOf(&ops[i])
		switch {
		case op.Kind == quipu.KindAddItem:
			sets = append(sets, items.Op{Name: name, Kind: op.Kind, Item: op.Item})
		case mode == Strict:
			cells.Go(func() error {
				results[i] = s.strict.Post(ctx, name, *op, posting)
				return nil
			})
		default:
			o := spread.Op{Name: name, Kind: op.Kind, Value: op.Value, Sum: spread.Int(op.Value), Times: 1, Posting: posting}
			if op.Options != nil {
				o.If = op.Options.If
			}
			sums = append(sums, o)
		}
	}
	var sumAnswers []spread.Answer
	var setAnswers []items.Answer
	work.Go(func() { sumAnswers = s.spread.Do(ctx, sums) })
	work.Go(func() { setAnswers = s.sets.Do(ctx, sets) })
	work.Wait()
	cells.Wait()
	for i := range ops {
		switch {
		case ops[i].Kind == quipu.KindAddItem:
			results[i], setAnswers = setResult(&setAnswers[0]), setAnswers[1:]
		case mode == Strict:
			continue
		default:
			r := store.Record{Op: ops[i], Times: 1, Ops: 1}
			results[i] = sumResult(&r, &sumAnswers[0]).Result
			results[i].Replayed, sumAnswers = sumAnswers[0].Replayed, sumAnswers[1:]
		}
		results[i].Now = now
	}
}

// readLed answers a group of reads: of what was written under the first name's lead it sees
// each group as a whole.
func (s *Store) readLed(ctx context.Context, ops []quipu.Op) ([]quipu.Result, error) {
	leader := registry.NameOf(&ops[0])
	unlock, err := s.journals.Lock(ctx, leader)
	if err != nil {
		return nil, err
	}
	defer unlock()
	results := make([]quipu.Result, len(ops))
	last, err := s.finish(ctx, leader)
	for try := 1; err == nil; try++ {
		if err = s.Read(ctx, ops, results); err != nil {
			break
		}
		for i := range results {
			if results[i].Code.Retryable() {
				return nil, results[i].Err()
			}
		}
		before := last
		if last, err = s.finish(ctx, leader); err == nil && last.Is(before) {
			return results, nil
		}
		err = errors.Join(err, table.Pause(ctx, try))
	}
	return nil, err
}

// leftAfter is how long a batch is left to the node that began it.
const leftAfter = time.Minute

// finishLeft finishes batches whose nodes have not come to the end, a page of them. One that
// can't be finished now is left to the next round.
func (s *Store) finishLeft(ctx context.Context, cursor string) (next string, err error) {
	leaders, next, err := s.journals.Left(ctx, leftAfter, cursor)
	if err != nil {
		return cursor, err
	}
	var work errgroup.Group // each goes on if another fails
	work.SetLimit(sideBySide)
	for _, leader := range leaders {
		work.Go(func() error {
			unlock, err := s.journals.Lock(ctx, leader)
			if err == nil {
				_, err = s.finish(ctx, leader)
				unlock()
			}
			if err != nil {
				s.cfg.Logger.Warn("an atomic batch that a node has left is still open", "tenant", leader.Tenant(), "leader", leader.Name(), "error", err)
			}
			return nil
		})
	}
	work.Wait()
	return next, nil
}
