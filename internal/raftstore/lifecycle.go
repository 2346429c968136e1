package raftstore

import (
	"errors"
	"fmt"
	"sync/atomic"
)

// lifecycle records whether the store has failed or is closing. It is safe for concurrent use.
type lifecycle struct {
	cfg       *Config
	explain   func(error) error
	onFailure func()

	failure atomic.Pointer[error] // set once; the store serves nothing afterwards
	closing atomic.Bool
	blocked chan error
}

// newLifecycle returns the lifecycle of a running store. At its failure, explain adds the remedy to
// the error, and onFailure must stop all writing.
func newLifecycle(cfg *Config, explain func(error) error, onFailure func()) *lifecycle {
	return &lifecycle{cfg: cfg, explain: explain, onFailure: onFailure, blocked: make(chan error, 1)}
}

// beginClose marks the store as closing. It returns false if that has already happened.
func (l *lifecycle) beginClose() bool { return !l.closing.Swap(true) }

// kill marks the store as failed and closing, but notifies nobody. It simulates a crash.
func (l *lifecycle) kill() {
	l.closing.Store(true)
	l.failure.CompareAndSwap(nil, new(errors.New("the node was killed")))
}

// stopped reports whether the store has failed or is closing.
func (l *lifecycle) stopped() bool { return l.closing.Load() || l.failure.Load() != nil }

// err returns the error that made the store fail, or nil.
func (l *lifecycle) err() error {
	if err := l.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// fail stops the store and calls Config.Fatal. Batches that may be in the log complete with an unknown
// outcome, and the others as not applied. Only the first call has an effect.
func (l *lifecycle) fail(err error) {
	err = l.explain(err)
	if !l.failure.CompareAndSwap(nil, &err) {
		return
	}
	l.cfg.Logger.Error("store failed", "error", err)
	l.onFailure()
	l.cfg.Fatal(err)
}

// abandon is like fail, for an error that leaves a goroutine blocked forever. If that goroutine is opening
// the store, Open returns without it.
func (l *lifecycle) abandon(err error) {
	l.fail(err)
	select {
	case l.blocked <- err:
	default:
	}
}

// abandoned receives the first error that is passed to Abandon.
func (l *lifecycle) abandoned() <-chan error { return l.blocked }

// failAndBlock handles a fatal error from Pebble. It never returns, because Pebble must not continue.
func (l *lifecycle) failAndBlock(err error) {
	l.abandon(fmt.Errorf("state database: %w", err))
	select {}
}
