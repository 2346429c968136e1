package supervisor

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/raftstore/datadir"
)

// makeNodes creates a data directory for each space-separated name. The node is a cluster member
// unless its name ends in "-".
func makeNodes(t *testing.T, dir, names string) {
	t.Helper()
	for _, name := range strings.Fields(names) {
		name, unjoined := strings.CutSuffix(name, "-")
		d, err := datadir.Open(filepath.Join(dir, name), datadir.Options{NodeName: name})
		if err == nil && !unjoined {
			err = d.Init(datadir.NewID(), 1)
		}
		if err != nil {
			t.Fatal(err)
		}
		d.Close()
	}
}

func nodeNamesOf(l LocalCluster) ([]string, error) {
	prev, nodeDirs, err := l.loadPreviousRun()
	if err != nil {
		return nil, err
	}
	return l.nodeNames(prev, nodeDirs)
}

// TestNodeNames checks that all existing nodes run, and that a removed node is replaced only if more
// nodes are requested.
func TestNodeNames(t *testing.T) {
	for name, c := range map[string]struct {
		dirs  string
		nodes int
		want  string
	}{
		"first start":                  {"", 0, "n1 n2 n3"},
		"explicit count":               {"", 2, "n1 n2"},
		"existing nodes":               {"n1 n2 n3 n4 n5", 0, "n1 n2 n3 n4 n5"},
		"middle node removed":          {"n1 n3 n4", 0, "n1 n3 n4"},
		"first node removed":           {"n2 n3 n10", 0, "n2 n3 n10"},
		"grow after removal":           {"n1 n3 n4", 5, "n1 n2 n3 n4 n5"},
		"unrelated directories":        {"n1 log nginx n0 n02 n+3 nx", 0, "n1"},
		"interrupted before bootstrap": {"n1- n2- n3- n4- n5-", 0, "n1 n2 n3 n4 n5"},
		"interrupted during mkdir":     {"n2- n3-", 0, "n1 n2 n3"},
		"shrink before bootstrap":      {"n1- n2- n3-", 1, "n1"},
		"interrupted after bootstrap":  {"n1 n2- n3-", 0, "n1 n2 n3"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			makeNodes(t, dir, c.dirs)
			got, err := nodeNamesOf(LocalCluster{Dir: dir, Nodes: c.nodes})
			if err != nil || !slices.Equal(got, strings.Fields(c.want)) {
				t.Errorf("got %v, %v; want %s", got, err, c.want)
			}
		})
	}

	// Dangling symlinks count as node directories.
	dir := t.TempDir()
	for _, f := range []string{"n1", "n2"} {
		if err := os.Symlink(filepath.Join(t.TempDir(), "not mounted"), filepath.Join(dir, f)); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := nodeNamesOf(LocalCluster{Dir: dir}); err != nil || !slices.Equal(got, []string{"n1", "n2"}) {
		t.Errorf("dangling symlinks: got %v, %v; want n1 n2", got, err)
	}

	// The status file lists n1, n2 and n3 as members. An empty want means an error.
	for _, c := range []struct{ dirs, want string }{
		{"n1 n3", "n1 n2 n3"}, // n2 lost its directory, and n4 was removed
		{"", "n1 n2 n3"},      // starting over
		{"n1- n2- n3-", ""},   // error: the disks are not mounted
	} {
		dir := t.TempDir()
		makeNodes(t, dir, c.dirs)
		prev := Status{Nodes: []*ProgramStatus{
			{Name: "n1", Member: true}, {Name: "n2", Member: true}, {Name: "n3", Member: true}, {Name: "n4"},
		}}
		if err := prev.write(dir); err != nil {
			t.Fatal(err)
		}
		got, err := nodeNamesOf(LocalCluster{Dir: dir})
		if (err != nil) != (c.want == "") || !slices.Equal(got, strings.Fields(c.want)) {
			t.Errorf("previous members with directories %q: got %v, %v; want %s", c.dirs, got, err, c.want)
		}
	}

	got, err := nodeNamesOf(LocalCluster{Dir: filepath.Join(t.TempDir(), "new")})
	if err != nil || len(got) != defaultNodes {
		t.Errorf("missing directory: got %v, %v; want %d nodes", got, err, defaultNodes)
	}
}

