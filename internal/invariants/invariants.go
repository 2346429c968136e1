// Package invariants supports two kinds of checks. A package keeps both in its file invariants.go. A failed check
// reports the number of the invariant, and the values that break it. ARCHITECTURE.md has the numbers, except that
// packages ledger and pool list their own.
//
// Most checks panic, and run only with the build tag invariants, which many tests set:
//
//	if invariants.Enabled {
//		p.checkQueues()
//	}
//
// Enabled is a constant, so every build compiles these checks, and a build without the tag then discards them.
//
// A few cheap checks precede the destruction of data, and run in every build. They return ErrViolated, and their caller
// stops the node or the shard. No input may be able to make one fail. None may run while a log entry is applied,
// because it would then stop every replica.
//
// A check must do no I/O and change no state, so that a simulation's seed gives the same run with and without the tag.
package invariants

import (
	"errors"
	"fmt"
)

// ErrViolated matches the errors of Violation.
var ErrViolated = errors.New("this is a bug in Quipu, and the data was kept; please report it")

// Violation returns the error of a check that runs in every build.
func Violation(format string, args ...any) error {
	return fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), ErrViolated)
}
