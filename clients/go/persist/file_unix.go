//go:build darwin || dragonfly || freebsd || linux || netbsd

package persist

import (
	"errors"
	"os"
	"syscall"
)

// lock takes the lock of a file's owner. The kernel releases it when the process dies.
func lock(f *os.File) error { return syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) }

// lockShared returns errLocked if the file has an owner. Several processes may take over a file at
// once. A node thus never skips its previous file because another process is trying to export it.
func lockShared(f *os.File) error {
	err := syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return errLocked
	}
	return err
}

func unlock(f *os.File) { _ = syscall.Flock(int(f.Fd()), syscall.LOCK_UN) }

func mmap(f *os.File, size int) ([]byte, error) {
	return syscall.Mmap(int(f.Fd()), 0, size, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED)
}

func munmap(data []byte) { _ = syscall.Munmap(data) }
