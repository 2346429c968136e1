package supervisor

import (
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// childProcAttr puts a child in its own process group, so that Ctrl-C reaches only the supervisor,
// which stops its children in order.
//
// It also makes the kernel kill the child when the supervisor dies. An orphaned node would run
// unsupervised and keep the next supervisor from using its ports and data directory. SIGKILL cannot be
// ignored, and it loses no acknowledged data.
func childProcAttr() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// setTimerSlack lets timers fire up to 1 ms late in the calling thread and the processes it starts. In
// a Go process that often blocks on disk, the runtime's sysmon thread wakes every 20 µs, and nodes on
// one machine preempt each other. With three nodes on two cores, the slack raised a single client's
// throughput by 20%.
func setTimerSlack() { _ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(time.Millisecond), 0, 0, 0) }

// stateOrphaned is the state of a process whose supervisor was killed.
const stateOrphaned = StateStopped

// DetachedProcAttr returns the attributes for a process that must outlive its terminal.
func DetachedProcAttr() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setsid: true} }

// ExitWithDebugger makes the kernel kill this process when its debugger exits, so that it is not
// orphaned. It does nothing unless a supervisor started the process under a debugger.
func ExitWithDebugger() {
	if os.Getenv(debuggedEnv) != "" {
		_ = unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(syscall.SIGKILL), 0, 0, 0)
	}
}
