//go:build linux

package wrapper

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"slices"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"
)

var (
	// forwarded has the signals with which supervisors and operators control servers. gunicorn, for example, changes
	// its number of workers on SIGTTIN and SIGTTOU.
	forwarded = []os.Signal{
		unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGABRT, unix.SIGUSR1, unix.SIGUSR2, unix.SIGALRM, unix.SIGTERM,
		unix.SIGTTIN, unix.SIGTTOU, unix.SIGWINCH, unix.SIGPWR,
	}
	// fromTerminal has the signals that a terminal sends to the service too. A second SIGINT would make many servers
	// exit without finishing their requests.
	fromTerminal = []os.Signal{unix.SIGINT, unix.SIGQUIT, unix.SIGWINCH}
	stopping     = []os.Signal{unix.SIGINT, unix.SIGQUIT, unix.SIGTERM}
)

// Wrapper runs one service.
type Wrapper struct {
	signals    chan os.Signal
	wasStopped atomic.Bool
}

// New takes over the signals of this process for the rest of its life. Those that arrive before the service starts are
// passed on then.
func New() *Wrapper {
	w := &Wrapper{signals: make(chan os.Signal, 32)}
	for _, s := range forwarded {
		if !signal.Ignored(s) { // as under nohup, where the service must ignore it too
			signal.Notify(w.signals, s)
		}
	}
	signal.Notify(make(chan os.Signal, 1), unix.SIGPIPE) // a closed log must not end this process
	return w
}

// WasStopped reports whether a signal has asked the service to stop.
func (w *Wrapper) WasStopped() bool { return w.wasStopped.Load() }

// Run runs a command with the given environment, and returns its exit code as a shell would. The error describes any
// code other than 0. Run reaps all children of this process, because a container's first process inherits orphans.
func (w *Wrapper) Run(command, env []string) (code int, err error) {
	// If this process is killed, its supervisor starts another. The service must then make room for its successor.
	// Linux sends that signal when the thread ends that has started the child.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.Env = os.Stdin, os.Stdout, os.Stderr, env
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: unix.SIGTERM}
	if errors.Is(cmd.Err, exec.ErrDot) {
		cmd.Err = nil // the user's PATH asks for it
	}
	// A container's first process gets SIGINT both from its terminal and from its engine, and cannot tell them apart.
	// So the service gets the terminal for itself.
	cmd.SysProcAttr.Foreground = os.Getpid() == 1 && isInForeground()
	if err := cmd.Start(); errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return 127, err
	} else if err != nil {
		return 126, err
	}
	go w.forward(cmd.Process)

	for {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, 0, nil)
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return 1, fmt.Errorf("wait for %s: %w", command[0], err)
		case pid != cmd.Process.Pid:
		case status.Signaled():
			return 128 + int(status.Signal()), fmt.Errorf("%s ended with %s", command[0], unix.SignalName(status.Signal()))
		case status.ExitStatus() != 0:
			return status.ExitStatus(), fmt.Errorf("%s exited with status %d", command[0], status.ExitStatus())
		default:
			return 0, nil
		}
	}
}

func (w *Wrapper) forward(service *os.Process) {
	for s := range w.signals {
		if slices.Contains(stopping, s) {
			w.wasStopped.Store(true)
		}
		if !slices.Contains(fromTerminal, s) || !isInForeground() {
			_ = service.Signal(s) // it may have ended
		}
	}
}

// isInForeground reports whether standard input is a terminal that sends its signals to this process's group.
func isInForeground() bool {
	group, err := unix.IoctlGetUint32(unix.Stdin, unix.TIOCGPGRP)
	return err == nil && int(group) == unix.Getpgrp()
}
