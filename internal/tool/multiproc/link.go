//go:build linux

package multiproc

// A file's name does not identify it. Python names it after the process ID. A later process with the same ID continues
// the file if it exists, and otherwise starts a new one with that name from 0. So each file is known by its inode, and
// gets a hard link under a number that is never reused.

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

const positionsSuffix = ".positions"

var (
	// processName does not match gauges, merged files, or the archives into which some services merge old files.
	processName = regexp.MustCompile(`^(counter|histogram|summary)_([1-9]\d{0,8})(?:_[0-9a-z]+)?\.db$`)
	linkName    = regexp.MustCompile(`^(\d{1,18})_(counter|histogram|summary)_(\d{1,9})$`)
)

// positionSource says where the positions of a file are.
type positionSource int

const (
	inMemory positionSource = iota // in file.positions, and in the progress
	onDisk                         // in a file of positions
	baseline                       // nowhere: the next read supplies them
)

// file is a file in which a process counts.
type file struct {
	number int
	kind   stream.Kind
	pid    int
	id     fileID

	fd       *os.File // stays open while the file has a writer, in case all its names are deleted
	isLinked bool
	isListed bool // the last scan has found it

	source    positionSource
	positions []float64 // the value of each entry up to which it is in the sums
	slots     []slot    // where each entry adds; nil unless the file has a writer

	// isIdle is true if the file had no writer at its last read. hash is that of its content then.
	isIdle bool
	hash   uint64
}

func (w *workspace) linkPath(f *file) string {
	return w.path(fmt.Sprintf("%s/%d_%s_%d", stateDir, f.number, f.kind, f.pid))
}

func (w *workspace) positionsPath(f *file) string {
	return w.path(stateDir + "/" + strconv.Itoa(f.number) + positionsSuffix)
}

func (f *file) close() {
	if f.fd != nil {
		f.fd.Close()
		f.fd = nil
	}
}

func (w *workspace) add(f *file) {
	w.files, w.byInode[f.id.Inode] = append(w.files, f), f
	w.lastFile = max(w.lastFile, f.number)
}

// loadLinks finds the files of earlier runs, and deletes the files of positions that have no use.
func (w *workspace) loadLinks(keepPositions bool) error {
	entries, err := os.ReadDir(w.path(stateDir))
	if err != nil {
		return err
	}
	w.lastFile = w.progress.LastFile
	needsPositions := make(map[string]bool)
	for _, entry := range entries {
		match := linkName.FindStringSubmatch(entry.Name())
		if match == nil {
			continue
		}
		f := &file{number: digits(match[1]), kind: stream.Kind(match[2]), pid: digits(match[3]), isLinked: true}
		info, err := statPath(w.linkPath(f))
		if err != nil {
			return err
		}
		f.id = info.id
		var isSaved bool
		if f.positions, isSaved = w.progress.Positions[f.number]; !isSaved && f.number <= w.progress.LastFile {
			f.source = onDisk
		}
		needsPositions[filepath.Base(w.positionsPath(f))] = keepPositions
		w.add(f)
	}
	slices.SortFunc(w.files, func(a, b *file) int { return cmp.Compare(a.number, b.number) })
	for _, entry := range entries {
		if name := entry.Name(); strings.HasSuffix(name, positionsSuffix) && !needsPositions[name] {
			if err := os.Remove(w.path(stateDir + "/" + name)); err != nil {
				return err
			}
		}
	}
	return nil
}

// digits converts digits that a pattern has matched.
func digits(s string) int {
	n, _ := strconv.Atoi(s)
	return n
}

// scanIfChanged is a cheap scan, which can miss a file that was created in the same tick of the clock as the previous
// one. It returns the number of files.
func (w *workspace) scanIfChanged() (files int, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.repair(); err != nil {
		return len(w.files), err
	}
	if info, err := os.Stat(w.path(liveDir)); err == nil && info.ModTime().Equal(w.scanned) {
		return len(w.files), nil
	}
	err = w.scan()
	return len(w.files), err
}

// scan links the new files of the live directory, and notes which files are still in it. The caller must hold w.mu.
func (w *workspace) scan() error {
	if info, err := os.Stat(w.path(liveDir)); err == nil {
		w.scanned = info.ModTime()
	}
	for _, f := range w.files {
		f.isListed = false
	}
	err := w.scanDir(liveDir)
	if err != nil {
		for _, f := range w.files {
			f.isListed = f.isListed || !f.isLinked // if it were dropped, the next scan would count it again
		}
	}
	return err
}

// scanDir links the files of a directory that have no link yet. The directory need not exist.
func (w *workspace) scanDir(dir string) (failure error) {
	err := eachEntry(w.path(dir), func(name []byte, inode uint64) {
		if f := w.byInode[inode]; f != nil && f.isLinked {
			f.isListed = true
			return
		}
		match := processName.FindSubmatch(name)
		if match == nil {
			return
		}
		err := w.linkFile(w.path(dir+"/"+string(name)), stream.Kind(match[1]), digits(string(match[2])))
		if errors.Is(err, fs.ErrPermission) {
			err = fmt.Errorf("%w: run the service and quipu run as the same user", err)
		}
		if err != nil {
			failure = err
		}
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return failure
}

// linkFile links the file at path, which may have been deleted or replaced since it was listed.
func (w *workspace) linkFile(path string, kind stream.Kind, pid int) error {
	fd, err := openFile(path, os.O_RDONLY)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	isKept := false
	defer func() {
		if !isKept {
			fd.Close()
		}
	}()
	info, err := statFile(fd)
	if err != nil || !info.isRegular {
		return err
	}
	f := w.byInode[info.id.Inode]
	isNew := f == nil || f.id != info.id
	if isNew {
		f = &file{number: w.lastFile + 1, kind: kind, pid: pid, id: info.id}
	}
	if !f.isLinked {
		if err := link(fd, w.linkPath(f)); err != nil && (isNew || !isAt(fd, w.linkPath(f))) {
			return err
		}
	}
	f.isLinked, f.isListed = true, true
	if isNew {
		w.add(f)
	}
	if isKept = f.fd == nil && hasWriter(fd, pid); isKept {
		f.fd, f.isIdle = fd, false
	}
	return nil
}

// unlink deletes what the workspace has of a file. If it is interrupted, loadLinks deletes the positions.
func (w *workspace) unlink(f *file) error {
	for _, path := range []string{w.linkPath(f), w.positionsPath(f)} {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}
