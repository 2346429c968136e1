package client

import (
	"errors"
	"slices"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// outcomeTracker merges the results of all attempts to send a batch. It tracks each operation
// separately, because a table store can apply one operation while another fails temporarily.
type outcomeTracker struct {
	ops []store.Op
	// idempotent is true if the batch is safe to deliver twice.
	idempotent bool
	results    []store.Result // nil before the first response

	nameLimitMessage string // from the server
}

// opError is the failure of an individual operation, as opposed to a failure of the whole request.
type opError struct{ err *quipu.Error }

func (e *opError) Error() string { return e.err.Error() }
func (e *opError) Unwrap() error { return e.err }

// merge records the results of one attempt. It returns nil or an *opError if the results are final,
// and an *attemptError if the batch should be retried.
//
// A write that an earlier attempt applied remains applied even if its retry fails. If maybeApplied is
// true, an earlier attempt has an unknown outcome and may still take effect, so a rejected write is
// reported as unknown.
func (o *outcomeTracker) merge(results []store.Result, maybeApplied bool) error {
	var failure *quipu.Error
	retryable, applied, unknown := false, false, false
	for i := range results {
		r, isWrite := &results[i], !o.ops[i].Kind.IsRead()
		if isWrite && r.Code != quipu.CodeOK && o.results != nil && o.results[i].Code == quipu.CodeOK {
			*r = o.results[i]
		}
		if r.Code == quipu.CodeOK {
			applied = applied || isWrite
			continue
		}
		e := &quipu.Error{Code: r.Code}
		if r.Code == quipu.CodeTooManyNames {
			e.Message = o.nameLimitMessage
		}
		retryable = retryable || r.Code.Retryable()
		if isWrite && maybeApplied && r.Outcome() == quipu.NotApplied {
			e = &quipu.Error{Code: quipu.CodeUnknown, Cause: e}
			r.Code = quipu.CodeUnknown
		}
		unknown = unknown || isWrite && r.Code == quipu.CodeUnknown
		if failure == nil || severity(e) > severity(failure) {
			failure = e
		}
	}
	o.results = results
	switch {
	case failure == nil:
		return nil
	case retryable && (o.idempotent || !applied && !unknown):
		return &attemptError{err: &opError{failure}, unknown: unknown}
	default:
		return &opError{failure}
	}
}

// severity ranks operation errors in order to choose one for the whole batch. An unknown outcome ranks
// highest. CodeAborted ranks lowest, because it only means that another operation failed.
func severity(e *quipu.Error) int {
	n := 0
	if e.Code == quipu.CodeUnknown {
		n += 2
	}
	if !errors.Is(e, quipu.ErrAborted) {
		n++
	}
	return n
}

// fail returns the final results when the last attempt failed as a whole with err. If an earlier
// attempt applied some writes, their results are preserved and the other operations get err's code.
func (o *outcomeTracker) fail(err error) ([]store.Result, error) {
	for i := range o.results {
		if o.results[i].Code == quipu.CodeOK && !o.ops[i].Kind.IsRead() {
			allFailed := slices.Repeat([]store.Result{{Code: errorCode(err)}}, len(o.ops))
			err = o.merge(allFailed, false /* maybeApplied */)
			return o.results, err
		}
	}
	return nil, err
}

// errorCode returns the code of err, or CodeUnknown if it has none.
func errorCode(err error) quipu.Code {
	failure := quipu.ErrUnknown
	errors.As(err, &failure)
	return failure.Code
}
