package raftstore

import (
	"fmt"
	"sync/atomic"
)

// lifecycle records whether the store has failed or is closing. It is safe for concurrent use.
type lifecycle struct {
	cfg       *Config
	onFailure func() // halts the pipeline

	failure atomic.Pointer[error] // set once; the store serves nothing afterwards
	closing atomic.Bool
	blocked chan error // receives the error passed to failAndBlock, so that Open can return
}

// stopped reports whether the store has failed or is closing.
func (l *lifecycle) stopped() bool { return l.closing.Load() || l.failure.Load() != nil }

// err returns why the store has failed, nil if it has not.
func (l *lifecycle) err() error {
	if err := l.failure.Load(); err != nil {
		return *err
	}
	return nil
}

// fail ends the store: who waits for an entry that may be in the log is told
// unknown, who waits for a number is refused, and the process is to end.
func (l *lifecycle) fail(err error) {
	err = judge(err, l.cfg.Dir)
	if !l.failure.CompareAndSwap(nil, &err) {
		return
	}
	l.cfg.Logger.Error("the store can't go on", "error", err)
	l.onFailure()
	l.cfg.Fatal(err)
}

// failAndBlock is the ledger's way to say that Pebble can't go on. It must not
// return to Pebble.
func (l *lifecycle) failAndBlock(err error) {
	err = fmt.Errorf("the state's store: %w", err)
	l.fail(err)
	select {
	case l.blocked <- err:
	default:
	}
	select {}
}
