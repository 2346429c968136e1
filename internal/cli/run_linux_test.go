package cli

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/quipudb/quipu/internal/testutil/poll"
)

// wrapped returns a quipu run whose service is a shell script. The service counts nothing, so it needs no server.
func wrapped(t *testing.T, script string, args ...string) *exec.Cmd {
	cmd := quipuCommand(t, "run --server 127.0.0.1:1 --service shop --dir metrics -- sh -c")
	cmd.Args = append(append(cmd.Args, script, "sh"), args...)
	return cmd
}

// startWrapped starts cmd, and returns a function that checks the next line of its output.
func startWrapped(t *testing.T, cmd *exec.Cmd) (expect func(string)) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	t.Cleanup(func() { r.Close() })
	cmd.Stdout = w
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cmd.Wait() })
	lines := bufio.NewScanner(r)
	return func(want string) {
		t.Helper()
		if lines.Scan(); lines.Text() != want {
			t.Fatalf("the service printed %q, want %q", lines.Text(), want)
		}
	}
}

// idle ends a script that waits for signals. It gives up after a few minutes, in case its test has failed. It
// counts without seq, which Ctrl-C could kill before the loop has begun.
const idle = "; echo ready; i=0; while [ $((i += 1)) -le 20000 ]; do sleep 0.01; done"

func TestRunPassesExitCode(t *testing.T) {
	for script, want := range map[string]int{"true": 0, "exit 3": 3, "exit 255": 255, "kill -9 $$": 137} {
		cmd := wrapped(t, script)
		if out, _ := cmd.CombinedOutput(); cmd.ProcessState.ExitCode() != want {
			t.Errorf("%s: got %v, want the exit code %d\n%s", script, cmd.ProcessState, want, out)
		}
	}
	expectExit(t, "run --service shop --dir metrics -- no-such-command", 127, "not found")
	expectExit(t, "run --service shop --dir metrics -- /dev/null", 126, "permission denied")
}

func TestRunPassesArgumentsAndEnvironment(t *testing.T) {
	cmd := wrapped(t, `printf '%s|' "$@" "$(cat)" "$(umask)" "${PYTHONPATH#*:}"; cd "$PROMETHEUS_MULTIPROC_DIR" && pwd`,
		"--help", "", "-5", "--", "a b,c")
	cmd.Env = append(cmd.Env, "PROMETHEUS_MULTIPROC_DIR=/missing", "PYTHONPATH=/own")
	cmd.Stdin = strings.NewReader("input")
	umask, err := exec.Command("sh", "-c", "umask").Output()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.CombinedOutput()
	want := "--help||-5|--|a b,c|input|" + strings.TrimSpace(string(umask)) + "|/own|" + filepath.Join(cmd.Dir, "metrics")
	if err != nil || !strings.HasPrefix(string(out), want) {
		t.Errorf("got %q, %v, want the prefix %q", out, err, want)
	}
}

func TestRunPassesSignals(t *testing.T) {
	// If the tests run under nohup, a child inherits that it ignores SIGHUP, unless this process handles the signal.
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, unix.SIGHUP)
	defer signal.Stop(hangups)

	cmd := wrapped(t, `for s; do trap "echo $s" $s; done; trap "exit 9" ALRM`+idle,
		"HUP", "INT", "QUIT", "TERM", "USR1", "USR2", "TTIN", "TTOU", "WINCH")
	expect := startWrapped(t, cmd)
	expect("ready")
	for _, name := range []string{"TERM", "TERM", "INT", "QUIT", "HUP", "USR1", "USR2", "TTIN", "TTOU", "WINCH"} {
		cmd.Process.Signal(unix.SignalNum("SIG" + name))
		expect(name)
	}
	cmd.Process.Signal(unix.SIGALRM)
	if cmd.Wait(); cmd.ProcessState.ExitCode() != 9 {
		t.Errorf("got %v, want the service's exit code", cmd.ProcessState)
	}
}

func TestRunKeepsIgnoringHangups(t *testing.T) {
	cmd := wrapped(t, `kill -HUP $$ $PPID; echo alive`)
	cmd.Path, cmd.Args = "/bin/sh", append([]string{"sh", "-c", `trap "" HUP; exec "$@"`, "sh"}, cmd.Args...)
	if out, err := cmd.CombinedOutput(); err != nil || string(out) != "alive\n" {
		t.Errorf("got %q, %v", out, err)
	}
}

