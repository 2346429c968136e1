//go:build integration

package cassandrastore

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"

	"github.com/quipudb/quipu/internal/network/freeport"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/cqlproxy"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// session runs statements as the cluster's administrator would.
func session(t *testing.T, cfg Config) func(statement string, args ...any) {
	t.Helper()
	cfg, err := cfg.withDefaults()
	if err != nil {
		t.Fatal(err)
	}
	s, err := cfg.connect(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	return func(statement string, args ...any) {
		t.Helper()
		if err := s.Query(cfg.cql(statement), args...).ExecContext(t.Context()); err != nil {
			t.Fatalf("%s: %v", statement, err)
		}
	}
}

// TestInit: several may prepare a keyspace at once, and again.
func TestInit(t *testing.T) {
	s := testserver.Shared(t, "cassandra", 1)
	cfg := Config{Hosts: s.Endpoints, Keyspace: fmt.Sprintf("init_%x", newID()), Replication: "1", Timeout: 30 * time.Second}
	if _, err := Open(t.Context(), cfg); err == nil {
		t.Fatal("a keyspace is open that is not there")
	}
	session(t, cfg)("CREATE KEYSPACE $ks WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}")
	if _, err := Open(t.Context(), cfg); !errors.Is(err, errNoSchema) {
		t.Fatalf("an empty keyspace: %v", err)
	}
	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() {
			if err := Init(t.Context(), cfg); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	open(t, cfg)
	if err := Init(t.Context(), cfg); err != nil {
		t.Fatalf("once more: %v", err)
	}

	local := cfg
	local.Consistency, local.Datacenter = LocalQuorum, "datacenter1"
	if _, err := Open(t.Context(), local); err == nil || !strings.Contains(err.Error(), "local_quorum in datacenter1") {
		t.Errorf("another consistency than the other nodes': %v", err)
	}
	if err := Init(t.Context(), local); err != nil {
		t.Fatal(err)
	}
	open(t, local)
	elsewhere := local
	elsewhere.Datacenter = "datacenter2"
	if _, err := Open(t.Context(), elsewhere); err == nil || strings.Contains(err.Error(), "must agree") {
		t.Errorf("servers of another datacenter are asked: %v", err)
	}

	admin := session(t, cfg)
	admin("UPDATE $ks.quipu_schema SET version = 99 WHERE item = 'tables' IF EXISTS")
	if _, err := Open(t.Context(), local); !errors.Is(err, errNewSchema) {
		t.Errorf("tables of a newer version: %v", err)
	}
	if err := Init(t.Context(), local); !errors.Is(err, errNewSchema) {
		t.Errorf("Init on tables of a newer version: %v", err)
	}
	found, err := Check(t.Context(), local)
	if err != nil || !slices.ContainsFunc(found, func(f table.Finding) bool { return strings.Contains(f.Problem, "newer version") }) {
		t.Errorf("Check on tables of a newer version: %v, %v", found, err)
	}
}

// TestInitCannotListServers: servers that could not be counted are not said to be too few, with the
// advice to do with fewer replicas.
func TestInitCannotListServers(t *testing.T) {
	proxy, err := cqlproxy.Start(testserver.Shared(t, "cassandra", 1).Endpoints[0], func(statements []string) cqlproxy.Fault {
		if strings.HasSuffix(statements[0], "release_version FROM system.peers") {
			return cqlproxy.LoseRequest
		}
		return cqlproxy.None
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(proxy.Close)
	err = Init(t.Context(), Config{Hosts: []string{proxy.Addr()}, Keyspace: fmt.Sprintf("unlisted_%x", newID()), Replication: "3"})
	if err == nil || !strings.Contains(err.Error(), "servers can't be listed") {
		t.Errorf("Init without a list of the servers: %v", err)
	}
}

// TestPeerOutsideRing: a row of system.peers that is only begun, or left over, is no server.
func TestPeerOutsideRing(t *testing.T) {
	cfg := Config{Hosts: testserver.Shared(t, "cassandra", 1).Endpoints, Keyspace: fmt.Sprintf("outside_%x", newID()), Replication: "2", Timeout: 30 * time.Second}
	admin := session(t, cfg)
	defer admin("DELETE FROM system.peers WHERE peer IN ('127.0.0.8', '127.0.0.9')")
	admin("INSERT INTO system.peers (peer) VALUES ('127.0.0.8')")
	admin("INSERT INTO system.peers (peer, data_center) VALUES ('127.0.0.9', 'datacenter1')")
	if err := Init(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), "datacenter1 has 1 of the 2 servers") {
		t.Errorf("Init with one server for two replicas: %v", err)
	}
	if found, err := Check(t.Context(), cfg); err != nil || len(found) != 1 || !strings.Contains(found[0].Problem, "there is no keyspace") {
		t.Errorf("Check finds %v, %v; want only that there is no keyspace", found, err)
	}
}

func TestCheck(t *testing.T) {
	s := testserver.Shared(t, "cassandra", 1)
	cfg := Config{Hosts: s.Endpoints, Keyspace: fmt.Sprintf("check_%x", newID()), Replication: "1", Timeout: 30 * time.Second}
	expect := func(name string, cfg Config, want ...string) {
		t.Helper()
		found, err := Check(t.Context(), cfg)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		for _, w := range want {
			if !slices.ContainsFunc(found, func(f table.Finding) bool { return strings.Contains(f.Problem, w) && f.Remedy != "" }) {
				t.Errorf("%s: %q is not found: %v", name, w, found)
			}
		}
		if len(found) != len(want) {
			t.Errorf("%s: %d findings, want %d: %v", name, len(found), len(want), found)
		}
	}

	nobody, err := freeport.Addr()
	if err != nil {
		t.Fatal(err)
	}
	unreachable := cfg
	unreachable.Hosts = []string{nobody}
	expect("nobody listens", unreachable, "no connection to Cassandra")
	tooMany := cfg
	tooMany.Replication = "3"
	if err := Init(t.Context(), tooMany); err == nil || !strings.Contains(err.Error(), "--cassandra-replication 1") {
		t.Errorf("Init with fewer servers than replicas: %v", err)
	}
	expect("no keyspace", cfg, "there is no keyspace "+cfg.Keyspace)
	admin := session(t, cfg)
	admin("CREATE KEYSPACE $ks WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}")
	expect("fewer servers than replicas", cfg, "1 servers for 3 replicas", "there are no tables")
	if err := Init(t.Context(), cfg); !isUnavailable(err) {
		t.Errorf("Init in a keyspace with more replicas than servers: %v", err)
	}
	admin("ALTER KEYSPACE $ks WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}")
	expect("no tables", cfg, "1 replicas", "there are no tables")
	if err := Init(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	admin("ALTER TABLE $ks.plain WITH read_repair = 'NONE'")
	expect("one replica, no read repair", cfg, "1 replicas", cfg.Keyspace+".plain has read_repair NONE")
	if _, err := Check(t.Context(), Config{}); !errors.Is(err, errNoHosts) {
		t.Errorf("no configuration: %v", err)
	}
}

func isUnavailable(err error) bool {
	var unavailable *gocql.RequestErrUnavailable
	return errors.As(err, &unavailable)
}
