package e2e

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	quipuclient "github.com/quipudb/quipu/clients/go/client"
)

// localCluster is a cluster managed by quipu up.
type localCluster struct {
	t   *testing.T
	dir string
	env []string // extra environment for every process
}

// newLocalCluster returns a cluster that is not yet started. It is stopped when the test ends.
func newLocalCluster(t *testing.T, env ...string) *localCluster {
	l := &localCluster{t: t, dir: t.TempDir(), env: env}
	t.Cleanup(func() {
		l.run("down")
		if t.Failed() {
			events, _ := os.ReadFile(filepath.Join(l.dir, "cluster", "events.jsonl"))
			t.Logf("events of the supervisor:\n%s", events)
		}
	})
	return l
}

// localStatus is the part of the supervisor's status file, cluster.json, that the tests use.
type localStatus struct {
	PID   int
	State string
	HTTP  string
	RESP  string
	Nodes []struct {
		PID, Restarts int
		State         string
		HTTP          string
	}
}

// run runs a quipu command with --data set to the cluster's directory, and returns its output.
func (l *localCluster) run(args ...string) (string, error) {
	registerSources()
	cmd := exec.Command(binary, append(args, "--data", filepath.Join(l.dir, "cluster"))...)
	cmd.Dir = l.dir
	cmd.Env = append(os.Environ(), l.env...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (l *localCluster) mustRun(args ...string) string {
	l.t.Helper()
	out, err := l.run(args...)
	if err != nil {
		l.t.Fatalf("quipu %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return out
}

func (l *localCluster) status() (s localStatus) {
	l.t.Helper()
	data, err := os.ReadFile(filepath.Join(l.dir, "cluster", "cluster.json"))
	if err == nil {
		err = json.Unmarshal(data, &s)
	}
	if err != nil {
		l.t.Fatal(err)
	}
	return s
}

// add adds n to the counter "hits" through the cluster's public address, retrying with a request ID,
// and returns the new value.
func (l *localCluster) add(n int64) int64 {
	l.t.Helper()
	c, err := quipuclient.New(quipuclient.Config{Servers: []string{"http://" + l.status().HTTP}, Timeout: time.Minute})
	if err != nil {
		l.t.Fatal(err)
	}
	defer c.CloseIdle()
	v, err := c.Add(l.t.Context(), "hits", n)
	if err != nil {
		l.t.Fatal(err)
	}
	return v
}

func (l *localCluster) waitUntil(description string, condition func() bool) {
	l.t.Helper()
	waitUntil(l.t, description, condition)
}
