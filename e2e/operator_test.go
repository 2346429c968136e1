//go:build linux

package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// neighbours is a cluster whose nodes are processes on this machine's loopback.
func neighbours(t *testing.T) *cluster { return &cluster{t: t} }

// neighbour adds a node that joins the others, or founds the cluster, and waits until
// it serves.
func (c *cluster) neighbour() *node {
	c.t.Helper()
	n := &node{server: newServer(c.t)}
	n.name = fmt.Sprint("n", len(c.nodes)+1)
	addr := freeAddr(c.t)
	n.args = []string{"--peer", addr, "--join", addr, "--bootstrap"}
	if len(c.nodes) > 0 {
		n.args = []string{"--peer", addr, "--join", c.nodes[0].args[1]}
	}
	c.nodes = append(c.nodes, n)
	n.start()
	return n
}

// must runs a command against the server, which has to succeed.
func (s *server) must(args ...string) string {
	s.t.Helper()
	out, code := s.run(args...)
	if code != 0 {
		s.t.Fatalf("quipu %s: exit code %d: %s", strings.Join(args, " "), code, out)
	}
	return out
}

// TestGrowAndShrink: a cluster goes from one node to three and five, and back to one,
// while clients that never send anything again count through its first node, and, as
// long as it is there, through the second. None gets an error, and the count is exact.
func TestGrowAndShrink(t *testing.T) {
	if testing.Short() {
		t.Skip("starts five nodes")
	}
	c := neighbours(t)
	first := c.neighbour()
	var acked atomic.Int64
	count := func(n *node) (end func()) {
		var over atomic.Bool
		var mine sync.WaitGroup
		for range 2 {
			mine.Go(func() {
				for !over.Load() {
					if ok, err := n.add("hits", ""); !ok {
						t.Errorf("a client of %s: %v", n.name, err)
						return
					}
					acked.Add(1)
				}
			})
		}
		return func() { over.Store(true); mine.Wait() }
	}
	endFirst := count(first)
	defer endFirst()
	more := func() {
		t.Helper()
		from := acked.Load()
		await(t, "the clients go on", func() error {
			if acked.Load() < from+50 {
				return fmt.Errorf("%d adds more", acked.Load()-from)
			}
			return nil
		})
	}
	second := c.neighbour()
	endSecond := count(second)
	c.neighbour()
	c.voters(3)
	more()
	c.neighbour()
	c.neighbour()
	c.voters(5)
	more()
	for len(c.nodes) > 1 {
		last := c.nodes[len(c.nodes)-1]
		if last == second {
			endSecond()
		}
		asked := []*node{first, last}[len(c.nodes)%2] // also the one that goes
		asked.must("node", "remove", last.name)
		if code := last.wait(); code != exitForGood {
			t.Errorf("%s was removed and ended with exit code %d, want %d", last.name, code, exitForGood)
		}
		c.nodes = c.nodes[:len(c.nodes)-1]
		more()
	}
	c.voters(1)
	endFirst()
	if v := first.get("hits"); v != acked.Load() {
		t.Errorf("%d adds were acknowledged, %d counted", acked.Load(), v)
	}
}

// TestOperator: what docs/guides/operations.md tells an operator to do: back up and restore,
// rebuild a damaged node, be told that a lone node does not join, and go on with one node when
// the others are lost for ever.
func TestOperator(t *testing.T) {
	if testing.Short() {
		t.Skip("starts five nodes")
	}
	c := neighbours(t)
	first := c.neighbour()
	c.neighbour()
	third := c.neighbour()
	c.voters(3)
	first.must("add", "hits", "3")
	first.must("node", "transfer", "n2")
	backup := filepath.Join(t.TempDir(), "backup.tar")
	third.must("backup", backup)
	third.must("add", "hits", "4")
	if out := third.must("node", "status"); !strings.Contains(out, "  requests\n") { // without a cluster of quipu up
		t.Errorf("node status says:\n%s", out)
	}

	third.kill()
	third.flipInLog()
	third.mustEnd(exitDamage, "quipu node rebuild --data "+third.dir)
	third.must("node", "rebuild", "--data", third.dir, "--yes")
	third.start()
	c.voters(3)
	if v := third.must("get", "hits"); v != "7" {
		t.Errorf("the rebuilt node counts %s, want 7", v)
	}

	lone := newServer(t)
	lone.start()
	lone.stop()
	lone.mustRefuse("belongs to cluster", "--peer", freeAddr(t), "--join", first.args[1])

	for _, n := range c.nodes {
		n.kill()
	}
	for _, row := range []struct {
		from []string
		want string
	}{
		{[]string{"restore", backup}, "3"},
		{[]string{"node", "recover", third.dir, "--force"}, "7"},
	} {
		dir := filepath.Join(t.TempDir(), "data")
		to := "--to"
		if row.from[0] == "restore" {
			to = "--data"
		}
		fresh := newServer(t)
		fresh.must(append(row.from, to, dir, "--node", fresh.name)...)
		fresh.dir = dir
		fresh.start()
		if v := fresh.must("get", "hits"); v != row.want {
			t.Errorf("after %s there are %s, want %s", row.from, v, row.want)
		}
	}
}
