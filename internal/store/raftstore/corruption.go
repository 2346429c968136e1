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
var ErrDamaged = errors.New("node data is corrupt")

// wrapCorruption wraps an error that indicates corruption in ErrCorrupt and adds the remedy. It
// returns other errors unchanged.
func wrapCorruption(err error, dir string) error {
	var logErr *wal.DamageError
	ledgerCorrupt, err := ledger.Damage(err)
	switch {
	case errors.Is(err, ErrDamaged):
		return err
	case errors.Is(err, datadir.ErrDamaged):
		return fmt.Errorf("%w: %w", ErrDamaged, err) // err already includes the remedy
	case errors.As(err, &logErr), errors.Is(err, errLogMismatch), errors.Is(err, errDiverged), ledgerCorrupt:
		return fmt.Errorf("%w: %w; run quipu node rebuild --data %s to refetch the data from the other nodes, "+
			"or quipu restore to create a new data directory from a backup", ErrDamaged, err, dir)
	}
	return err
}

var (
	// errLogMismatch indicates that the log does not continue from the last checkpoint.
	errLogMismatch = errors.New("log and state do not match")
	// errDiverged indicates that a majority of the voters has a different checksum.
	errDiverged = errors.New("state has diverged from the other members")
)
