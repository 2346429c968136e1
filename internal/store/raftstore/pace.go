package raftstore

import "sync/atomic"

// pace tells a task that looks after something again and again whether it may rest
// until something happens.
type pace struct{ state atomic.Int32 }

const (
	quiet   = iota // nothing has happened since the task asked last
	busy           // something has
	resting        // nothing has for long: what happens next wakes the task
)

// stir notes that something has happened, and reports whether to wake the task for
// it. It is cheap.
func (p *pace) stir() (wake bool) {
	return p.state.Load() != busy && p.state.Swap(busy) == resting
}

// rest reports whether nothing has happened since it was asked last.
func (p *pace) rest() bool {
	if p.state.CompareAndSwap(busy, quiet) {
		return false
	}
	return p.state.CompareAndSwap(quiet, resting) || p.state.Load() == resting
}
