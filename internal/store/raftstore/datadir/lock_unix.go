//go:build unix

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

// lockFolder takes the folder's lock. On the machine's own file system it is
// flock(2), which the kernel gives back when the process ends in whatever way:
// on the folder itself, and on the file LOCK, whose text names the holder.
// Either would do, but some network file systems lock no folders, and a file can
// be removed by somebody who takes it for a leftover.
func lockFolder(fsys vfs.FS, path string, real, readOnly bool) (io.Closer, error) {
	if !real {
		return fsys.Lock(path)
	}
	folder, err := os.Open(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	err = flock(folder)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		holder, _ := os.ReadFile(path)
		folder.Close()
		return nil, inUse(holder)
	}
	file, err := lockHolder(path, readOnly)
	if errors.Is(err, fs.ErrNotExist) && readOnly {
		return folder, nil
	}
	if err != nil {
		folder.Close()
		return nil, err
	}
	return lock{folder, file, readOnly}, nil
}

// lock is both files; closing them gives their locks back.
type lock struct {
	folder, file *os.File
	readOnly     bool
}

func (l lock) Close() error {
	if !l.readOnly {
		l.file.Truncate(0) // whoever comes next may be refused because of another
	}
	return errors.Join(l.file.Close(), l.folder.Close())
}

// lockHolder locks the file and, unless it is only read, writes into it who
// holds the folder.
func lockHolder(path string, readOnly bool) (*os.File, error) {
	flags := os.O_RDWR | os.O_CREATE
	if readOnly {
		flags = os.O_RDONLY
	}
	f, err := os.OpenFile(path, flags, 0o644)
	if err != nil {
		return nil, err
	}
	if err := flock(f); err != nil {
		holder, _ := io.ReadAll(io.LimitReader(f, 256))
		f.Close()
		if errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, inUse(holder)
		}
		return nil, fmt.Errorf("lock: %w", err)
	}
	// The text is a courtesy: a full disk must not keep the node from starting.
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

func inUse(holder []byte) error {
	who := strings.TrimSpace(string(holder))
	if who == "" {
		who = "another process"
	}
	return fmt.Errorf("%w by %s: stop that process, or use another folder", ErrInUse, who)
}
