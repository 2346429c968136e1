package raftstore

import (
	"errors"
	"fmt"
	"io"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// Report describes a data directory checked by Verify.
type Report struct {
	Node  datadir.Node  `json:"node"`
	Log   wal.Report    `json:"log"`
	State ledger.Report `json:"state"`
}

// Verify checks a data directory that is not in use: the checksums of the log and the ledger, the
// ledger's invariants, and that the log continues from the checkpoint. The error joins all corruption
// found. Verify locks the directory but does not modify it.
func Verify(dir string) (Report, error) {
	fs := wal.DiskFS()
	var r Report
	d, err := datadir.Open(dir, datadir.Options{ReadOnly: true})
	if err != nil {
		return r, err
	}
	defer d.Close()
	r.Node = d.Node()
	var logErr, stateErr error
	if r.Log, logErr = wal.Verify(d.WAL(), fs); logErr != nil {
		logErr = fmt.Errorf("log: %w", logErr)
	}
	if r.State, stateErr = ledger.Verify(d.State(), noLockFS{fs}); stateErr != nil {
		stateErr = fmt.Errorf("state: %w", stateErr)
	}
	if logErr != nil || stateErr != nil {
		return r, errors.Join(logErr, stateErr)
	}
	// A newly installed snapshot may be ahead of the log.
	if index := r.State.Index; r.Node.LogRestart == nil && (index > r.Log.LastIndex || index+1 < r.Log.FirstIndex) {
		return r, fmt.Errorf("%w: the state ends at entry %d, but the log holds entries %d to %d",
			errLogMismatch, index, r.Log.FirstIndex, r.Log.LastIndex)
	}
	return r, nil
}

// noLockFS turns Pebble's file locking into a no-op. The data directory is already locked, and a
// read-only disk would not allow another lock file.
type noLockFS struct{ vfs.FS }

func (noLockFS) Lock(string) (io.Closer, error) { return io.NopCloser(nil), nil }
