package e2e

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestUp checks quipu up and quipu down without a load balancer. It runs twice to check that data
// survives in between.
func TestUp(t *testing.T) { testUpAndDown(t, "none", "none") }

// testUpAndDown runs a single node behind each load balancer in turn, on the same data directory.
// It checks that the supervisor restarts the node after kill -9 without losing data.
func testUpAndDown(t *testing.T, balancers ...string) {
	l := newLocalCluster(t)
	total := int64(0)
	for _, lb := range balancers {
		up := []string{"up", "--detach", "--nodes", "1", "--http-port", "0", "--resp-port", "0", "--lb", lb}
		checkContains(t, l.mustRun(up...), "redis-cli -p")
		checkContains(t, l.mustRun(up...), "already up; quipu down --data")
		total += 5
		if got := l.add(5); got != total {
			t.Errorf("--lb %s: got value %d, want %d", lb, got, total)
		}

		oldPID := l.status().Nodes[0].PID
		syscall.Kill(oldPID, syscall.SIGKILL)
		total += 2
		if got := l.add(2); got != total {
			t.Errorf("--lb %s: got value %d after kill -9, want %d", lb, got, total)
		}
		if got := l.status().Nodes[0]; got.PID == oldPID || got.Restarts != 1 {
			t.Errorf("after killing process %d: got status %+v, want a new PID and 1 restart", oldPID, got)
		}
		l.waitUntil("quipu ps to report the recovery", func() bool {
			return strings.Contains(l.mustRun("ps"), " before, ")
		})
		url := "http://" + l.status().HTTP
		checkContains(t, l.mustRun("node", "status", "n1", "--server", url), "after: signal: killed")
		checkContains(t, l.mustRun("node", "status"), "n1\n", "  requests\n")

		checkContains(t, l.mustRun("down"), "stopped")
		checkContains(t, l.mustRun("ps", "--json"), `"state":"stopped"`)
		if s := l.status(); s.PID != 0 || s.State != "stopped" {
			t.Errorf("after quipu down: got status %+v, want stopped", s)
		}
	}
	if got, want := l.mustRun("down"), "not running\n"; got != want {
		t.Errorf("second quipu down: got %q, want %q", got, want)
	}
}

// TestUpErrors checks that quipu up explains unusable ports and data directories.
func TestUpErrors(t *testing.T) {
	t.Parallel()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	_, port, _ := net.SplitHostPort(listener.Addr().String())
	_, freePort, _ := net.SplitHostPort(freeAddr(t))
	for name, c := range map[string]struct {
		files []string
		args  string
		want  string
	}{
		"port in use": {
			args: "--lb none --http-port " + port,
			want: "choose other ports with --http-port (make: HTTP_PORT in .env)",
		},
		"invalid port": {
			args: "--lb none --http-port 99999",
			want: "invalid port",
		},
		"overlapping ports": {
			args: "--lb none --http-port " + freePort + " --resp-port " + freePort,
			want: "the ports overlap: resp address 127.0.0.1:" + freePort + " is already assigned",
		},
		"single node data": {
			files: []string{"NODE"},
			args:  "--lb none",
			want:  "is the data directory of a single node",
		},
		"single node and cluster data": {
			files: []string{"NODE", "n1/NODE"},
			args:  "--lb none",
			want:  "contains both cluster nodes (n1, n2, ...) and a single node's data",
		},
		"fewer nodes than before": {
			files: []string{"n1/NODE", "n2/NODE", "n3/NODE"},
			args:  "--lb none --nodes 1",
			want:  ":\n  quipu node remove n3 --server http://127.0.0.1:8080\n  quipu node remove n2 ",
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLocalCluster(t)
			for _, f := range c.files {
				path := filepath.Join(l.dir, "cluster", f)
				if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(path, nil, 0o644); err != nil {
					t.Fatal(err)
				}
			}
			out, err := l.run(append([]string{"up"}, strings.Fields(c.args)...)...)
			if err == nil || !strings.Contains(out, c.want) {
				t.Errorf("got %v, want a failure with %q:\n%s", err, c.want, out)
			}
		})
	}
}

// TestUpSecondSignal checks that a second SIGTERM terminates quipu up during a graceful shutdown.
func TestUpSecondSignal(t *testing.T) {
	cmd := exec.Command(binary,
		"up", "--nodes", "1", "--lb", "none", "--http-port", "0", "--resp-port", "0", "--data", t.TempDir())
	cmd.Dir = t.TempDir()
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	context.AfterFunc(ctx, func() { cmd.Process.Kill() })

	// Send the first SIGTERM when the cluster is ready, and read until the shutdown begins.
	var pid int
	for lines := bufio.NewScanner(out); lines.Scan(); {
		line := lines.Text()
		if _, process, ok := strings.Cut(line, "started    process "); ok {
			fmt.Sscan(process, &pid)
		}
		if strings.Contains(line, "cluster  ready") {
			if pid == 0 {
				t.Fatal("quipu up did not print the node's PID")
			}
			// Suspend the node to stall the shutdown. Only on Linux does it die with its parent.
			syscall.Kill(pid, syscall.SIGSTOP)
			t.Cleanup(func() { syscall.Kill(pid, syscall.SIGKILL) })
			cmd.Process.Signal(syscall.SIGTERM)
		}
		if strings.Contains(line, "stopping") {
			break
		}
	}

	exited := make(chan error)
	go func() { exited <- cmd.Wait() }()
	for {
		// Repeat the signal, because the handler for the first SIGTERM may still be installed.
		cmd.Process.Signal(syscall.SIGTERM)
		select {
		case err := <-exited:
			if err == nil || err.Error() != "signal: terminated" {
				t.Errorf("got exit status %v, want termination by SIGTERM", err)
			}
			return
		case <-time.After(50 * time.Millisecond):
		}
	}
}
