package datadir

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// lockDir locks the directory that contains the lock file at path. On the operating system's file
// system it uses flock(2), which the kernel releases however the process exits. It locks both the
// directory and the file, because some network file systems cannot lock directories and an operator
// may delete a lock file that looks stale.
func lockDir(fsys vfs.FS, path string, osFS, readOnly bool) (io.Closer, error) {
	if !osFS {
		return fsys.Lock(path)
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	err = flock(dir)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		holder, _ := os.ReadFile(path)
		dir.Close()
		return nil, inUseError(holder)
	}
	file, err := acquireLockFile(path, readOnly)
	if errors.Is(err, fs.ErrNotExist) && readOnly {
		return dir, nil
	}
	if err != nil {
		dir.Close()
		return nil, err
	}
	return lock{dir, file, readOnly}, nil
}

// lock holds the two locked descriptors. Closing them releases the locks.
type lock struct {
	dir, file *os.File
	readOnly  bool
}

func (l lock) Close() error {
	if !l.readOnly {
		_ = l.file.Truncate(0) // so that a later ErrInUse does not blame this process
	}
	return errors.Join(l.file.Close(), l.dir.Close())
}

// acquireLockFile locks the file at path and, unless readOnly is set, writes the PID and time to it.
func acquireLockFile(path string, readOnly bool) (*os.File, error) {
	flags := os.O_RDWR | os.O_CREATE
	if readOnly {
		flags = os.O_RDONLY
	}
	f, err := os.OpenFile(path, flags, 0o600)
	if err != nil {
		return nil, err
	}
	if err := flock(f); err != nil {
		holder, _ := io.ReadAll(io.LimitReader(f, 256))
		f.Close()
		if errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, inUseError(holder)
		}
		return nil, fmt.Errorf("lock: %w", err)
	}
	// The text is informational. Ignore errors, so that the node can start on a full disk.
	if !readOnly && f.Truncate(0) == nil {
		fmt.Fprintf(f, "process %d, started %s\n", os.Getpid(), time.Now().UTC().Format(time.RFC3339))
	}
	return f, nil
}

func flock(f *os.File) error {
	for {
		err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err != syscall.EINTR {
			return err
		}
	}
}

func inUseError(holder []byte) error {
	process := strings.TrimSpace(string(holder))
	if process == "" {
		process = "another process"
	}
	return fmt.Errorf("%w by %s: stop that process, or use another directory", ErrInUse, process)
}