// TestNodeDirs checks that Config records the cluster size by creating the data directories, creates
// none if it fails, and removes unused directories when fewer nodes are requested.
func TestNodeDirs(t *testing.T) {
	l := LocalCluster{Dir: t.TempDir(), Binary: "quipu", Balancer: "none", Nodes: 5}
	for _, c := range []struct {
		nodes, port int
		want        string // the node directories; empty if Config must fail
	}{ // The steps run in order, on the same directory.
		{nodes: 5, port: 99999},
		{nodes: 5, want: "n1 n2 n3 n4 n5"},
		{nodes: 0, want: "n1 n2 n3 n4 n5"},
		{nodes: 1, want: "n1"},
		{nodes: 0, want: "n1 n2 n3"}, // never bootstrapped, so the default size is the minimum
	} {
		l.Nodes, l.HTTPPort = c.nodes, c.port
		if _, err := l.Config(); (err != nil) != (c.want == "") {
			t.Error(err)
		}
		if _, nodeDirs, err := l.loadPreviousRun(); err != nil || !slices.Equal(nodeDirs, strings.Fields(c.want)) {
			t.Errorf("Nodes=%d: got directories %v, %v; want %s", c.nodes, nodeDirs, err, c.want)
		}
	}
}

// TestStartOver checks that removing all data directories yields a new cluster, even though the status
// file still lists the old members.
func TestStartOver(t *testing.T) {
	l := LocalCluster{Dir: t.TempDir(), Binary: "quipu", Balancer: "none"}
	prev := Status{Nodes: []*ProgramStatus{{Name: "n1", Member: true}, {Name: "n2", Member: true}}}
	if err := prev.write(l.Dir); err != nil {
		t.Fatal(err)
	}
	for range 2 { // quipu up --detach calls Config in both the parent and the child process
		if cfg, err := l.Config(); err != nil || len(cfg.Nodes) != defaultNodes {
			t.Fatalf("got %d nodes, %v; want %d", len(cfg.Nodes), err, defaultNodes)
		}
	}
}

// TestPortOf checks that a node's port depends only on its name.
func TestPortOf(t *testing.T) {
	for name, want := range map[string]int{"haproxy": 8080, "n1": 8081, "n3": 8083, "n10": 8090} {
		if got := portOf(name, 8080, 1); got != want {
			t.Errorf("%s has port %d, want %d", name, got, want)
		}
	}
	if got := portOf("n1", 8080, 0); got != 8080 {
		t.Errorf("without a load balancer, n1 has port %d, want 8080", got)
	}
}

// TestBalancerTimeout checks that the load balancer's timeout exceeds the nodes' deadline. Otherwise
// it would report an unknown outcome while the node could still return a definite one.
func TestBalancerTimeout(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	if err := os.WriteFile(filepath.Join(dir, "haproxy"), []byte("#!/bin/sh\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	l := LocalCluster{Dir: dir, Nodes: 1, Balancer: "haproxy", Deadline: 30 * time.Second}
	if _, err := l.Config(); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(dir, "haproxy.conf"))
	if err != nil || !strings.Contains(string(text), "timeout server 31000ms") {
		t.Errorf("want a server timeout of 31000ms, got error %v and configuration:\n%s", err, text)
	}
}

// TestEnvironment checks that nodes inherit cluster-wide settings but not per-node settings, which
// could make them join another cluster, and not the user's tokens.
func TestEnvironment(t *testing.T) {
	for _, name := range []string{
		"QUIPU_DEADLINE", "QUIPU_PEER_SECRET", "QUIPU_PEER", "QUIPU_JOIN", "QUIPU_BOOTSTRAP",
		"QUIPU_ADVERTISE_PEER", "QUIPU_CONFIG",
		"QUIPU_TOKEN",
	} {
		t.Setenv(name, "set here")
	}
	var got []string
	for _, v := range childEnv() {
		if name, ok := strings.CutSuffix(v, "=set here"); ok {
			got = append(got, name)
		}
	}
	slices.Sort(got)
	if want := []string{"QUIPU_DEADLINE", "QUIPU_PEER_SECRET"}; !slices.Equal(got, want) {
		t.Errorf("nodes inherit %v, want %v", got, want)
	}
}

// TestTableStoreNodes checks that nodes on a table store get peer ports, but neither directories nor the
// flags for joining a Raft cluster.
func TestTableStoreNodes(t *testing.T) {
	dir := t.TempDir()
	cfg, err := LocalCluster{Dir: dir, Nodes: 2, Balancer: "none", Database: "cassandra/quipu"}.Config()
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range cfg.Nodes {
		has := func(flag string) bool { return slices.Contains(n.Command, flag) }
		if n.Peer == "" || !has("--peer") || has("--join") || has("--bootstrap") {
			t.Errorf("got command %q, want --peer without --join and --bootstrap", n.Command)
		}
	}
	if entries, err := os.ReadDir(dir); err != nil || len(entries) > 0 {
		t.Errorf("got directory entries %v, %v; want none", entries, err)
	}
}
