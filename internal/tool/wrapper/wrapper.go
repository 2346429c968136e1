//go:build linux

package wrapper

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"slices"
	"strconv"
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
	logger     *slog.Logger
	signals    chan os.Signal
	wasStopped atomic.Bool
}

// New takes over the signals of this process for the rest of its life. Those that arrive before the service starts are
// passed on then.
func New(logger *slog.Logger) *Wrapper {
	w := &Wrapper{logger: logger, signals: make(chan os.Signal, 32)}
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
// code other than 0. Run reaps all children of this process. When the command has ended, it ends the others.
func (w *Wrapper) Run(command, env []string) (code int, err error) {
	// If this process is killed, its supervisor starts another. The service must then make room for its successor.
	// Linux sends that signal when the thread ends that has started the child.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := adoptOrphans(); err != nil {
		w.logger.Warn("cannot adopt the service's processes; they may outlive it", "error", err)
	}
	cmd := newCommand(command)
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.Env = os.Stdin, os.Stdout, os.Stderr, env
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: unix.SIGTERM}
	// A container's first process gets SIGINT both from its terminal and from its engine, and cannot tell them apart.
	// So the service gets the terminal for itself.
	cmd.SysProcAttr.Foreground = os.Getpid() == 1 && isInForeground()
	if err := cmd.Start(); errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return 127, err
	} else if err != nil {
		return 126, err
	}
	go w.forward(cmd.Process)
	code, err = wait(cmd.Process.Pid, command[0])
	if n := endOrphans(); n > 0 {
		w.logger.Info("ended the processes that the service has left behind", "processes", n)
	}
	return code, err
}

func newCommand(args []string) *exec.Cmd {
	// systemd's socket activation names the process that may use the sockets. The shell has the service's future ID.
	if os.Getenv("LISTEN_PID") == strconv.Itoa(os.Getpid()) {
		args = append([]string{"/bin/sh", "-c", `unset LISTEN_PIDFDID; LISTEN_PID=$$ exec "$@"`, "sh"}, args...)
	}
	cmd := exec.Command(args[0], args[1:]...)
	if errors.Is(cmd.Err, exec.ErrDot) {
		cmd.Err = nil // the user's PATH asks for it
	}
	return cmd
}

// wait reaps children until the service has ended. Its results are those of Run.
func wait(service int, name string) (code int, err error) {
	for {
		var status unix.WaitStatus
		pid, err := unix.Wait4(-1, &status, 0, nil)
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return 1, fmt.Errorf("wait for %s: %w", name, err)
		case pid != service:
		case status.Signaled():
			return 128 + int(status.Signal()), fmt.Errorf("%s ended with %s", name, unix.SignalName(status.Signal()))
		case status.ExitStatus() != 0:
			return status.ExitStatus(), fmt.Errorf("%s exited with status %d", name, status.ExitStatus())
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
