//go:build linux

package multiproc

// This file has the system calls that package os lacks.

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io/fs"
	"os"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// fileID identifies a file or a directory within its file system. An inode number alone can be reused.
type fileID struct {
	Inode uint64
	Born  int64 // in Unix nanoseconds; 0 if the file system does not record it
}

type fileInfo struct {
	id        fileID
	links     int
	isRegular bool
}

func statPath(path string) (fileInfo, error) {
	return statx(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW, path)
}

func statFile(f *os.File) (fileInfo, error) {
	return statx(int(f.Fd()), "", unix.AT_EMPTY_PATH, f.Name())
}

func statx(dir int, path string, flags int, name string) (fileInfo, error) {
	var s unix.Statx_t
	if err := unix.Statx(dir, path, flags, unix.STATX_BASIC_STATS|unix.STATX_BTIME, &s); err != nil {
		return fileInfo{}, &fs.PathError{Op: "stat", Path: name, Err: err}
	}
	info := fileInfo{id: fileID{Inode: s.Ino}, links: int(s.Nlink), isRegular: s.Mode&unix.S_IFMT == unix.S_IFREG}
	if s.Mask&unix.STATX_BTIME != 0 {
		info.id.Born = s.Btime.Sec*1e9 + int64(s.Btime.Nsec)
	}
	return info, nil
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// openFile opens a file in a directory that a less privileged service can write. It neither follows a symbolic link
// nor waits for a pipe.
func openFile(path string, flags int) (*os.File, error) {
	return os.OpenFile(path, flags|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0o600)
}

// link gives an open file a further name. Unlike a path, f cannot have been replaced since it was examined.
func link(f *os.File, path string) error {
	err := unix.Linkat(unix.AT_FDCWD, "/proc/self/fd/"+strconv.Itoa(int(f.Fd())), unix.AT_FDCWD, path,
		unix.AT_SYMLINK_FOLLOW)
	if err != nil {
		return &os.LinkError{Op: "link", Old: f.Name(), New: path, Err: err}
	}
	return nil
}

// exchange swaps two paths atomically.
func exchange(a, b string) error {
	if err := unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, b, unix.RENAME_EXCHANGE); err != nil {
		return &os.LinkError{Op: "exchange", Old: a, New: b, Err: err}
	}
	return nil
}

// eachEntry calls f for each entry of a directory. Package os would need a system call for each inode number.
func eachEntry(dir string, f func(name []byte, inode uint64)) error {
	d, err := os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer d.Close()
	const sizeAt, nameAt = 16, 19 // see linux_dirent64 in getdents(2)
	var buf [32 << 10]byte
	for {
		n, err := unix.ReadDirent(int(d.Fd()), buf[:])
		if err != nil {
			return &fs.PathError{Op: "list", Path: dir, Err: err}
		}
		if n == 0 {
			return nil
		}
		for data := buf[:n]; len(data) > 0; data = data[binary.NativeEndian.Uint16(data[sizeAt:]):] {
			name, _, _ := bytes.Cut(data[nameAt:], []byte{0})
			f(name, binary.NativeEndian.Uint64(data))
		}
	}
}

// hasWriter reports whether any process has f open or mapped for writing. Linux grants a read lease only if none has.
// Unlike a process ID, that works across containers. But a lease on another user's file needs CAP_LEASE, and not every
// file system has leases. pid, which created the file, then decides.
func hasWriter(f *os.File, pid int) bool {
	switch _, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_RDLCK); {
	case err == nil:
		_, _ = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_UNLCK) // cannot fail after that
		return false
	case errors.Is(err, unix.EAGAIN):
		return true
	}
	return exists("/proc/" + strconv.Itoa(pid))
}

// runningPIDs returns the processes that this one can see.
func runningPIDs() map[int]bool {
	pids := make(map[int]bool)
	_ = eachEntry("/proc", func(name []byte, _ uint64) { // without them, some files are only read later
		if pid, err := strconv.Atoi(string(name)); err == nil {
			pids[pid] = true
		}
	})
	return pids
}

// makeDirLike creates a directory with the permissions of model, unless it exists.
func makeDirLike(path, model string) error {
	if err := os.Mkdir(path, 0o700); errors.Is(err, fs.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	return copyPermissions(path, model)
}

// copyPermissions gives a directory the mode of model, and also its owner if that is allowed. Whoever may write the
// user's directory can thus count in it, also if the service runs as another user than this process.
func copyPermissions(path, model string) error {
	info, err := os.Stat(model)
	if err != nil {
		return err
	}
	dir, err := openFile(path, os.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer dir.Close()
	owner := info.Sys().(*syscall.Stat_t)
	_ = dir.Chown(int(owner.Uid), int(owner.Gid)) // only root can give it away
	return dir.Chmod(info.Mode())
}

// makePrivateDir creates a directory in a place that all users can write, or checks that this user has created it.
func makePrivateDir(path string) error {
	if err := os.Mkdir(path, 0o700); !errors.Is(err, fs.ErrExist) {
		return err
	}
	if !isPrivateDir(path) {
		return errors.New(path + " is not a private directory of this user")
	}
	return nil
}

func isPrivateDir(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.IsDir() && info.Mode().Perm() == 0o700 &&
		int(info.Sys().(*syscall.Stat_t).Uid) == os.Geteuid()
}

// checkSpace returns an error if the file system of dir has less room than a few processes need.
func checkSpace(dir string) error {
	const minFreeBytes = 256 << 10
	var s unix.Statfs_t
	if unix.Statfs(dir, &s) == nil && s.Blocks > 0 && s.Bavail*uint64(s.Bsize) < minFreeBytes {
		return errors.New("the file system of " + dir + " is full")
	}
	return nil
}
