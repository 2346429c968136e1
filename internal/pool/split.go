package pool

import (
	"context"
	"sync"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// piece is a part of a submission that lies in one shard and fits in one batch.
type piece struct {
	ops     []store.Op
	groups  []store.Group
	indexes []int // the position of each operation in the submission
	bytes   int
	results []store.Result
}

// isDropAll reports whether the piece is one shard's copy of an OpDropAll, which never shares a piece.
func (p *piece) isDropAll() bool { return p.ops[0].Kind == store.OpDropAll }

// add appends a unit to the piece.
func (p *piece) add(u unit) {
	for _, g := range u.group {
		g.First = len(p.ops)
		p.groups = append(p.groups, g)
	}
	p.ops = append(p.ops, u.ops...)
	for i := range u.ops {
		p.indexes = append(p.indexes, u.first+i)
	}
}

// unit is a group, or an operation outside of any group. It is never split.
type unit struct {
	first int // the position of ops in the submission
	ops   []store.Op
	group []store.Group // has at most one element
}

// units yields the units of s in order, except for empty groups.
func (s *Submission) units(yield func(unit) bool) {
	groups := s.Groups
	for first := 0; first < len(s.Ops); {
		u := unit{first: first, ops: s.Ops[first : first+1]}
		if len(groups) > 0 && groups[0].First == first {
			u.ops, u.group = s.Ops[first:first+groups[0].Count], groups[:1]
			groups = groups[1:]
		}
		if len(u.ops) > 0 && !yield(u) {
			return
		}
		first += len(u.ops)
	}
}

// rejectUnit sets the results of a unit of s to a failure code.
func (p *Pool) rejectUnit(s *Submission, u unit, code quipu.Code) {
	p.stats.recordFailure(code, len(u.ops))
	for i := range u.ops {
		s.Results[u.first+i] = store.Result{Code: code}
	}
}

// commitSplit commits s in pieces and fills in s.Results, which must have one element per operation. The
// shards proceed concurrently, so a stalled shard does not use up the deadline of the others.
func (r *Router) commitSplit(ctx context.Context, s *Submission) {
	template := Submission{Requests: s.Requests, Deadline: s.Deadline}
	if cfg := &r.pools[0].cfg; template.Deadline.IsZero() {
		template.Deadline = cfg.Now().Add(cfg.Deadline)
	}
	byShard := r.split(s)
	var wg sync.WaitGroup
	for shard, pieces := range byShard {
		if len(pieces) > 0 {
			wg.Go(func() { r.commitPieces(ctx, shard, pieces, &template) })
		}
	}
	wg.Wait()

	for shard, pieces := range byShard {
		for _, p := range pieces {
			for i, index := range p.indexes {
				if p.isDropAll() && shard > 0 {
					mergeDropAll(&s.Results[index], p.results[i])
				} else {
					s.Results[index] = p.results[i]
				}
			}
		}
	}
}

// split divides s into pieces, in order for each shard. It leaves out the groups that violate the limits and
// sets their results.
func (r *Router) split(s *Submission) (byShard [][]*piece) {
	byShard = make([][]*piece, len(r.pools))
	for u := range s.units {
		switch err := r.limits.Check(u.ops, u.group); {
		case len(u.group) == 0 && u.ops[0].Kind == store.OpDropAll:
			for shard := range byShard {
				byShard[shard] = append(byShard[shard], &piece{ops: u.ops, indexes: []int{u.first}})
			}
		case err != nil:
			r.pools[0].rejectUnit(s, u, errorCode(err))
		default:
			shard := r.shardOf(u.ops[0].Tenant)
			byShard[shard] = r.appendUnit(byShard[shard], u)
		}
	}
	return byShard
}

// appendUnit adds u to the last piece or to a new piece.
func (r *Router) appendUnit(pieces []*piece, u unit) []*piece {
	size := encodedSize(u.ops, u.group)
	if n := len(pieces); n == 0 || pieces[n-1].isDropAll() || pieces[n-1].bytes+size > r.limits.Bytes {
		pieces = append(pieces, new(piece))
	}
	p := pieces[len(pieces)-1]
	p.add(u)
	p.bytes += size
	return pieces
}

// commitPieces commits one shard's pieces one at a time, with the Requests and Deadline of template. Once a
// piece has failed as a whole, the later pieces are not sent, because they would overtake its retry.
func (r *Router) commitPieces(ctx context.Context, shard int, pieces []*piece, template *Submission) {
	pool, failure := r.pools[shard], quipu.CodeOK
	for _, p := range pieces {
		s := &Submission{Ops: p.ops, Groups: p.groups, Requests: template.Requests, Deadline: template.Deadline}
		if p.isDropAll() && shard > 0 {
			s.Requests = -1 // count the client's operation only once
		}
		expired := ctx.Err() != nil || !pool.cfg.Now().Before(s.Deadline)
		if failure == quipu.CodeUnknown || failure == quipu.CodeOK && expired {
			failure = quipu.CodeDeadline // this piece is certainly not applied, and a retry may succeed
		}
		done := make(chan struct{}, 1)
		s.Done = func(*Submission) { done <- struct{}{} }
		if failure == quipu.CodeOK {
			pool.submitAndWait(ctx, s, done)
		} else {
			pool.completeWithCode(s, failure)
		}
		p.results, failure = s.Results, s.failure
	}
}

// mergeDropAll adds one more shard's result of an OpDropAll to total. If the shards' outcomes differ, the
// outcome is unknown.
func mergeDropAll(total *store.Result, r store.Result) {
	if total.Outcome() != r.Outcome() {
		*total = store.Result{Code: quipu.CodeUnknown}
		return
	}
	total.Old = quipu.Int(total.Old.Floor() + r.Old.Floor())
	total.Replayed = total.Replayed && r.Replayed
}
