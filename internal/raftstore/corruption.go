package raftstore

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
	// errDiverged indicates that a majority of the voters has a different checksum, or that a peer has different entries.
	errDiverged = errors.New("state has diverged from the other members")
)

// ErrRejected indicates that a join, removal or other membership operation is not allowed.
var ErrRejected = errors.New("rejected")

// markDiverged records a divergence in the data directory, and returns the error with which the store must
// fail. Without the mark, a restarted node would serve its own counts until it noticed the divergence again.
func (r *replica) markDiverged(evidence string) error {
	return errors.Join(fmt.Errorf("%w: %s", errDiverged, evidence), r.dir.MarkDiverged())
}

// wrapCorruption wraps an error that indicates corruption in ErrCorrupt. It returns other errors
// unchanged.
func wrapCorruption(err error) error {
	var logErr *wal.CorruptionError
	ledgerCorrupt, err := pebblekv.ClassifyCorruption(err)
	switch {
	case errors.Is(err, ErrCorrupt):
		return err
	case errors.As(err, &logErr), ledgerCorrupt,
		errors.Is(err, datadir.ErrCorrupt), errors.Is(err, errLogMismatch), errors.Is(err, errDiverged):
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	return err
}

// isReadError reports whether err, a result of wrapCorruption, says only that the disk could not read some data.
func isReadError(err error) bool {
	return errors.Is(err, ErrCorrupt) && errors.Is(err, syscall.EIO) && !errors.Is(err, errDiverged)
}

// resumableError is a read error after which the node may resume. It matches ErrRepairable.
type resumableError struct {
	Err   error
	Since time.Time // of the first read error
}

func (e resumableError) Error() string { return e.Err.Error() }

// Is reports whether target is ErrRepairable.
func (e resumableError) Is(target error) bool { return target == ErrRepairable }

func (e resumableError) Unwrap() error { return e.Err }

// wrapStartupError is like wrapCorruption, for an error that occurs before the data directory is open.
func wrapStartupError(cfg *Config, err error) error {
	if err = wrapCorruption(err); isReadError(err) {
		return resumableError{err, cfg.Now()}
	}
	return err
}

// isNoSpace reports whether a data directory update failed for lack of space and changed nothing.
func isNoSpace(err error) bool {
	return !errors.Is(err, datadir.ErrUnknown) && (errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT))
}
