package harness

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// RelaxTimers sets a timer slack of 1 ms for the processes that the calling goroutine starts before
// it calls restore. quipu up does the same, to reduce wakeups when nodes share a machine.
func RelaxTimers() (restore func()) {
	runtime.LockOSThread()
	Check(unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(time.Millisecond), 0, 0, 0))
	return func() {
		Check(unix.Prctl(unix.PR_SET_TIMERSLACK, 0, 0, 0, 0)) // 0 restores the thread's default
		runtime.UnlockOSThread()
	}
}

// EvictFiles removes the files under dir from the page cache.
func EvictFiles(dir string) error {
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		return errors.Join(f.Sync(), unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)) // only clean pages are evicted
	})
}
