package replica

import (
	"errors"
	"fmt"
	"sync/atomic"
)

// Lifecycle records whether the store has failed or is closing. It is safe for concurrent use.
type Lifecycle struct {
	cfg       *Config
	explain   func(error) error
	onFailure func()

	failure atomic.Pointer[error] // set once; the store serves nothing afterwards
	closing atomic.Bool
	blocked chan error
}

// NewLifecycle returns the lifecycle of a running store. At its failure, explain adds the remedy to
// the error, and onFailure must stop all writing.
func NewLifecycle(cfg *Config, explain func(error) error, onFailure func()) *Lifecycle {
	return &Lifecycle{cfg: cfg, explain: explain, onFailure: onFailure, blocked: make(chan error, 1)}
}

// BeginClose marks the store as closing. It returns false if that has already happened.
func (l *Lifecycle) BeginClose() bool { return !l.closing.Swap(true) }

// Kill marks the store as failed and closing, but notifies nobody. It simulates a crash.
func (l *Lifecycle) Kill() {
	l.closing.Store(true)
	l.failure.CompareAndSwap(nil, new(errors.New("the node was killed")))
}

// Stopped reports whether the store has failed or is closing.
func (l *Lifecycle) Stopped() bool { return l.closing.Load() || l.failure.Load() != nil }

// Err returns the error that made the store fail, or nil.
func (l *Lifecycle) Err() error {
	if err := l.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// Fail stops the store and calls Config.Fatal. Batches that may be in the log complete with an unknown
// outcome, and the others as not applied. Only the first call has an effect.
func (l *Lifecycle) Fail(err error) {
	err = l.explain(err)
	if !l.failure.CompareAndSwap(nil, &err) {
		return
	}
	l.cfg.Logger.Error("store failed", "error", err)
	l.onFailure()
	l.cfg.Fatal(err)
}

// Abandon is like Fail, for an error that leaves a goroutine blocked forever. If that goroutine is opening
// the store, Open returns without it.
func (l *Lifecycle) Abandon(err error) {
	l.Fail(err)
	select {
	case l.blocked <- err:
	default:
	}
}

// Abandoned receives the first error that is passed to Abandon.
func (l *Lifecycle) Abandoned() <-chan error { return l.blocked }

// failAndBlock handles a fatal error from Pebble. It never returns, because Pebble must not continue.
func (l *Lifecycle) failAndBlock(err error) {
	l.Abandon(fmt.Errorf("state database: %w", err))
	select {}
}
