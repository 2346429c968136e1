package wal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// The END file is one sector. Each half starts with the same record, and the rest is zeros:
//
//	 0  u64 segment number
//	 8  u64 offset up to which that segment is durable
//	16  u64 checksum of the preceding bytes
//
// There are two copies because the kernel may write the page to disk in the middle of an update.
const (
	endName      = "END"
	endFileBytes = 512
	endCopyBytes = endFileBytes / 2
)

// position is an offset in a segment.
type position struct {
	number uint64
	off    int64
}

// endFile is the open END file. Only the writer may update it.
type endFile struct {
	name string
	file vfs.File
	buf  [endFileBytes]byte
	// sequence is incremented before and after each update, so that Scrub can detect an overlapping one.
	sequence atomic.Uint64
}

// open opens or creates the file.
func (e *endFile) open(fsys vfs.FS, dir string) error {
	e.name = fsys.PathJoin(dir, endName)
	file, err := fsys.OpenReadWrite(e.name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return wrapDiskError("open "+e.name, err)
	}
	e.file = file
	// An earlier process may have created the file and exited before it synced the directory.
	return wrapDiskError("sync log directory", SyncDir(fsys, dir))
}

// write records that the log is durable up to p. It overwrites the file in place and does not sync it.
func (e *endFile) write(p position) error {
	le := binary.LittleEndian
	le.PutUint64(e.buf[0:], p.number)
	le.PutUint64(e.buf[8:], uint64(p.off))
	le.PutUint64(e.buf[16:], xxhash.Sum64(e.buf[:16]))
	copy(e.buf[endCopyBytes:], e.buf[:endCopyBytes])
	e.sequence.Add(1)
	defer e.sequence.Add(1)
	_, err := e.file.WriteAt(e.buf[:], 0)
	return err
}

// writeDurable is like write, but also syncs the file.
func (e *endFile) writeDurable(p position) error {
	if err := e.write(p); err != nil {
		return err
	}
	return e.file.Sync()
}

// readEnd returns the position in the first valid copy in the END file with the given name.
func readEnd(fsys vfs.FS, name string) (position, error) {
	file, err := fsys.Open(name)
	if err != nil {
		return position{}, readError(name, 0, err)
	}
	defer file.Close()
	data := make([]byte, endFileBytes)
	if n, err := io.ReadFull(file, data); err != nil {
		return position{}, readError(name, int64(n), err)
	}
	le := binary.LittleEndian
	for _, record := range [][]byte{data, data[endCopyBytes:]} {
		if le.Uint64(record[16:]) == xxhash.Sum64(record[:16]) {
			return position{number: le.Uint64(record), off: int64(le.Uint64(record[8:]))}, nil
		}
	}
	return position{}, &CorruptionError{File: name, Reason: "checksum mismatch in both copies"}
}

// checkEnd returns a *CorruptionError if the log ends before the position in END. last is the result of
// buildIndex.
func (l *Log) checkEnd(files listing, last scanResult) error {
	fsys := l.opts.FS
	end, err := readEnd(fsys, fsys.PathJoin(l.dir, endName))
	var corruption *CorruptionError
	if errors.As(err, &corruption) && l.opts.Create && last.frames == 0 {
		return nil // the log is new, or its creation was interrupted
	}
	if err != nil {
		return err
	}
	var lastNumber uint64
	if n := len(files.live); n > 0 {
		lastNumber = files.live[n-1].number
	}
	name := fsys.PathJoin(l.dir, segmentName(end.number))
	switch {
	case lastNumber < end.number:
		return &CorruptionError{File: name, Reason: "segment is missing or has no valid header, but END refers to it"}
	case lastNumber == end.number && last.end < end.off:
		reason := fmt.Sprintf("invalid frame before offset %d, which END records as durable", end.off)
		return &CorruptionError{File: name, Offset: last.end, Reason: reason}
	}
	return nil
}
