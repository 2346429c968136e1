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

// Report is what Verify found.
type Report struct {
	Node  datadir.Node  `json:"node"`
	Log   wal.Report    `json:"log"`
	State ledger.Report `json:"state"`
}

// Verify checks a data folder that no process uses: checksums of log and
// state, the state's invariants, and that the two belong together. It returns
// all damage it found, joined; it takes the folder's lock and changes nothing.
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
	if r.State, stateErr = ledger.Verify(d.State(), lockedFS{fs}); stateErr != nil {
		stateErr = fmt.Errorf("state: %w", stateErr)
	}
	if logErr != nil || stateErr != nil {
		return r, errors.Join(logErr, stateErr)
	}
	// A state that was just taken from another member is ahead of the log.
	if index := r.State.Index; r.Node.LogRestart == nil && (index > r.Log.LastIndex || index+1 < r.Log.FirstIndex) {
		return r, fmt.Errorf("the state ends at entry %d, the log holds %d to %d: they do not belong together", index, r.Log.FirstIndex, r.Log.LastIndex)
	}
	return r, nil
}

// lockedFS is a file system whose folders need no lock of their own: the data
// folder's is held, and on a read-only disk there could be no other.
type lockedFS struct{ vfs.FS }

func (lockedFS) Lock(string) (io.Closer, error) { return io.NopCloser(nil), nil }
