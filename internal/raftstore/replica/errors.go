package replica

import (
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/quipudb/quipu/internal/ledger/pebblekv"
	"github.com/quipudb/quipu/internal/raftstore/datadir"
	"github.com/quipudb/quipu/internal/raftstore/wal"
)

var (
	// ErrCorrupt indicates that the data directory is corrupt or unreadable, or that the ledger has diverged from
	// the other members'.
	ErrCorrupt = errors.New("node data is corrupt")
	// ErrRepairable accompanies ErrCorrupt if the caller should close the store and call Repair.
	ErrRepairable = errors.New("the other nodes may be able to repair it")

	// errLogMismatch indicates that the log does not continue from the last checkpoint.
	errLogMismatch = errors.New("log and state do not match")
	// ErrDiverged indicates that a majority of the voters has a different checksum, or that a peer has different entries.
	ErrDiverged = errors.New("state has diverged from the other members")
)

// ErrRejected indicates that a join, removal or other membership operation is not allowed.
var ErrRejected = errors.New("rejected")

// MarkDiverged records a divergence in the data directory, and returns the error with which the store must
// fail. Without the mark, a restarted node would serve its own counts until it noticed the divergence again.
func (r *Replica) MarkDiverged(evidence string) error {
	return errors.Join(fmt.Errorf("%w: %s", ErrDiverged, evidence), r.dir.MarkDiverged())
}

// WrapCorruption wraps an error that indicates corruption in ErrCorrupt. It returns other errors
// unchanged.
func WrapCorruption(err error) error {
	var logErr *wal.CorruptionError
	ledgerCorrupt, err := pebblekv.ClassifyCorruption(err)
	switch {
	case errors.Is(err, ErrCorrupt):
		return err
	case errors.As(err, &logErr), ledgerCorrupt,
		errors.Is(err, datadir.ErrCorrupt), errors.Is(err, errLogMismatch), errors.Is(err, ErrDiverged):
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return err
}

// IsReadError reports whether err, a result of WrapCorruption, says only that the disk could not read some data.
func IsReadError(err error) bool {
	return errors.Is(err, ErrCorrupt) && errors.Is(err, syscall.EIO) && !errors.Is(err, ErrDiverged)
}

// ResumableError is a read error after which the node may resume. It matches ErrRepairable.
type ResumableError struct {
	Err   error
	Since time.Time // of the first read error
}

func (e ResumableError) Error() string { return e.Err.Error() }

// Is reports whether target is ErrRepairable.
func (e ResumableError) Is(target error) bool { return target == ErrRepairable }

func (e ResumableError) Unwrap() error { return e.Err }

// WrapStartupError is like WrapCorruption, for an error that occurs before the data directory is open.
func WrapStartupError(cfg *Config, err error) error {
	if err = WrapCorruption(err); IsReadError(err) {
		return ResumableError{err, cfg.Now()}
	}
	return err
}

// IsNoSpace reports whether a data directory update failed for lack of space and changed nothing.
func IsNoSpace(err error) bool {
	return !errors.Is(err, datadir.ErrUnknown) && (errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT))
}
