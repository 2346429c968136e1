package sim

import (
	"container/heap"
	"fmt"
	"iter"
	"runtime/debug"
	"time"
)

// scheduler runs events one by one, in the order of their virtual times. Each runs
// as a coroutine: where a node's code would wait for its disk it steps aside
// (block), others run meanwhile, and it goes on when the disk is done. So the code
// of a node overlaps with itself as it does on goroutines, but always in the same
// way for the same seed.
type scheduler struct {
	now     time.Duration
	events  queue
	serial  uint64
	idle    []*coroutine
	running *coroutine // nil between events
	steps   uint64
	failure error // the first
}

// event is something to run at a time, or a coroutine that goes on.
type event struct {
	at     time.Duration
	serial uint64 // events of one time run in the order in which they were made
	run    func()
	resume *coroutine
}

type queue []event

func (q queue) Len() int { return len(q) }
func (q queue) Less(i, j int) bool {
	return q[i].at < q[j].at || q[i].at == q[j].at && q[i].serial < q[j].serial
}
func (q queue) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *queue) Push(x any)   { *q = append(*q, x.(event)) }
func (q *queue) Pop() any {
	old := *q
	e := old[len(old)-1]
	old[len(old)-1] = event{}
	*q = old[:len(old)-1]
	return e
}

// coroutine runs one event after the other.
type coroutine struct {
	task func()
	next func() (blocked bool, ok bool)
	stop func()
	wait func(blocked bool) bool
}

func (s *scheduler) after(d time.Duration, run func()) {
	s.push(event{at: s.now + max(d, 0), run: run})
}

func (s *scheduler) push(e event) {
	s.serial++
	e.serial = s.serial
	heap.Push(&s.events, e)
}

// fail ends the run.
func (s *scheduler) fail(format string, args ...any) {
	if s.failure == nil {
		s.failure = fmt.Errorf("at %v: "+format, append([]any{s.now}, args...)...)
	}
}

// runUntil runs events until done holds or the time is over, and reports whether
// done held.
func (s *scheduler) runUntil(end time.Duration, done func() bool) bool {
	for s.failure == nil {
		if done() {
			return true
		}
		if len(s.events) == 0 || s.events[0].at > end {
			s.now = max(s.now, end)
			return false
		}
		s.step()
	}
	return false
}

func (s *scheduler) step() {
	e := heap.Pop(&s.events).(event)
	s.now = max(s.now, e.at)
	s.steps++
	c := e.resume
	if c == nil {
		c = s.coroutine()
		c.task = e.run
	}
	s.running = c
	blocked, _ := c.next()
	s.running = nil
	if !blocked {
		s.idle = append(s.idle, c)
	}
}

func (s *scheduler) coroutine() *coroutine {
	if n := len(s.idle); n > 0 {
		c := s.idle[n-1]
		s.idle = s.idle[:n-1]
		return c
	}
	c := new(coroutine)
	c.next, c.stop = iter.Pull(func(yield func(bool) bool) {
		c.wait = yield
		for {
			s.guard(c.task)
			c.task = nil
			if !yield(false) {
				return
			}
		}
	})
	return c
}

// unwound is what a node's code panics with where it must not go on, but has no
// way to return.
type unwound struct{}

// guard runs a task; a panic in it is a failure of the run.
func (s *scheduler) guard(task func()) {
	defer func() {
		switch p := recover().(type) {
		case nil, unwound:
		default:
			s.fail("panic: %v\n%s", p, debug.Stack())
		}
	}()
	task()
}

// block lets others run for a time.
func (s *scheduler) block(d time.Duration) {
	c := s.running
	s.push(event{at: s.now + d, resume: c})
	c.wait(true)
}

// close ends the coroutines. Those that are blocked stay, which happens only
// where a run has failed.
func (s *scheduler) close() {
	for _, c := range s.idle {
		c.stop()
	}
}
