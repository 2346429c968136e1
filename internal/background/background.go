// Package background schedules background tasks. A task is a step function that does a piece of work
// and returns the delay until its next run.
//
// In production, each task has its own goroutine (see [Goroutines]). The deterministic simulator
// instead runs all steps one at a time in virtual time. Code that uses a Runner must therefore not
// start goroutines, sleep, or wait for another task within a step.
package background

import (
	"math"
	"sync"
	"time"
)

// Never is the delay that suspends a task until Wake is called.
const Never = time.Duration(math.MaxInt64)

// Step does a piece of work and returns the delay until the next step. The steps of one task never run
// concurrently.
type Step func() time.Duration

// Runner runs tasks. It is safe for concurrent use.
type Runner interface {
	// Start adds a task whose first step runs after delay, which may be Never. The name is used only
	// for debugging.
	Start(name string, delay time.Duration, step Step) Task
	// Close stops all tasks and waits for running steps to return. After Close, Wake has no effect. A
	// step must not call Close.
	Close()
}

// Task is a handle to a started task.
type Task interface {
	// Wake schedules a step immediately, regardless of the current delay. It does not block. If a step
	// is running, another step runs after it.
	Wake()
}

// Goroutines returns a Runner that gives each task a goroutine.
func Goroutines() Runner { return &goroutineRunner{stop: make(chan struct{})} }

type goroutineRunner struct {
	wg   sync.WaitGroup
	once sync.Once
	stop chan struct{}
}

type goroutineTask struct{ wake chan struct{} }

func (g *goroutineRunner) Start(_ string, delay time.Duration, step Step) Task {
	t := goroutineTask{wake: make(chan struct{}, 1)}
	g.wg.Go(func() { t.run(g.stop, delay, step) })
	return t
}

func (t goroutineTask) run(stop <-chan struct{}, delay time.Duration, step Step) {
	timer := time.NewTimer(delay)
	defer timer.Stop()
	for {
		var due <-chan time.Time // nil blocks forever
		if delay != Never {
			due = timer.C
		}
		select {
		case <-due:
		case <-t.wake:
		case <-stop:
			return
		}
		// Stopping takes priority if several channels were ready.
		select {
		case <-stop:
			return
		default:
		}
		delay = step()
		if delay != Never {
			timer.Reset(delay)
		}
	}
}

func (t goroutineTask) Wake() {
	select {
	case t.wake <- struct{}{}:
	default: // a wakeup is already pending
	}
}

func (g *goroutineRunner) Close() {
	g.once.Do(func() { close(g.stop) })
	g.wg.Wait()
}
