package raftstore

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/raftstore/datadir"
)

// joinOnce makes one attempt to join or create a cluster through addr.
func joinOnce(t *testing.T, cfg Config, addr string) (Identity, error) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	return Join(ctx, cfg, []string{addr}, true /* bootstrap */)
}

// TestExpectedClusterRefusesDirectory checks that a node leaves a directory that it refuses as it is.
func TestExpectedClusterRefusesDirectory(t *testing.T) {
	t.Parallel()
	expected, other := datadir.NewID(), datadir.NewID()
	for name, c := range map[string]struct {
		prepare func(*datadir.Dir) error
		mayJoin bool
	}{
		"other cluster": {prepare: func(d *datadir.Dir) error {
			return errors.Join(d.Init(other, 1), d.MarkReady())
		}},
		"repair in other cluster": {prepare: func(d *datadir.Dir) error {
			return errors.Join(d.Init(other, 1), d.MarkReady(), d.LeaveForRepair(time.Now()))
		}},
		"empty": {mayJoin: true, prepare: func(*datadir.Dir) error { return nil }},
		"interrupted join": {mayJoin: true, prepare: func(d *datadir.Dir) error {
			return d.Init(expected, 2)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			files := vfs.NewMem()
			cfg := clusterConfig("n1", files, newNetwork().listen(t, "n1"))
			cfg.ExpectedCluster = expected
			d, err := datadir.Open(cfg.Dir, datadir.Options{FS: cfg.FS, NodeName: cfg.NodeName})
			if err != nil {
				t.Fatal(err)
			}
			// Opening the directory again would restore the copy.
			nodeCopy := files.PathJoin(cfg.Dir, "NODE.copy")
			if err := errors.Join(c.prepare(d), d.Close(), files.Remove(nodeCopy)); err != nil {
				t.Fatal(err)
			}
			before := files.String()

			for _, cfg.Identity = range []Identity{{}, {Cluster: other, ID: 2}} {
				if _, err := Open(cfg); !errors.Is(err, ErrRejected) {
					t.Fatalf("Open as %v: got %v, want ErrRejected", cfg.Identity, err)
				}
			}
			if !c.mayJoin {
				if _, err := joinOnce(t, cfg, "n2"); !errors.Is(err, ErrRejected) {
					t.Errorf("Join: got %v, want ErrRejected", err)
				}
			}
			if after := files.String(); after != before {
				t.Errorf("got files:\n%swant:\n%s", after, before)
			}
		})
	}
}

func TestExpectedClusterPreventsBootstrap(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	net.listen(t, "n2")
	cfg := clusterConfig("n1", vfs.NewMem(), net.listen(t, "n1"))
	if _, err := joinOnce(t, cfg, "n2"); err != nil {
		t.Fatalf("without an expected cluster: %v", err)
	}
	cfg.ExpectedCluster = datadir.NewID()
	if identity, err := joinOnce(t, cfg, "n2"); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v and error %v, want the node to keep waiting", identity, err)
	}
}

// TestExpectedClusterJoins offers a node two clusters. It must join only the expected one.
func TestExpectedClusterJoins(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	config := func(name string) Config { return clusterConfig(name, vfs.NewMem(), net.listen(t, name)) }
	other, expected := net.start(t, config("other")), net.start(t, config("expected"))
	defer other.stop()
	defer expected.stop()

	cfg := config("new")
	cfg.ExpectedCluster = expected.replica.Node().Cluster
	net.start(t, cfg, "other", "expected").stop()
	restarted := net.start(t, cfg, "other", "expected")
	defer restarted.stop()
	if got := restarted.replica.Node().Cluster; got != cfg.ExpectedCluster {
		t.Errorf("got cluster %s, want %s", got, cfg.ExpectedCluster)
	}
	if members := other.Members(); len(members) != 1 {
		t.Errorf("the other cluster has the members %+v, want one", members)
	}
}
