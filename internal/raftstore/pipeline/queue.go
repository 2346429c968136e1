package pipeline

import (
	"sync"

	"github.com/quipudb/quipu/internal/reuse"
)

// combiningQueue is a FIFO queue that its producers process themselves, one goroutine at a time, in
// the style of flat combining. A producer calls put and then tries to claim the queue. If another
// goroutine holds the claim, the producer can leave, because the holder checks the queue again after
// releasing it. The queue therefore needs no consumer goroutine, and producers never wait for
// processing.
type combiningQueue[T any] struct {
	mu      sync.Mutex
	pending []T
	claimed []T // returned by claim; reused as the next pending buffer
	busy    bool
	closed  bool
}

// put appends items, or drops them if the queue is closed.
func (q *combiningQueue[T]) put(items ...T) {
	q.mu.Lock()
	if !q.closed {
		q.pending = append(q.pending, items...)
	}
	q.mu.Unlock()
}

// claim removes and returns all items. The caller owns the slice until it calls release or requeue.
// claim returns nil if the queue is empty or already claimed.
func (q *combiningQueue[T]) claim() []T {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.busy || len(q.pending) == 0 {
		return nil
	}
	q.busy = true
	q.claimed, q.pending = q.pending, q.claimed
	return q.claimed
}

// claimIfIdle claims an empty, unclaimed queue to keep other goroutines from processing it. If it
// returns true, the caller must call release.
func (q *combiningQueue[T]) claimIfIdle() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.busy || len(q.pending) > 0 {
		return false
	}
	q.busy = true
	return true
}

// release ends a claim. The caller must check the queue again, because items may have been added.
func (q *combiningQueue[T]) release() {
	q.mu.Lock()
	q.claimed = reuse.Reset(q.claimed)
	q.busy = false
	q.mu.Unlock()
}

// requeue ends a claim and returns unprocessed items to the front of the queue.
func (q *combiningQueue[T]) requeue(items []T) {
	q.mu.Lock()
	q.pending = append(append([]T(nil), items...), q.pending...)
	q.claimed = reuse.Reset(q.claimed)
	q.busy = false
	q.mu.Unlock()
}

// discard drops all pending items.
func (q *combiningQueue[T]) discard() {
	q.mu.Lock()
	q.pending = reuse.Reset(q.pending)
	q.mu.Unlock()
}

// close drops all pending and future items.
func (q *combiningQueue[T]) close() {
	q.discard()
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
}

// idle reports whether the queue is empty and unclaimed.
func (q *combiningQueue[T]) idle() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return !q.busy && len(q.pending) == 0
}

// claimable reports whether claim would return items.
func (q *combiningQueue[T]) claimable() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return !q.busy && len(q.pending) > 0
}