// TestRunPassesNoSecondInterrupt presses Ctrl-C, which the terminal sends to both processes. The wrapper is frozen
// until the service has handled it, so that two signals could not merge.
func TestRunPassesNoSecondInterrupt(t *testing.T) {
	master, terminal := openTerminal(t)
	cmd := wrapped(t, `trap "echo INT" INT; trap "echo USR1" USR1; trap exit TERM`+idle)
	cmd.Stdin, cmd.SysProcAttr = terminal, &syscall.SysProcAttr{Setsid: true, Setctty: true}
	expect := startWrapped(t, cmd)
	expect("ready")
	cmd.Process.Signal(unix.SIGSTOP)
	var info unix.Siginfo
	if err := unix.Waitid(unix.P_PID, cmd.Process.Pid, &info, unix.WSTOPPED, nil); err != nil {
		t.Fatal(err)
	}
	io.WriteString(master, "\x03")
	expect("INT")
	cmd.Process.Signal(unix.SIGCONT)
	for range 2 {
		cmd.Process.Signal(unix.SIGUSR1)
		expect("USR1")
	}
}

func TestServiceEndsWithWrapper(t *testing.T) {
	cmd := wrapped(t, `trap "echo TERM; exit" TERM`+idle)
	expect := startWrapped(t, cmd)
	expect("ready")
	cmd.Process.Kill()
	expect("TERM")
}

func TestRunEndsOrphans(t *testing.T) {
	cmd := wrapped(t, `trap "exit 3" USR1; sh -c 'trap "echo TERM; exit" TERM`+idle+`' & wait`)
	expect := startWrapped(t, cmd)
	expect("ready")
	cmd.Process.Signal(unix.SIGUSR1)
	expect("TERM")
	if cmd.Wait(); cmd.ProcessState.ExitCode() != 3 {
		t.Errorf("got %v, want the service's exit code", cmd.ProcessState)
	}
}

func TestRunKillsOrphansThatIgnoreSignals(t *testing.T) {
	t.Parallel()
	// Output returns only when the orphan has closed the pipe.
	out, err := wrapped(t, `trap "" TERM; (sleep 100; echo survived) &`).Output()
	if err != nil || len(out) > 0 {
		t.Errorf("got %q, %v", out, err)
	}
}

func TestRunPassesActivatedSockets(t *testing.T) {
	cmd := wrapped(t, `[ "$LISTEN_PID" = $$ ] && cat <&3`)
	cmd.Path, cmd.Args = "/bin/sh", append([]string{"sh", "-c", `LISTEN_PID=$$ exec "$@" 3<&0`, "sh"}, cmd.Args...)
	cmd.Stdin = strings.NewReader("socket")
	if out, err := cmd.CombinedOutput(); err != nil || string(out) != "socket" {
		t.Errorf("got %q, %v", out, err)
	}
}

func TestRunStartsServiceWithoutDirectory(t *testing.T) {
	startNode(t)
	cmd := quipuCommand(t, "run --service shop --dir /dev/null/"+filepath.Base(filepath.Dir(t.TempDir()))+" -- sh -c")
	cmd.Args = append(cmd.Args, `echo "$PROMETHEUS_MULTIPROC_DIR"`)
	var log strings.Builder
	cmd.Stderr = &log
	out, err := cmd.Output()
	isLogged := strings.Contains(log.String(), "not a directory")
	if err != nil || !strings.HasPrefix(string(out), "/dev/shm/quipu-") || !isLogged {
		t.Fatalf("got %q, %v\n%s", out, err, &log)
	}
	defer os.RemoveAll(filepath.Dir(filepath.Dir(strings.TrimSpace(string(out)))))
	expectOutput(t, `get quipu_persist_errors_total{job="shop",reason="file"}`, "1")
}

func TestSidecarStopsOnSignal(t *testing.T) {
	cmd := quipuCommand(t, "run --server 127.0.0.1:1 --service shop --dir metrics")
	startWrapped(t, cmd)
	poll.UntilNoError(t, "the live directory", func() error {
		_, err := os.Stat(filepath.Join(cmd.Dir, "metrics/live"))
		return err
	})
	cmd.Process.Signal(unix.SIGTERM)
	if err := cmd.Wait(); err != nil {
		t.Error(err)
	}
}

func TestRunRejectsBadFlags(t *testing.T) {
	for flags, want := range map[string]string{
		"--dir d":                                       "--service",
		`--service "" --dir d`:                          "--service",
		`--service s --dir ""`:                          "--dir",
		`--service s --dir d --node ""`:                 "--node",
		"--service s --dir d --interval 2m":             "between 10ms and 1m",
		"--service s --dir d --tenant _node":            "--tenant",
		"--dir d --service " + strings.Repeat("s", 129): "the limit is 128",
		"--service s --dir d --token-file missing":      "--token-file",
		"--service s --dir d --nod n":                   "unknown flag --nod",
	} {
		expectExit(t, "run "+flags+" -- false", exitUsage, want)
	}
	expectExit(t, "run --service s --dir d --", exitUsage, "the command after -- is missing")
}
