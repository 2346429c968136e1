package raftstore

import (
	"errors"
	"io/fs"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/ledger/pebblekv"
	"github.com/quipudb/quipu/internal/raftstore/replica"
	"github.com/quipudb/quipu/internal/raftstore/wal"
)

const (
	// scrubRate is the scrubber's mean rate in bytes per second. It reads each file at full speed, and pauses
	// after at least scrubStepBytes.
	scrubRate      = 16 << 20
	scrubStepBytes = 1 << 20
	// firstScrubDelay is the longest time from Open to the first round.
	firstScrubDelay = 30 * time.Second
	// rescrubInterval is the pause between rounds after a read error.
	rescrubInterval = 2 * time.Second
)

// scrubber reads all stored data in the background and verifies its checksums. Otherwise corruption of
// rarely read data could accumulate on several nodes before any of them is repaired. A round checks NODE,
// Pebble's manifest, each sstable and each log segment. The next one starts Config.ScrubInterval later.
type scrubber struct {
	replica.Env
	replica *replica.Replica
	repair  *repairRequester

	task   atomic.Pointer[background.Task] // nil until start
	rounds atomic.Uint64                   // completed rounds

	// Owned by the task.
	running bool     // a round has begun
	recheck bool     // the round began after a read error
	tables  []string // paths of the sstables that the round has yet to check
	segment uint64   // number of the last log segment that the round has checked
}

func (s *scrubber) start() {
	task := s.Config.Background.Start("scrubber", min(s.Config.ScrubInterval, firstScrubDelay), s.step)
	s.task.Store(&task)
}

// wake ends the pause between rounds. Any goroutine may call it, even before start.
func (s *scrubber) wake() {
	if task := s.task.Load(); task != nil {
		(*task).Wake()
	}
}

func (s *scrubber) step() time.Duration {
	if s.repair.damaged.Load() {
		return background.Never
	}
	if !s.running {
		s.recheck = s.repair.corrupt()
		ref, ok := s.replica.TryAcquireCheckpoint() // a task must not wait for another task
		if !ok {
			return time.Second
		}
		err := s.beginRound(ref.Ledger)
		ref.Release()
		if err != nil {
			return s.endRound(err)
		}
	}
	var total int64
	for total < scrubStepBytes {
		bytes, done, err := s.checkNextFile()
		if done || err != nil {
			return s.endRound(err)
		}
		total += bytes
	}
	return time.Duration(total) * time.Second / scrubRate
}

// beginRound checks the metadata and lists the sstables. It reads the manifest from a snapshot, because
// Pebble may be appending to the original. The caller holds the checkpoint reference.
func (s *scrubber) beginRound(l *ledger.DiskLedger) error {
	if repaired, err := s.replica.Dir().Scrub(); err != nil {
		return err
	} else if repaired {
		s.Logger.Warn("rewrote a damaged copy of NODE", "dir", s.Config.Dir)
	}
	path := s.Config.FS.PathJoin(s.Config.Dir, replica.OutgoingPrefix+"scrub")
	defer s.Config.FS.RemoveAll(path)
	index, _, err := l.Snapshot(path)
	if err != nil {
		return err
	}
	names, err := replica.SnapshotTables(s.Config.FS, path, index)
	if err != nil {
		return err
	}
	for _, name := range names {
		s.tables = append(s.tables, s.Config.FS.PathJoin(s.replica.Dir().State(), name))
	}
	s.running = true
	return nil
}

// checkNextFile checks one file and returns its size, or reports that the round is done.
func (s *scrubber) checkNextFile() (bytes int64, done bool, err error) {
	disk := uncachedFS{s.Config.FS}
	if len(s.tables) > 0 {
		bytes, err = pebblekv.VerifyTable(disk, s.tables[0])
		s.tables = s.tables[1:]
		if errors.Is(err, fs.ErrNotExist) {
			err = nil // a compaction removed it, or else the next round will find it missing
		}
		return bytes, false, err
	}
	s.segment, bytes, err = s.replica.Current().Log.Scrub(disk, s.segment)
	if errors.Is(err, wal.ErrClosed) {
		return 0, true, nil // a snapshot has replaced the log
	}
	return bytes, s.segment == 0, err
}

func (s *scrubber) endRound(err error) time.Duration {
	s.running, s.tables, s.segment = false, nil, 0
	switch {
	case s.repair.report(err):
	case err != nil:
		s.Logger.Warn("scrub failed", "error", err)
	case s.recheck:
		s.repair.stopToResume()
	default:
		s.rounds.Add(1)
	}
	if s.repair.corrupt() {
		return rescrubInterval
	}
	return s.Config.ScrubInterval
}

// uncachedFS evicts each file that it opens from the page cache, which would hide corruption of the disk.
type uncachedFS struct{ wal.FS }

func (u uncachedFS) Unwrap() vfs.FS { return u.FS }

func (u uncachedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := u.FS.Open(name, opts...)
	if err == nil {
		wal.DropCache(f)
	}
	return f, err
}
