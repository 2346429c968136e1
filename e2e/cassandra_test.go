//go:build integration

package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/tablestore/cassandra"
	"github.com/quipudb/quipu/internal/tablestore/cassandra/cassandratest"
)

//nolint:gochecknoinits // Cassandra is registered only under this file's build tag.
func init() {
	tableStores["cassandra"] = func(t *testing.T) database { return cassandraAt(cassandratest.Config(t, 1)) }
}

// cassandraAt returns the database with the hosts, keyspace and replication factor of cfg.
func cassandraAt(cfg cassandra.Config) database {
	return database{args: []string{
		"--store", "cassandra", "--cassandra-hosts", strings.Join(cfg.Hosts, ","),
		"--cassandra-keyspace", cfg.Keyspace, "--cassandra-replication", cfg.Replication,
	}}
}

// TestCassandraMisconfigured checks that a node exits at startup if it cannot use Cassandra, and that
// quipu store check suggests a remedy.
func TestCassandraMisconfigured(t *testing.T) {
	foreign := cassandratest.Config(t, 1)
	session := cassandratest.Session(t, foreign)
	for _, statement := range []string{
		"CREATE KEYSPACE %s WITH replication = {'class': 'NetworkTopologyStrategy', 'replication_factor': 1}",
		"CREATE TABLE %s.blobs (id int PRIMARY KEY)",
	} {
		if err := session.Query(fmt.Sprintf(statement, foreign.Keyspace)).Exec(); err != nil {
			t.Fatal(err)
		}
	}
	unreachable := cassandra.Config{Hosts: []string{freeAddr(t)}, Keyspace: "any", Replication: "1"}
	for _, tc := range []struct {
		cfg                  cassandra.Config
		wantServe, wantCheck string
	}{
		{foreign, "no table quipu_layout", "with a new keyspace"},
		{unreachable, "quipu store check", "check the hosts and ports"},
	} {
		db := cassandraAt(tc.cfg)
		db.newNode(t, "n1").mustExit(exitFailure, tc.wantServe)
		if out, err := db.run("check"); err == nil || !strings.Contains(out, tc.wantCheck) {
			t.Errorf("quipu store check: got %v, want a failure with %q:\n%s", err, tc.wantCheck, out)
		}
	}
}
