package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
	"github.com/quipudb/quipu/internal/supervisor"
)

// upAgain runs quipu up --detach, without patience, on a folder that is held and has that
// status, and returns what it prints.
func upAgain(t *testing.T, c upCmd, status supervisor.Status, files ...string) (string, error) {
	t.Helper()
	c.Data, c.Detach, c.Store = t.TempDir(), true, "raft"
	c.Detect = cmp.Or(c.Detect, status.Detection)
	text, err := json.Marshal(status)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range append(files, "cluster.json") {
		if err := os.WriteFile(filepath.Join(c.Data, name), text, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	lock, err := datadir.Lock(c.Data)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	out, err := os.Create(filepath.Join(t.TempDir(), "out"))
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	stdout := os.Stdout
	os.Stdout = out
	defer func() { os.Stdout = stdout }()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err = c.Run(ctx)
	printed, _ := os.ReadFile(out.Name())
	return string(printed), err
}

// TestUpAgain: a second quipu up waits until all is ready, names only processes that there
// are, and does not take a single node for the cluster.
func TestUpAgain(t *testing.T) {
	nodes := []*supervisor.ProgramStatus{{Name: "n1", State: supervisor.StateReady}, {Name: "n2", State: supervisor.StateReady, PID: 77}}
	out, err := upAgain(t, upCmd{}, supervisor.Status{PID: 7, State: supervisor.StateReady, Nodes: nodes})
	if err != nil || !strings.Contains(out, "already up") || !strings.Contains(out, "kill -9 77   # node n2") {
		t.Errorf("of a cluster that is ready it says %v\n%s", err, out)
	}
	if out, err := upAgain(t, upCmd{}, supervisor.Status{PID: 7, State: supervisor.StateStarting, Nodes: nodes}); !errors.Is(err, context.Canceled) {
		t.Errorf("it does not wait for a cluster that starts: %v\n%s", err, out)
	}
	away := &supervisor.ProgramStatus{Name: "n3", State: supervisor.StateNotReady, Trouble: "the database is away"}
	if out, err := upAgain(t, upCmd{}, supervisor.Status{PID: 7, State: supervisor.StateReady, Nodes: append(nodes, away)}); !errors.Is(err, context.Canceled) {
		t.Errorf("it does not wait for a node that is not ready any more: %v\n%s", err, out)
	}
	lost := &supervisor.ProgramStatus{Name: "n3", State: supervisor.StateGaveUp, Log: "n3.log"}
	if out, err := upAgain(t, upCmd{}, supervisor.Status{PID: 7, State: supervisor.StateStarting, Nodes: append(nodes, lost)}); err == nil || !strings.Contains(err.Error(), "n3.log says why") {
		t.Errorf("of a cluster that will not be ready it says %v\n%s", err, out)
	}
	out, err = upAgain(t, upCmd{}, supervisor.Status{PID: 7, State: supervisor.StateReady, Nodes: nodes}, "NODE")
	if err == nil || !strings.Contains(err.Error(), "is the folder of a single node") || out != "" {
		t.Errorf("of the folder of a single node it says %v\n%s", err, out)
	}
}

// TestUpNotTaken: a second quipu up says which of its settings the running cluster does not
// have.
func TestUpNotTaken(t *testing.T) {
	ready := func(name string) *supervisor.ProgramStatus {
		return &supervisor.ProgramStatus{Name: name, State: supervisor.StateReady}
	}
	status := supervisor.Status{PID: 7, State: supervisor.StateReady, HTTP: "127.0.0.1:8080", RESP: "127.0.0.1:6380", Detection: "membership",
		Nodes: []*supervisor.ProgramStatus{ready("n1"), ready("n2"), ready("n3")}, Balancer: ready("haproxy")}
	for want, c := range map[string]upCmd{
		"": {LB: "haproxy", HTTPPort: 8080, RESPPort: 6380},
		"nodes 3, not 5; balancer haproxy, not nginx; HTTP port 8080, not 81; Redis protocol port 6380, not 82": {Nodes: 5, LB: "nginx", HTTPPort: 81, RESPPort: 82},
		"quipu node remove n3 --server http://127.0.0.1:8080\n  quipu down":                                     {Nodes: 2, LB: "haproxy"},
		"failure detection membership, not etcd":                                                                {LB: "haproxy", detectFlags: detectFlags{Detect: "etcd"}},
	} {
		out, err := upAgain(t, c, status)
		if err != nil || !strings.Contains(out, want) || strings.Contains(out, "not taken") != (want != "") {
			t.Errorf("it says %v\n%s\nwant %q", err, out, want)
		}
	}
}

// TestDownSingleNode: quipu down does not say that nothing runs where quipu serve does, in
// the folder or in that of a node: make clean-data would remove it.
func TestDownSingleNode(t *testing.T) {
	dir := t.TempDir()
	down := downCmd{Data: dir}
	if err := down.Run(t.Context()); err != nil {
		t.Errorf("where nothing runs it says %v", err)
	}
	for _, path := range []string{dir, filepath.Join(dir, "n1")} {
		node, err := datadir.Open(path, datadir.Options{NodeName: "n1"})
		if err != nil {
			t.Fatal(err)
		}
		if err := down.Run(t.Context()); !errors.Is(err, datadir.ErrInUse) {
			t.Errorf("while a node uses %s it says %v", path, err)
		}
		node.Close()
	}
}

// TestUpAfterDatabase: where nodes counted in a database they do not begin anew in their own folders.
func TestUpAfterDatabase(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "cluster.json"), []byte(`{"state": "stopped", "database": "cassandra/quipu"}`), 0o644); err != nil {
		t.Fatal(err)
	}
	c := upCmd{Data: dir, Detach: true, databaseFlags: databaseFlags{Store: "raft"}}
	if err := c.Run(t.Context()); err == nil || !strings.Contains(err.Error(), "STORE=cassandra") {
		t.Errorf("it says %v", err)
	}
}
