// Package poll waits for conditions in tests that have no event to wait on, such as the state of
// another process.
package poll

import (
	"errors"
	"testing"
	"time"
)

// Timeout is how long Until and UntilNoError wait. It is generous because it only matters when a
// test is about to fail.
const Timeout = time.Minute

// The polling interval is a tenth of the time waited so far, within these bounds. Short waits end
// promptly, and long waits use little CPU.
const (
	minInterval = time.Millisecond
	maxInterval = 50 * time.Millisecond
)

var errFalse = errors.New("condition is false")

// Until calls condition until it returns true, and fails the test after Timeout. The description
// completes the phrase "waiting for". Until must be called from the test's goroutine.
func Until(t testing.TB, description string, condition func() bool) {
	t.Helper()
	UntilNoError(t, description, func() error {
		if !condition() {
			return errFalse
		}
		return nil
	})
}

// UntilNoError is like Until, but waits for check to return nil and reports its last error.
func UntilNoError(t testing.TB, description string, check func() error) {
	t.Helper()
	if err := Within(Timeout, check); err != nil {
		t.Fatalf("timed out after %v waiting for %s: %v", Timeout, description, err)
	}
}

// Within calls check until it returns nil or the timeout expires, and returns its last result.
func Within(timeout time.Duration, check func() error) error {
	start := time.Now()
	for {
		// Read the clock first, so that the last check starts after the timeout has expired.
		elapsed := time.Since(start)
		if err := check(); err == nil || elapsed >= timeout {
			return err
		}
		time.Sleep(min(max(elapsed/10, minInterval), maxInterval))
	}
}
