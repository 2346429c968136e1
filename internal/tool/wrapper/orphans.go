//go:build linux

package wrapper

// When a server's first process ends, its workers often keep running. They would hold the port that the next run needs,
// and count without being exported. So, as in a container, no process outlives its run.

import (
	"bytes"
	"os"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// orphanTimeout is how long the remaining processes have to finish their requests.
const orphanTimeout = 5 * time.Second

// adoptOrphans makes this process the parent of each descendant whose own parent ends.
func adoptOrphans() error { return unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) }

// endOrphans sends SIGTERM to all children, and later SIGKILL. It waits for them, and returns their number. Only this
// goroutine may reap, so that no ID is reused before its signal is sent.
func endOrphans() int {
	signaled := make(map[int]bool)
	// A process can outlast SIGKILL, for example if it belongs to another user.
	for start := time.Now(); reap() && time.Since(start) < orphanTimeout+time.Second; time.Sleep(20 * time.Millisecond) {
		for _, pid := range children() {
			if !signaled[pid] {
				_ = unix.Kill(pid, unix.SIGTERM)
			} else if time.Since(start) >= orphanTimeout {
				_ = unix.Kill(pid, unix.SIGKILL)
			}
			signaled[pid] = true
		}
	}
	return len(signaled)
}

// reap collects the children that have ended, and reports whether others remain.
func reap() bool {
	for {
		if pid, err := unix.Wait4(-1, nil, unix.WNOHANG, nil); pid <= 0 {
			return err == nil
		}
	}
}

// children returns the IDs of this process's children.
func children() (pids []int) {
	entries, _ := os.ReadDir("/proc") // without it, the caller only waits
	self := strconv.Itoa(os.Getpid())
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		// The format is "pid (name) state parent ...", and the name may contain anything.
		stat, _ := os.ReadFile("/proc/" + entry.Name() + "/stat")
		if fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:]); len(fields) > 1 && string(fields[1]) == self {
			pids = append(pids, pid)
		}
	}
	return pids
}
