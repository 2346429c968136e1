package raftstore

import (
	"sync"

	"github.com/quipudb/quipu/internal/ledger"
)

// Ref is a reference to the current State. Until it is released, no snapshot replaces that state.
type Ref struct {
	State
	held sync.Locker
}

// Release ends the reference. Call it exactly once.
func (r Ref) Release() { r.held.Unlock() }

// Acquire returns a reference to the state. Any number of goroutines can hold one. A goroutine that
// acquires a second one can deadlock with Install.
func (r *replica) Acquire() Ref {
	r.mu.RLock()
	return Ref{r.state, r.mu.RLocker()}
}

// TryAcquire is like Acquire, but returns false instead of waiting for Install, Quiesce or Close.
func (r *replica) TryAcquire() (Ref, bool) {
	if !r.mu.TryRLock() {
		return Ref{}, false
	}
	return Ref{r.state, r.mu.RLocker()}, true
}

// AcquireCheckpoint returns a reference for writing or copying a checkpoint. Only one goroutine can
// hold it. It may do so for long, because an Install that waits for it does not block Acquire.
// The caller must hold no other reference.
func (r *replica) AcquireCheckpoint() Ref {
	r.checkpointMu.Lock()
	return Ref{r.state, &r.checkpointMu}
}

// TryAcquireCheckpoint is like AcquireCheckpoint, but returns false instead of waiting.
func (r *replica) TryAcquireCheckpoint() (Ref, bool) {
	if !r.checkpointMu.TryLock() {
		return Ref{}, false
	}
	return Ref{r.state, &r.checkpointMu}, true
}

// Quiesce calls f while no reference from Acquire or TryAcquire is held.
func (r *replica) Quiesce(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

// The following methods acquire a reference themselves, so the caller must hold none.

// Current returns the state without keeping a reference, for slow work that must not delay Install.
// The state may be closed at any time.
func (r *replica) Current() State {
	ref := r.Acquire()
	defer ref.Release()
	return ref.State
}

// members returns the members that the ledger lists.
func (r *replica) members() []ledger.Member {
	ref := r.Acquire()
	defer ref.Release()
	return ref.Ledger.Members()
}

// ledgerVersion returns the version of the rules for applying entries.
func (r *replica) ledgerVersion() uint64 {
	ref := r.Acquire()
	defer ref.Release()
	return ref.Ledger.Version()
}

// nextMemberID returns the raft ID that the next new member gets.
func (r *replica) nextMemberID() uint64 {
	ref := r.Acquire()
	defer ref.Release()
	return ref.Ledger.NextMemberID()
}

// appliedIndex returns the index of the last entry that the ledger has applied.
func (r *replica) appliedIndex() uint64 {
	ref := r.Acquire()
	defer ref.Release()
	index, _ := ref.Ledger.Applied()
	return index
}

// checkpointIndex returns the index of the last entry that a checkpoint covers.
func (r *replica) checkpointIndex() uint64 {
	ref := r.Acquire()
	defer ref.Release()
	index, _ := ref.Ledger.CheckpointIndex()
	return index
}

// firstIndex returns the index at which the log starts.
func (r *replica) firstIndex() uint64 {
	ref := r.Acquire()
	defer ref.Release()
	return ref.Log.FirstIndex()
}
