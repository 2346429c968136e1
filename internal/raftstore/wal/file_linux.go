package wal

import (
	"fmt"
	"io"
	"os"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"
)

type diskFS struct{ vfs.FS }

var disk FS = &diskFS{vfs.Default}

// DiskFS returns the operating system's file system. A durable write is one system call on a file
// opened with O_DIRECT|O_DSYNC. If direct I/O is unsupported, as on some network and VM file systems,
// it falls back to pwrite and fdatasync.
func DiskFS() FS { return disk }

func openDiskFile(name string) (File, error) {
	fd, err := unix.Open(name, unix.O_RDWR|unix.O_DIRECT|unix.O_DSYNC|unix.O_CLOEXEC, 0)
	direct := err == nil
	if !direct {
		if fd, err = unix.Open(name, unix.O_RDWR|unix.O_CLOEXEC, 0); err != nil {
			return nil, &os.PathError{Op: "open", Path: name, Err: err}
		}
	}
	// Reads use a separate descriptor, because O_DIRECT would require them to be aligned.
	reader, err := os.Open(name)
	if err != nil {
		unix.Close(fd)
		return nil, err
	}
	f := &diskFile{fd: fd, reader: reader}
	f.direct.Store(direct)
	return f, nil
}

// diskFile writes with raw blocking system calls. The runtime poller cannot wait for disk I/O, so
// os.File would only add overhead.
type diskFile struct {
	fd     int
	direct atomic.Bool // whether fd has O_DIRECT; changed only by the writer
	reader *os.File
}

func (f *diskFile) WriteDurable(p []byte, off int64) error {
	for done := 0; done < len(p); {
		n, err := unix.Pwrite(f.fd, p[done:], off+int64(done))
		if err == unix.EINTR {
			continue
		}
		if err == unix.EINVAL && f.direct.Load() && f.disableDirect() == nil {
			continue // the file system accepted O_DIRECT at open but rejects the write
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

// disableDirect switches the file to writing through the page cache.
func (f *diskFile) disableDirect() error {
	err := setDirect(uintptr(f.fd), false)
	if err == nil {
		f.direct.Store(false)
	}
	return err
}

// setDirect sets or clears O_DIRECT on an open file.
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

func (f *diskFile) ReadAt(p []byte, off int64) (int, error) { return f.reader.ReadAt(p, off) }

func (f *diskFile) Method() string {
	if f.direct.Load() {
		return "O_DIRECT|O_DSYNC"
	}
	return "pwrite+fdatasync"
}

func (f *diskFile) Close() error {
	err := unix.Close(f.fd)
	if rerr := f.reader.Close(); err == nil {
		err = rerr
	}
	return err
}

// DropCache asks the kernel to evict f from the page cache, so that the next read comes from the disk.
// It is best effort, and does nothing if f has no file descriptor.
func DropCache(f vfs.File) {
	if fd := f.Fd(); fd != vfs.InvalidFd {
		_ = unix.Fadvise(int(fd), 0, 0, unix.FADV_DONTNEED)
	}
}
