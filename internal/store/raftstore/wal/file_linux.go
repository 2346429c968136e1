package wal

import (
	"fmt"
	"io"
	"os"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"
)

// diskFS is the machine's file system.
type diskFS struct{ vfs.FS }

var disk FS = &diskFS{vfs.Default}

// DiskFS returns the machine's file system. Durable writes go through
// O_DIRECT|O_DSYNC, one system call each, or where that is refused (some
// network file systems and shared folders) through pwrite and fdatasync.
func DiskFS() FS { return disk }

func (fs *diskFS) OpenDurable(name string) (File, error) {
	fd, err := unix.Open(name, unix.O_RDWR|unix.O_DIRECT|unix.O_DSYNC|unix.O_CLOEXEC, 0)
	direct := err == nil
	if !direct {
		if fd, err = unix.Open(name, unix.O_RDWR|unix.O_CLOEXEC, 0); err != nil {
			return nil, &os.PathError{Op: "open", Path: name, Err: err}
		}
	}
	// Reads go beside: a direct file would want them aligned.
	reads, err := os.Open(name)
	if err != nil {
		unix.Close(fd)
		return nil, err
	}
	f := &diskFile{fd: fd, reads: reads}
	f.direct.Store(direct)
	return f, nil
}

// diskFile uses ordinary blocking system calls: the runtime's poller can't
// wait for a disk, and its bookkeeping costs.
type diskFile struct {
	fd     int
	direct atomic.Bool // changed by the writer
	reads  *os.File
}

func (f *diskFile) WriteDurable(p []byte, off int64) error {
	for done := 0; done < len(p); {
		n, err := unix.Pwrite(f.fd, p[done:], off+int64(done))
		if err == unix.EINTR {
			continue
		}
		if err == unix.EINVAL && f.direct.Load() && f.goThroughCache() == nil {
			continue // the file system takes no direct writes after all
		}
		if err != nil {
			return fmt.Errorf("write %d bytes at %d: %w", len(p), off, err)
		}
		if n == 0 || f.direct.Load() && n%BlockBytes != 0 {
			return fmt.Errorf("write %d bytes at %d: %w after %d", len(p), off, io.ErrShortWrite, done+n)
		}
		done += n
	}
	if f.direct.Load() {
		return nil
	}
	for {
		err := unix.Fdatasync(f.fd)
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			return fmt.Errorf("sync %d bytes at %d: %w", len(p), off, err)
		}
		return nil
	}
}

// goThroughCache ends direct writes to the file.
func (f *diskFile) goThroughCache() error {
	err := setDirect(uintptr(f.fd), false)
	if err == nil {
		f.direct.Store(false)
	}
	return err
}

// setDirect has writes to an open file go past the page cache, or through it.
func setDirect(fd uintptr, direct bool) error {
	flags, err := unix.FcntlInt(fd, unix.F_GETFL, 0)
	if err != nil {
		return err
	}
	flags &^= unix.O_DIRECT
	if direct {
		flags |= unix.O_DIRECT
	}
	_, err = unix.FcntlInt(fd, unix.F_SETFL, flags)
	return err
}

func (f *diskFile) ReadAt(p []byte, off int64) (int, error) { return f.reads.ReadAt(p, off) }

func (f *diskFile) Method() string {
	if f.direct.Load() {
		return "O_DIRECT|O_DSYNC"
	}
	return "pwrite+fdatasync"
}

func (f *diskFile) Close() error {
	err := unix.Close(f.fd)
	if rerr := f.reads.Close(); err == nil {
		err = rerr
	}
	return err
}
