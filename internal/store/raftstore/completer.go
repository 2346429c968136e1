package raftstore

import (
	"sync"
	"sync/atomic"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store"
)

// completer is the last pipeline stage. It calls the callbacks of finished batches and recycles
// their proposals.
type completer struct {
	queue      lane[*job]
	inCallback atomic.Bool // a goroutine is running callbacks
	free       sync.Pool   // of *proposal
}

func newCompleter() *completer {
	return &completer{free: sync.Pool{New: func() any { return new(job) }}}
}

// newProposal returns a proposal for b, reusing a completed one if possible.
func (c *completer) newProposal(b *store.Batch, done func(*store.Batch)) *job {
	j := c.free.Get().(*job)
	j.batch, j.done, j.code, j.lent = b, done, quipu.CodeOK, false
	return j
}

// enqueue schedules the callback of a batch that finished with the given code.
func (c *completer) enqueue(j *job, code quipu.Code) {
	j.code = code
	c.queue.put(j)
}

// process calls the callbacks of batches that have ended, in order.
func (c *completer) process() bool {
	jobs := c.queue.claim()
	if jobs == nil {
		return false
	}
	c.inCallback.Store(true)
	for _, j := range jobs {
		c.runCallback(j)
	}
	c.inCallback.Store(false)
	c.queue.finish()
	return true
}

// runCallback gives a batch its end.
func (c *completer) runCallback(j *job) {
	b, done := j.batch, j.done
	b.Code = j.code
	j.batch, j.done, j.entry = nil, nil, ledger.Entry{}
	if j.lent || cap(j.data) > maxKeptData {
		j.data = nil
	}
	c.free.Put(j)
	done(b)
}

const maxKeptData = 1 << 20
