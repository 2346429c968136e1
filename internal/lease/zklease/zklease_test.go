//go:build integration

package zklease

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/lease/leasetest"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

func TestMain(m *testing.M) { os.Exit(testserver.Main(m)) }

func open(endpoints []string, cluster string, ttl time.Duration) (*Service, error) {
	return Open(lease.Config{
		Endpoints: endpoints, Path: "/test/" + cluster, TTL: ttl, Logger: slog.New(slog.DiscardHandler),
	})
}

// newSuite returns the conformance suite for the ZooKeeper cluster s.
func newSuite(s *testserver.Server, ttl time.Duration) *leasetest.Remote {
	return &leasetest.Remote{
		Endpoints: s.Endpoints, TTL: ttl,
		Open: func(endpoints []string, cluster string, ttl time.Duration) (lease.Service, error) {
			return open(endpoints, cluster, ttl)
		},
		Expire: func(t *testing.T, cluster string, h lease.Holder) {
			t.Helper()
			service, err := open(s.Endpoints, cluster, ttl)
			if err != nil {
				t.Fatal(err)
			}
			defer service.Close()
			path := service.pathOf(h.Node)
			z, err := service.client().read(path)
			if err == nil && z != nil && z.Incarnation == h.Incarnation {
				err = service.client().Delete(path, anyVersion)
			}
			if err != nil && !errors.Is(err, zk.ErrNoNode) {
				t.Fatal(err)
			}
		},
	}
}

// TestConformance runs the lease conformance suite against a real ZooKeeper server, including the
// expiry of partitioned clients' sessions.
func TestConformance(t *testing.T) {
	newSuite(testserver.Shared(t, "zookeeper", 1), 2*time.Second).Run(t)
}

// TestLeaderKilled checks that leases survive the loss of the ZooKeeper leader.
func TestLeaderKilled(t *testing.T) {
	s := testserver.Start(t, "zookeeper", 3)
	newSuite(s, 8*time.Second).RunLeaderKilled(t, func() {
		for i, endpoint := range s.Endpoints {
			if strings.Contains(serverStatus(t, endpoint), "Mode: leader") {
				s.Kill(t, i+1) // servers are numbered from 1
				return
			}
		}
		t.Fatal("found no ZooKeeper leader")
	})
}

// TestDataLoss checks that leases are reacquired after ZooKeeper restarts without its data.
func TestDataLoss(t *testing.T) {
	s := testserver.Start(t, "zookeeper", 1)
	newSuite(s, 2*time.Second).RunDataLoss(t, func() {
		s.Kill(t, 1)
		if err := os.RemoveAll(filepath.Join(s.Dir, "1", "data", "version-2")); err != nil {
			t.Fatal(err)
		}
		s.Restart(t)
	})
}

// serverStatus returns the output of ZooKeeper's "srvr" command.
func serverStatus(t *testing.T, endpoint string) string {
	t.Helper()
	c, err := net.Dial("tcp", endpoint)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	io.WriteString(c, "srvr")
	text, err := io.ReadAll(c)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// TestNameEscaping checks that unusual node names round-trip through znode paths.
func TestNameEscaping(t *testing.T) {
	s := testserver.Shared(t, "zookeeper", 1)
	c, err := open(s.Endpoints, "names", 10*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	names := []string{".", "..", "...", "a b", "%2E", "n1.example.com", "Zürich", "\u00a0", strings.Repeat("é", 127)}
	for _, name := range names {
		if _, err := c.Acquire(t.Context(), lease.Holder{Node: name, Incarnation: "i"}, 1); err != nil {
			t.Fatalf("%q: %v", name, err)
		}
	}
	holders, err := c.List(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if holders[name] != "i" {
			t.Errorf("the lease of %q is not listed", name)
		}
	}
}
