package raftstore

import "sync"

// lane is a queue whose items are worked on in order, by one goroutine at a
// time: whoever brings items works on them, or, if somebody else is at it, goes,
// since that one looks again before it leaves. So work needs no goroutine of its
// own, and nobody waits for a lane.
type lane[T any] struct {
	mu     sync.Mutex
	queue  []T
	taken  []T
	busy   bool
	closed bool
}

// put adds items at the end.
func (l *lane[T]) put(items ...T) {
	l.mu.Lock()
	if !l.closed {
		l.queue = append(l.queue, items...)
	}
	l.mu.Unlock()
}

// claim takes all items, which are the caller's until it calls finish. It
// returns nil if there are none, or if somebody else works on the lane.
func (l *lane[T]) claim() []T {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.busy || len(l.queue) == 0 {
		return nil
	}
	l.busy = true
	l.taken, l.queue = l.queue, l.taken[:0]
	return l.taken
}

// enter keeps others from working on the lane, until finish, if nothing waits
// and nobody does.
func (l *lane[T]) enter() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.busy || len(l.queue) > 0 {
		return false
	}
	l.busy = true
	l.taken = l.taken[:0]
	return true
}

// finish gives the lane back. The caller looks at it again afterwards: items
// may have been put since.
func (l *lane[T]) finish() {
	l.mu.Lock()
	clear(l.taken)
	if cap(l.taken) > maxKeptItems {
		l.taken = nil
	}
	l.busy = false
	l.mu.Unlock()
}

const maxKeptItems = 4096

// putBack returns items that could not be worked on to the front, and gives the
// lane back.
func (l *lane[T]) putBack(items []T) {
	l.mu.Lock()
	l.queue = append(append([]T(nil), items...), l.queue...)
	l.busy = false
	l.mu.Unlock()
}

// empty forgets what waits. Nobody works on the lane meanwhile.
func (l *lane[T]) empty() {
	l.mu.Lock()
	clear(l.queue)
	l.queue = l.queue[:0]
	l.mu.Unlock()
}

// close forgets what waits and what will be put.
func (l *lane[T]) close() {
	l.empty()
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
}

// idle reports whether nothing waits and nobody works.
func (l *lane[T]) idle() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return !l.busy && len(l.queue) == 0
}
