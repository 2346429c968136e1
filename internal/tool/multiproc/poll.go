//go:build linux

package multiproc

// A server that recycles its workers leaves thousands of files behind. They cannot be merged while it runs, because a
// scrape would see their values twice or not at all. So a file without a writer becomes idle: its positions move out of
// the progress, and it is no longer read in each round.
//
// A new process with the same ID continues an idle file, and no cheap signal shows that. An idle file is therefore read
// again if a process has its ID. A few more are read in turn, for processes that were brief or in another container.

import (
	"errors"
	"fmt"
	"hash/maphash"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

const (
	// idleFilesPerRound is how many idle files each round reads in turn.
	idleFilesPerRound = 100
	// maxEndedPositions limits how much the files of ended processes add to the progress before they are settled.
	maxEndedPositions = 10_000
	// A series that no process has is forgotten after keepUnused, so that recycled workers seldom start new streams.
	keepUnused = time.Hour
	// While no process runs, no series is refreshed. If its stream resumed after more than five minutes, Quipu would take
	// new counts for old ones, and count them in no minute.
	keepUnrefreshed = 3 * time.Minute
)

var hashSeed = maphash.MakeSeed()

// poller is the part of a workspace that polls its files.
type poller struct {
	first, second reader
	samples       map[stream.Kind]map[string]*sample // a cache of parseSample
	turn          int                                // the number of the last idle file that was read in turn
	hasGrown      bool                               // a poll has found new counts
	isRunning     bool                               // the last poll has found a file with a writer

	// These are the files whose writers have ended, and that settle has yet to handle.
	ended, finished []*file // a finished file can never change again
}

// poll adds the growth of the files to the sums. With all, it also reads every idle file.
func (w *workspace) poll(all bool) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.repair(); err != nil {
		return err
	}
	w.reporter.Report(stream.FileFailure, w.scan())
	now, boot := wallTime(), stream.BootID()
	w.forget(now)

	w.isRunning, w.ended, w.finished = false, nil, nil
	isComplete, positions := true, 0
	for _, f := range w.dueFiles(all) {
		if err := w.pollFile(f, now, w.progress.Boot != boot); err != nil {
			w.reporter.Report(stream.FileFailure, err)
			isComplete = false
		}
		if f.fd == nil {
			positions += len(f.positions)
		}
		if positions > maxEndedPositions {
			if err := w.settle(); err != nil {
				w.isRunning = true // for all we know
				return err
			}
			positions = 0
		}
	}
	if w.progress.Polled = now; isComplete {
		w.progress.Boot = boot
	}
	return w.settle()
}

// forget drops the series that are no longer used.
func (w *workspace) forget(now time.Time) {
	keep := keepUnrefreshed
	if w.isRunning {
		keep = keepUnused
	}
	if w.account().forget(now.Add(-keep)) {
		w.samples = nil
		for _, f := range w.files {
			f.slots = nil
		}
	}
}

// dueFiles returns the files to read in this round. Those with writers come first, so that a fault of the disk while
// others are settled does not hold them up.
func (w *workspace) dueFiles(all bool) []*file {
	var running, others, inTurn []*file
	var pids map[int]bool
	for _, f := range w.files {
		if f.isIdle && pids == nil {
			pids = runningPIDs()
		}
		switch {
		case f.fd != nil:
			running = append(running, f)
		case all || !f.isIdle || !f.isListed || f.source != onDisk || pids[f.pid]:
			others = append(others, f)
		case f.number > w.turn && len(inTurn) < idleFilesPerRound:
			inTurn = append(inTurn, f)
		}
	}
	w.turn = 0
	if len(inTurn) == idleFilesPerRound {
		w.turn = inTurn[len(inTurn)-1].number
	}
	return slices.Concat(running, others, inTurn)
}

// pollFile adds the growth of one file to the sums.
func (w *workspace) pollFile(f *file, now time.Time, rebooted bool) (err error) {
	if f.fd == nil {
		if f.fd, err = openFile(w.linkPath(f), os.O_RDONLY); errors.Is(err, fs.ErrNotExist) {
			if !f.isLinked && !f.isListed {
				w.finished = append(w.finished, f)
			}
			f.isLinked = false // the next scan links it again if it still exists
			return nil
		} else if err != nil {
			return err
		}
	}
	// These precede the read, which is then the last one that matters.
	info, err := statFile(f.fd)
	if err != nil {
		return err
	}
	isRunning := hasWriter(f.fd, f.pid)
	if w.isRunning = w.isRunning || isRunning; !isRunning {
		defer f.close()
	}
	data, err := w.first.read(f.fd)
	if err != nil {
		return err
	}
	var hash uint64
	if !isRunning {
		hash = maphash.Bytes(hashSeed, data)
	}
	if isRunning || !f.isIdle || hash != f.hash {
		if err := w.addGrowth(f, now, isRunning, rebooted); err != nil {
			return err
		}
	}
	if f.isIdle, f.hash = !isRunning, hash; isRunning {
		return nil
	}
	f.slots = nil
	if !f.isListed && info.links <= 1 {
		w.finished = append(w.finished, f)
	} else if f.source == inMemory {
		w.ended = append(w.ended, f)
	}
	return nil
}

// settle saves the last reads of the files whose writers have ended. It then deletes the finished ones, and moves the
// positions of the others out of the progress. Until the next save, the progress has those positions too.
func (w *workspace) settle() error {
	if len(w.ended)+len(w.finished) == 0 {
		return nil
	}
	if err := w.save(); err != nil {
		return err
	}
	var failure error
	isDeleted := make(map[*file]bool)
	for _, f := range w.finished {
		if err := w.unlink(f); err != nil {
			failure = err
			continue
		}
		if isDeleted[f] = true; w.byInode[f.id.Inode] == f {
			delete(w.byInode, f.id.Inode)
		}
	}
	w.files = slices.DeleteFunc(w.files, func(f *file) bool { return isDeleted[f] })
	for _, f := range w.ended {
		if _, err := writeJSON(w.positionsPath(f), f.positions); err != nil {
			failure = err
			continue
		}
		f.source, f.positions = onDisk, nil
	}
	w.ended, w.finished = nil, nil
	if failure != nil {
		w.reporter.Report(stream.FileFailure, fmt.Errorf("put away the file of an ended process: %w", failure))
	}
	return nil
}
