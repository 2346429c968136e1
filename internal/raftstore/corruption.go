package raftstore

import (
	"errors"
	"fmt"

	"github.com/quipudb/quipu/internal/ledger/pebblekv"
	"github.com/quipudb/quipu/internal/raftstore/datadir"
	"github.com/quipudb/quipu/internal/raftstore/wal"
)

var (
	// ErrCorrupt indicates that the data directory is corrupt, or that the ledger has diverged from the
	// other members'. Restarting does not help.
	ErrCorrupt = errors.New("node data is corrupt")
	// ErrRepairable accompanies ErrCorrupt if the caller should close the store and call Repair.
	ErrRepairable = errors.New("the other nodes may be able to repair it")

	// errLogMismatch indicates that the log does not continue from the last checkpoint.
	errLogMismatch = errors.New("log and state do not match")
	// errDiverged indicates that a majority of the voters has a different checksum, or that a peer has different entries.
	errDiverged = errors.New("state has diverged from the other members")
)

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

// explainCorruption is like wrapCorruption for an error that stops the store. It adds ErrRepairable, or the
// remedy if the node needs an operator.
func (r *replica) explainCorruption(err error) error {
	if err = wrapCorruption(err); !errors.Is(err, ErrCorrupt) || r.dir == nil {
		return err // without a directory, err is about NODE and includes the remedy
	}
	node := r.dir.Node()
	switch {
	case errors.Is(err, errDiverged):
		return fmt.Errorf("%w; this copy may hold writes that the others lack, so compare the copies before you replace it; "+
			"quipu node rebuild --data %s keeps it in %s", err, r.cfg.Dir, datadir.BeforeRebuildDir)
	case r.cfg.Transport == nil && len(node.Peers) > 0:
		return fmt.Errorf("%w; start the node with --peer, so that the other nodes can repair it", err)
	case len(node.Peers) == 0 && (node.RaftID == bootstrapID || len(r.cfg.JoinAddrs) == 0):
		return fmt.Errorf("%w; no other node has a copy, so keep this directory and create a new one with quipu restore", err)
	}
	return fmt.Errorf("%w; %w", err, ErrRepairable)
}
