package datadir

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/raftstore/wal"
)

// nodeFiles lists NODE and its copy in the order in which they are replaced. Other nodes cannot supply
// this metadata, so it is stored twice, as in "Protocol-Aware Recovery for Consensus-Based Storage"
// (Alagappan et al., FAST 2018).
var nodeFiles = []string{nodeCopyFile, nodeFile}

// ErrCorrupt means that neither NODE nor its copy is usable.
var ErrCorrupt = errors.New("corrupt")

const corruptRemedy = "move the directory away, then start the node with --join or restore a backup"

// Read returns the contents of NODE in the data directory at path, without taking the lock. It falls
// back on the copy if NODE is damaged or missing.
func Read(fsys vfs.FS, path string) (Node, error) {
	n, err := readNode(fsys, path)
	if err != nil {
		return Node{}, fmt.Errorf("data directory %s: %w", path, err)
	}
	return n, nil
}

// readNode reads NODE in dir, or else its copy. The error wraps fs.ErrNotExist only if both are missing
// and there is no log or state.
func readNode(fsys vfs.FS, dir string) (Node, error) {
	// Look for data first. A running node creates NODE before any data, and Read does not lock it out.
	dataDir := findData(fsys, dir)
	node, err := readNodeFile(fsys, fsys.PathJoin(dir, nodeFile))
	if !isDamaged(err) {
		return node, err
	}
	node, copyErr := readNodeFile(fsys, fsys.PathJoin(dir, nodeCopyFile))
	if !isDamaged(copyErr) {
		return node, copyErr
	}
	if errors.Is(err, syscall.EIO) || errors.Is(copyErr, syscall.EIO) {
		return Node{}, fmt.Errorf("NODE and its copy are unreadable or %w: %w; check the disk", ErrCorrupt, syscall.EIO)
	}
	if !errors.Is(err, fs.ErrNotExist) || !errors.Is(copyErr, fs.ErrNotExist) {
		return Node{}, fmt.Errorf("NODE is %w (%v), and so is its copy (%v): %s", ErrCorrupt, err, copyErr, corruptRemedy)
	}
	if dataDir != "" {
		return Node{}, fmt.Errorf("%w: %s/ exists but NODE is missing, and so is its copy: %s",
			ErrCorrupt, dataDir, corruptRemedy)
	}
	return Node{}, err
}

// isDamaged reports whether err means that a file is malformed, unreadable or missing.
func isDamaged(err error) bool {
	return errors.Is(err, errMalformed) || errors.Is(err, syscall.EIO) || errors.Is(err, fs.ErrNotExist)
}

// findData returns the name of a log or state directory in dir that is not empty, or "" if there is none.
func findData(fsys vfs.FS, dir string) string {
	subs, _ := fsys.List(dir) // Open reports an unreadable directory later
	for _, sub := range subs {
		if !isManagedDir(sub) {
			continue
		}
		if names, _ := fsys.List(fsys.PathJoin(dir, sub)); len(names) > 0 {
			return sub
		}
	}
	return ""
}

// hasNodeFile reports whether dir contains NODE or its copy.
func hasNodeFile(fsys vfs.FS, dir string) bool {
	for _, name := range nodeFiles {
		if _, err := fsys.Stat(fsys.PathJoin(dir, name)); err == nil {
			return true
		}
	}
	return false
}

func readNodeFile(fsys vfs.FS, path string) (Node, error) {
	data, err := readNodeBytes(fsys, path)
	if err != nil {
		return Node{}, err
	}
	return decodeNode(data)
}

func readNodeBytes(fsys vfs.FS, path string) ([]byte, error) {
	f, err := fsys.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return io.ReadAll(io.LimitReader(f, maxNodeBytes+1))
}

// Scrub rereads NODE and its copy, and rewrites both if either differs from the contents in memory. It
// must not be called on a read-only or closed directory.
func (d *Dir) Scrub() (repaired bool, err error) {
	d.updateMu.Lock()
	defer d.updateMu.Unlock()
	want, err := encodeNode(d.Node())
	if err != nil {
		return false, err
	}
	for _, name := range nodeFiles {
		got, err := readNodeBytes(d.fs, d.fs.PathJoin(d.path, name))
		if err != nil && !isDamaged(err) {
			return false, fmt.Errorf("read %s: %w", name, err)
		}
		if err == nil && bytes.Equal(got, want) {
			continue
		}
		if err := writeNode(d.fs, d.path, d.Node()); err != nil {
			return false, fmt.Errorf("repair %s: %w", name, err)
		}
		return true, nil
	}
	return false, nil
}

// writeNode atomically and durably replaces the copy and then NODE in dir.
//
// Both temporary files are written before the first rename, so a full disk changes nothing. One
// directory sync covers both renames. A crash before it may leave one old and one new file. Either is
// correct, because the update was not acknowledged, and Open makes them equal before it uses them.
func writeNode(fsys vfs.FS, dir string, node Node) error {
	data, err := encodeNode(node)
	if err != nil {
		return err
	}
	for _, name := range nodeFiles {
		if err := writeSynced(fsys, fsys.PathJoin(dir, name+".tmp"), data); err != nil {
			return err
		}
	}
	for _, name := range nodeFiles {
		path := fsys.PathJoin(dir, name)
		if err := fsys.Rename(path+".tmp", path); err != nil {
			return fmt.Errorf("%w: %w", ErrUnknown, err)
		}
	}
	if err := wal.SyncDir(fsys, dir); err != nil {
		return fmt.Errorf("%w: %w", ErrUnknown, err)
	}
	return nil
}

func writeSynced(fsys vfs.FS, path string, data []byte) error {
	f, err := fsys.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write(bytes.Clone(data)) // vfs.File.Write may modify its argument
	if err == nil {
		err = f.Sync()
	}
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	return err
}
