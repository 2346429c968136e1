package supervisor

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
)

// makeNodes makes folders of nodes that belong to a cluster, or, with a - behind the name, to none
// yet.
func makeNodes(t *testing.T, dir, names string) {
	t.Helper()
	for _, name := range strings.Fields(names) {
		name, lone := strings.CutSuffix(name, "-")
		d, err := datadir.Open(filepath.Join(dir, name), datadir.Options{NodeName: name})
		if err == nil && !lone {
			err = d.Make(datadir.NewID(), 1)
		}
		if err != nil {
			t.Fatal(err)
		}
		d.Close()
	}
}

func names(l Local) ([]string, error) {
	former, held, err := l.found()
	if err != nil {
		return nil, err
	}
	return l.names(former, held)
}

// TestNames: the nodes that a folder holds run, and nobody takes the place of one that was
// removed unless more nodes are asked for.
func TestNames(t *testing.T) {
	for name, c := range map[string]struct {
		folders string
		nodes   int
		want    string
	}{
		"first start":            {"", 0, "n1 n2 n3"},
		"as many as asked for":   {"", 2, "n1 n2"},
		"all that are there":     {"n1 n2 n3 n4 n5", 0, "n1 n2 n3 n4 n5"},
		"one in the middle gone": {"n1 n3 n4", 0, "n1 n3 n4"},
		"the first one gone":     {"n2 n3 n10", 0, "n2 n3 n10"},
		"more again":             {"n1 n3 n4", 5, "n1 n2 n3 n4 n5"},
		"other folders":          {"n1 log nginx n0 n02 n+3 nx", 0, "n1"},
		"ended at its start":     {"n1- n2- n3- n4- n5-", 0, "n1 n2 n3 n4 n5"},
		"ended even earlier":     {"n2- n3-", 0, "n1 n2 n3"},
		"then fewer":             {"n1- n2- n3-", 1, "n1"},
		"founded":                {"n1 n2- n3-", 0, "n1 n2 n3"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			makeNodes(t, dir, c.folders)
			got, err := names(Local{Dir: dir, Nodes: c.nodes})
			if err != nil || !slices.Equal(got, strings.Fields(c.want)) {
				t.Errorf("%v, %v; want %s", got, err, c.want)
			}
		})
	}
	dir := t.TempDir()
	for _, f := range []string{"n1", "n2"} {
		if err := os.Symlink(filepath.Join(t.TempDir(), "not mounted"), filepath.Join(dir, f)); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := names(Local{Dir: dir}); err != nil || !slices.Equal(got, []string{"n1", "n2"}) {
		t.Errorf("with links to other disks: %v, %v", got, err)
	}
	for _, c := range []struct{ folders, want string }{
		{"n1 n3", "n1 n2 n3"}, // n2 has lost its folder, n4 was removed
		{"", "n1 n2 n3"},      // a first start
		{"n1- n2- n3-", ""},   // their disks are not mounted
	} {
		dir := t.TempDir()
		makeNodes(t, dir, c.folders)
		former := Status{Nodes: []*ProgramStatus{{Name: "n1", Member: true}, {Name: "n2", Member: true}, {Name: "n3", Member: true}, {Name: "n4"}}}
		if err := former.write(dir); err != nil {
			t.Fatal(err)
		}
		if got, err := names(Local{Dir: dir}); (err != nil) != (c.want == "") || !slices.Equal(got, strings.Fields(c.want)) {
			t.Errorf("with the folders %q of former members: %v, %v; want %s", c.folders, got, err, c.want)
		}
	}
	if got, err := names(Local{Dir: filepath.Join(t.TempDir(), "new")}); err != nil || len(got) != usualNodes {
		t.Errorf("in a folder that is not there: %v, %v", got, err)
	}
}

// TestFolders: what a start leaves tells the next one how many nodes there are, however early it was
// ended; one that fails leaves nothing, and one with fewer nodes takes the other folders away.
func TestFolders(t *testing.T) {
	l := Local{Dir: t.TempDir(), Binary: "quipu", Balancer: "none", Nodes: 5}
	for _, c := range []struct {
		nodes, port int
		want        string
	}{{5, 99999, ""}, {5, 0, "n1 n2 n3 n4 n5"}, {0, 0, "n1 n2 n3 n4 n5"}, {1, 0, "n1"}, {0, 0, "n1 n2 n3"}} {
		l.Nodes, l.HTTPPort = c.nodes, c.port
		if _, err := l.Config(); (err != nil) != (c.want == "") {
			t.Error(err)
		}
		if _, held, err := l.found(); err != nil || !slices.Equal(held, strings.Fields(c.want)) {
			t.Errorf("%d nodes leave %v, %v; want %s", c.nodes, held, err, c.want)
		}
	}
}

// TestBeginAnew: who removes the folders of all nodes has a new cluster, though the status knows of
// the former one.
func TestBeginAnew(t *testing.T) {
	l := Local{Dir: t.TempDir(), Binary: "quipu", Balancer: "none"}
	former := Status{Nodes: []*ProgramStatus{{Name: "n1", Member: true}, {Name: "n2", Member: true}}}
	if err := former.write(l.Dir); err != nil {
		t.Fatal(err)
	}
	for range 2 { // quipu up --detach lays it out, and so does what it starts
		if cfg, err := l.Config(); err != nil || len(cfg.Nodes) != usualNodes {
			t.Fatalf("%d nodes, %v", len(cfg.Nodes), err)
		}
	}
}

// TestPortsStay: a node has the same port when another one was removed.
func TestPortsStay(t *testing.T) {
	for name, want := range map[string]int{"haproxy": 8080, "n1": 8081, "n3": 8083, "n10": 8090} {
		if got := portOf(name, 8080, 1); got != want {
			t.Errorf("%s has port %d, want %d", name, got, want)
		}
	}
	if got := portOf("n1", 8080, 0); got != 8080 {
		t.Errorf("without a balancer n1 has port %d", got)
	}
}

// TestBalancerWaits: the balancer waits for as long as a node takes by its own deadline. It would
// else say that nobody knows what came of a request, before the node does.
func TestBalancerWaits(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	if err := os.WriteFile(filepath.Join(dir, "haproxy"), []byte("#!/bin/sh\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	l := Local{Dir: dir, Nodes: 1, Balancer: "haproxy", Deadline: 30 * time.Second}
	if _, err := l.Config(); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(dir, "haproxy.conf"))
	if err != nil || !strings.Contains(string(text), "timeout server 31000ms") {
		t.Errorf("%v, its configuration is\n%s", err, text)
	}
}

// TestEnvironment: nodes have the settings that are for all, and none of another node's: a lone one
// would join that node's cluster.
func TestEnvironment(t *testing.T) {
	for _, name := range []string{"QUIPU_WINDOW", "QUIPU_PEER_TOKEN", "QUIPU_PEER", "QUIPU_JOIN", "QUIPU_BOOTSTRAP", "QUIPU_ADVERTISE_PEER"} {
		t.Setenv(name, "set here")
	}
	var got []string
	for _, v := range environment() {
		if name, ours := strings.CutSuffix(v, "=set here"); ours {
			got = append(got, name)
		}
	}
	slices.Sort(got)
	if want := []string{"QUIPU_PEER_TOKEN", "QUIPU_WINDOW"}; !slices.Equal(got, want) {
		t.Errorf("nodes inherit %v, want %v", got, want)
	}
}
