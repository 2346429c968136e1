package raftstore

import (
	"errors"
	"fmt"

	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// ErrCorrupt indicates that the data directory is corrupt, or that the ledger has diverged from the
// other members'. Restarting does not help.
var ErrCorrupt = errors.New("node data is corrupt")

// wrapCorruption wraps an error that indicates corruption in ErrCorrupt and adds the remedy. It
// returns other errors unchanged.
func wrapCorruption(err error, dir string) error {
	var logErr *wal.CorruptionError
	ledgerCorrupt, err := ledger.ClassifyCorruption(err)
	switch {
	case errors.Is(err, ErrCorrupt):
		return err
	case errors.Is(err, datadir.ErrCorrupt):
		return fmt.Errorf("%w: %w", ErrCorrupt, err) // err already includes the remedy
	case errors.As(err, &logErr), errors.Is(err, errLogMismatch), errors.Is(err, errDiverged), ledgerCorrupt:
		return fmt.Errorf("%w: %w; run quipu node rebuild --data %s to refetch the data from the other nodes, "+
			"or quipu restore to create a new data directory from a backup", ErrCorrupt, err, dir)
	}
	return err
}

var (
	// errLogMismatch indicates that the log does not continue from the last checkpoint.
	errLogMismatch = errors.New("log and state do not match")
	// errDiverged indicates that a majority of the voters has a different checksum.
	errDiverged = errors.New("state has diverged from the other members")
)
