package wal

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// FS is the file system used by the log and the ledger. It extends Pebble's vfs.FS with durable
// writes.
type FS interface {
	vfs.FS
	// OpenDurable opens an existing file for durable writes.
	OpenDurable(name string) (File, error)
}

// File is a file whose writes are durable on return. Only one goroutine at a time may call
// WriteDurable. ReadAt may be called concurrently with it.
type File interface {
	// WriteDurable writes p at off and returns once the data is durable. The offset, and the length
	// and address of p, must be multiples of BlockBytes. After an error, any part of p may be on disk.
	WriteDurable(p []byte, off int64) error
	ReadAt(p []byte, off int64) (int, error)
	Close() error
	// Method names the mechanism that makes writes durable.
	Method() string
}

// VFS adapts a Pebble file system to FS by following each durable write with a sync. DiskFS uses it on
// systems other than Linux.
func VFS(fs vfs.FS) FS { return syncFS{fs} }

type syncFS struct{ vfs.FS }

func (fs syncFS) OpenDurable(name string) (File, error) {
	f, err := fs.OpenReadWrite(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, err
	}
	return syncFile{f}, nil
}

func (fs *diskFS) Unwrap() vfs.FS { return vfs.Default }

type syncFile struct{ vfs.File }

func (f syncFile) WriteDurable(p []byte, off int64) error {
	if _, err := f.WriteAt(p, off); err != nil {
		return fmt.Errorf("write %d bytes at %d: %w", len(p), off, err)
	}
	if err := f.Sync(); err != nil {
		return fmt.Errorf("sync %d bytes at %d: %w", len(p), off, err)
	}
	return nil
}

func (f syncFile) Method() string { return "write+sync" }

// OpenDurable opens a file whose writes also fail if it no longer has this name.
func (fs *diskFS) OpenDurable(name string) (File, error) {
	f, err := openDiskFile(name)
	if err != nil {
		return nil, err
	}
	info, err := os.Stat(name)
	if err != nil {
		f.Close()
		return nil, err
	}
	return namedFile{f, name, info}, nil
}

// namedFile checks after each write that its name still refers to it. The operating system accepts writes to an
// open file that was deleted or moved, but a restart would not find them.
type namedFile struct {
	File
	name string
	info fs.FileInfo
}

func (f namedFile) WriteDurable(p []byte, off int64) error {
	if err := f.File.WriteDurable(p, off); err != nil {
		return err
	}
	info, err := os.Stat(f.name)
	if errors.Is(err, fs.ErrNotExist) || err == nil && !os.SameFile(info, f.info) {
		// This is not a CorruptionError, because the data may be intact. The next start decides that.
		return errors.New("the file or its directory was deleted, moved or replaced while the node was running; " +
			"if the data directory was moved, restart the node with its new path")
	}
	return err
}

// SyncDir makes the creations, renames and removals in a directory durable.
func SyncDir(fsys vfs.FS, dir string) error {
	f, err := fsys.OpenDir(dir)
	if err != nil {
		return err
	}
	err = f.Sync()
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	return err
}
