package client

import (
	"context"
	"errors"
	"fmt"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/clients/go/transport"
)

// ErrNoServer is wrapped by the error of a call that could not connect to a server. That includes a
// failed TLS handshake.
var ErrNoServer = transport.ErrNoServer

// BatchError reports that a call with several operations or events failed, although some of its writes were or may have
// been applied. Repeat the call only with the same IDs, which are in its results.
//
// It matches [quipu.ErrUnknown] if any outcome is unknown. It matches no rejection, because none
// describes the whole call.
type BatchError struct {
	// Errs has one element for each operation or event. It is nil for those that succeeded.
	Errs []error
}

func (e *BatchError) Error() string {
	failed := 0
	for _, err := range e.Errs {
		if err != nil {
			failed++
		}
	}
	cause := primaryError(e.Errs)
	var unknown *quipu.UnknownError
	if errors.As(cause, &unknown) {
		cause = fmt.Errorf("the outcome is unknown: retry each write with its own ID: %w", unknown.Cause)
	}
	return fmt.Sprintf("%d of %d failed: %v", failed, len(e.Errs), cause)
}

// Unwrap returns [quipu.ErrUnknown] or nil. It returns no [*quipu.UnknownError], whose ID would be
// that of only one write.
func (e *BatchError) Unwrap() error {
	if errors.Is(primaryError(e.Errs), quipu.ErrUnknown) {
		return quipu.ErrUnknown
	}
	return nil
}

// Is reports whether target is the error of a context that ended the call.
func (e *BatchError) Is(target error) bool {
	return (target == context.Canceled || target == context.DeadlineExceeded) && errors.Is(errors.Join(e.Errs...), target)
}

// callError returns the error of a whole call. applied is true if any of its writes succeeded.
func callError(errs []error, applied bool) error {
	err := primaryError(errs)
	if err != nil && len(errs) > 1 && (applied || errors.Is(err, quipu.ErrUnknown)) {
		return &BatchError{errs}
	}
	return err
}

// primaryError returns the first unknown outcome, or else the first error. It avoids ErrAborted, which only means that
// another operation failed.
func primaryError(errs []error) (primary error) {
	for _, err := range errs {
		switch {
		case errors.Is(err, quipu.ErrUnknown):
			return err
		case err != nil && (primary == nil || errors.Is(primary, quipu.ErrAborted)):
			primary = err
		}
	}
	return primary
}
