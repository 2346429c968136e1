package raftstore

import (
	"errors"
	"fmt"

	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// ErrDamaged: log or state are not what the node wrote, or not what the others have. A restart
// finds them no better.
var ErrDamaged = errors.New("the node's data is damaged")

// judge gives an error that tells of damage its remedy.
func judge(err error, dir string) error {
	var log *wal.DamageError
	state, err := ledger.Damage(err)
	switch {
	case errors.Is(err, ErrDamaged):
		return err
	case errors.Is(err, datadir.ErrDamaged):
		return fmt.Errorf("%w: %w", ErrDamaged, err) // which says what to do
	case errors.As(err, &log), errors.Is(err, errStrangers), errors.Is(err, errDiffers), state:
		return fmt.Errorf("%w: %w; quipu node rebuild --data %s has it get all from the cluster's other nodes; where there are none, "+
			"quipu restore makes a new folder from a backup", ErrDamaged, err, dir)
	}
	return err
}

var (
	// errStrangers: entries between them are missing.
	errStrangers = errors.New("log and state do not belong together")
	// errDiffers: a majority of the members agrees on another state.
	errDiffers = errors.New("the state differs from that of other members")
)
