package pool

import (
	"hash/maphash"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// Submission is a list of operations that one caller commits together, such as an HTTP request or a
// burst of pipelined RESP commands. A Pool never splits it across batches, but a [Router] may. Its
// operations run consecutively, except that coalescing can reorder plain adds.
//
// The caller fills in Ops, Done and any optional fields, and calls Pool.Submit. It must not modify the
// submission or any memory it refers to until Done is called. It may then reuse the submission.
type Submission struct {
	// Ops holds the operations in order. A read sees the writes that precede it.
	Ops []store.Op
	// Groups holds non-overlapping ranges of Ops, sorted by First.
	Groups []store.Group
	// Requests is the number of client requests to report to the Meter. Zero counts as one. A negative
	// value marks an internal submission, which is not counted.
	Requests int
	// Deadline is when the submission expires. If it is zero, Config.Deadline applies.
	Deadline time.Time
	// Resubmitted keeps the deadline and the place in the queue that the submission had when it was last submitted. It is
	// for operations that the store has deferred, so that a tenant's callers take turns.
	Resubmitted bool
	// Results has one element per operation when Done is called. If the whole submission failed, every
	// element has the same code. The slice is reused if it has enough capacity.
	Results []store.Result
	// Done is called exactly once, perhaps before Submit returns, on any
	// goroutine. It must not block and may call Submit.
	Done func(*Submission)

	// The pool owns the following fields from Submit until Done.

	hashes    []uint64
	hints     []uint32      // from Store.Resident
	bytes     int           // upper bound on the encoded size
	expiresAt time.Duration // on the pool's clock
	arrival   uint64        // the value of Pool.arrivals when the submission was accepted
	loaded    bool          // Store.Load has succeeded
	failure   quipu.Code    // set if the submission failed as a whole
	shard     int           // used by Router.SubmitAll

	flow       flowID
	prev, next *Submission // neighbors in the flow, while the submission is queued
}

// smallBytes is the largest size of a small submission, about 500 adds. The pool keeps a loader and a batch
// available for small submissions while large ones wait.
const smallBytes = 32 << 10

func (s *Submission) isLarge() bool { return s.bytes > smallBytes }

// fillResults sets every result to the given code.
func (s *Submission) fillResults(code quipu.Code) {
	s.failure = code
	s.resizeResults()
	for i := range s.Results {
		s.Results[i] = store.Result{Code: code}
	}
}

// resizeResults prepares Results for one result per operation.
func (s *Submission) resizeResults() {
	if cap(s.Results) < len(s.Ops) {
		s.Results = make([]store.Result, len(s.Ops))
	}
	s.Results = s.Results[:len(s.Ops)]
}

// prepare computes the submission's hashes, size and flow. It runs before Pool.mu is acquired.
func (s *Submission) prepare() {
	if cap(s.hashes) < len(s.Ops) {
		s.hashes = make([]uint64, len(s.Ops), max(len(s.Ops), 16))
	}
	if cap(s.hints) < len(s.Ops) {
		s.hints = make([]uint32, len(s.Ops), max(len(s.Ops), 16))
	}
	s.hashes, s.hints = s.hashes[:len(s.Ops)], s.hints[:len(s.Ops)]
	clear(s.hints)
	s.loaded, s.failure = false, quipu.CodeOK
	bytes := 0
	for i := range s.Ops {
		op := &s.Ops[i]
		s.hashes[i] = store.Hash(op.Tenant, op.Name)
		bytes += store.MaxEncodedOpSize(op)
	}
	for i := range s.Groups {
		bytes += store.MaxEncodedGroupSize(&s.Groups[i])
	}
	s.bytes = bytes
	s.flow = flowOf(s.Ops)
}

// flowSeed is random, so that clients cannot craft a tenant name that shares another tenant's flow.
var flowSeed = maphash.MakeSeed()

func flowOf(ops []store.Op) flowID {
	if len(ops) == 0 {
		return sharedFlow
	}
	tenant := ops[0].Tenant
	for i := 1; i < len(ops); i++ {
		if ops[i].Tenant != tenant {
			return sharedFlow
		}
	}
	return flowID(maphash.String(flowSeed, tenant))
}
