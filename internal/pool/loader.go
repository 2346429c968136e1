package pool

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/store"
)

// loader is a task that loads the data of cold submissions into memory.
type loader struct {
	pool *Pool
	task background.Task

	// Guarded by pool.mu:
	current *Submission // the submission being loaded, or nil
	cancel  context.CancelFunc
}

// wakeLoader wakes an idle loader, if there is one. Busy loaders check the cold queue when they
// finish. The caller must hold p.mu.
func (p *Pool) wakeLoader() {
	if n := len(p.idleLoaders); n > 0 {
		l := p.idleLoaders[n-1]
		p.idleLoaders = p.idleLoaders[:n-1]
		l.task.Wake()
	}
}

// canLoadLarge reports whether a loader may start on a large submission. Half of the loaders are reserved
// for small submissions. The caller must hold p.mu.
func (p *Pool) canLoadLarge() bool {
	large := 0
	for _, l := range p.loaders {
		if l.current != nil && l.current.isLarge() {
			large++
		}
	}
	return 2*large < len(p.loaders)
}

// step loads the data for one cold submission and requeues the submission.
func (l *loader) step() time.Duration {
	p := l.pool
	p.mu.Lock()
	s := p.cold.front()
	if s == nil || s.isLarge() && !p.canLoadLarge() {
		p.idleLoaders = append(p.idleLoaders, l)
		p.mu.Unlock()
		return background.Never
	}
	p.cold.pop()
	if !p.cold.empty() {
		p.wakeLoader() // loaders may have gone idle while s blocked the queue
	}
	// The expirer cancels ctx at the submission's deadline. context.WithDeadline would use the real
	// clock instead of Config.Now.
	ctx, cancel := context.WithCancel(context.Background())
	l.current, l.cancel = s, cancel
	p.mu.Unlock()

	err := p.store.Load(ctx, s.Ops)
	cancel()

	now, maxInFlight := p.now(), p.storeCapacity()
	p.mu.Lock()
	l.current, l.cancel = nil, nil
	if err != nil {
		p.releaseQueueSpace(len(s.Ops), s.bytes)
		p.mu.Unlock()
		if e, ok := errors.AsType[store.VersionError](err); ok {
			p.submitSupported(s, e.Supports)
		} else {
			p.completeWithCode(s, errorCode(err))
		}
		p.mu.Lock()
		p.markCompleted(1)
		p.mu.Unlock()
	} else {
		p.stats.loads.Add(1)
		s.loaded = true
		p.queue.push(s)
		p.scheduleExpiry(s.expiresAt)
		p.scheduleCommitter(p.dispatch(now, maxInFlight))
	}
	l.task.Wake() // continue until the cold queue is empty
	return background.Never
}

// submitSupported rejects the operations of s that need a higher ledger version, together with their groups, and
// submits the others. Those may be unrelated requests that share a pipeline or a batch.
func (p *Pool) submitSupported(s *Submission, supports func(*store.Op) bool) {
	s.resizeResults()
	var supported piece
	for u := range s.units {
		if slices.ContainsFunc(u.ops, func(op store.Op) bool { return !supports(&op) }) {
			p.rejectUnit(s, u, quipu.CodeUpgradeUnfinished)
		} else {
			supported.add(u)
		}
	}
	p.Submit(&Submission{
		Ops: supported.ops, Groups: supported.groups, Requests: s.Requests, Deadline: p.started.Add(s.expiresAt),
		Done: func(rest *Submission) {
			for i, index := range supported.indexes {
				s.Results[index] = rest.Results[i]
			}
			s.failure = rest.failure
			s.Done(s)
		},
	})
}

// errorCode returns the code of a store's error. An error without a code counts as not applied.
func errorCode(err error) quipu.Code {
	if e := (*quipu.Error)(nil); errors.As(err, &e) {
		return e.Code
	}
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return quipu.CodeDeadline
	}
	return quipu.CodeNotReady
}
