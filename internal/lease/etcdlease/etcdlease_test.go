//go:build integration

package etcdlease

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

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

// newSuite returns the conformance suite for the etcd cluster s.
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
			resp, err := service.client.Get(t.Context(), service.prefix+h.Node)
			if err != nil {
				t.Fatal(err)
			}
			for _, kv := range resp.Kvs {
				// The key's value, called a claim, names the incarnation that holds the lease.
				if lease.DecodeClaim(kv.Value).Incarnation != h.Incarnation {
					continue
				}
				if _, err := service.client.Revoke(t.Context(), clientv3.LeaseID(kv.Lease)); err != nil {
					t.Fatal(err)
				}
			}
		},
	}
}

// TestConformance runs the lease conformance suite against a real etcd server.
func TestConformance(t *testing.T) { newSuite(testserver.Shared(t, "etcd", 1), 2*time.Second).Run(t) }

// TestLeaderKilled checks that leases survive the loss of the etcd leader.
func TestLeaderKilled(t *testing.T) {
	s := testserver.Start(t, "etcd", 3)
	newSuite(s, 8*time.Second).RunLeaderKilled(t, func() {
		for i, endpoint := range s.Endpoints {
			c, err := open([]string{endpoint}, "", time.Second)
			if err != nil {
				t.Fatal(err)
			}
			status, err := c.client.Status(t.Context(), endpoint)
			c.Close()
			if err != nil {
				t.Fatal(err)
			}
			if status.Leader == status.Header.MemberId {
				s.Kill(t, i+1) // servers are numbered from 1
				return
			}
		}
		t.Fatal("found no etcd leader")
	})
}

// TestDataLoss checks that leases are reacquired after etcd restarts without its data.
func TestDataLoss(t *testing.T) {
	s := testserver.Start(t, "etcd", 1)
	newSuite(s, 2*time.Second).RunDataLoss(t, func() {
		s.Kill(t, 1)
		if err := os.RemoveAll(filepath.Join(s.Dir, "1", "data")); err != nil {
			t.Fatal(err)
		}
		s.Restart(t)
	})
}
