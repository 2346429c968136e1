// Package cassandratest creates keyspaces on a real Cassandra for integration tests. The server comes from
// testserver.Shared, so the test package's TestMain must call testserver.Main.
package cassandratest

import (
	"crypto/rand"
	"strconv"
	"strings"
	"testing"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"

	"github.com/quipudb/quipu/internal/tablestore/cassandra"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// timeout is generous because tests share a busy machine with the servers.
const timeout = 30 * time.Second

// Config returns the configuration of a keyspace that does not exist yet, with one replica on each server of
// a shared cluster of 1 or 3 servers. The keyspace is dropped when the test ends.
func Config(t testing.TB, servers int) cassandra.Config {
	t.Helper()
	cfg := cassandra.Config{
		Hosts:    testserver.Shared(t, "cassandra", servers).Endpoints,
		Keyspace: "test_" + strings.ToLower(rand.Text()), Replication: strconv.Itoa(servers), Timeout: timeout,
	}
	t.Cleanup(func() {
		session := Session(t, cfg)
		if err := session.Query("DROP KEYSPACE IF EXISTS " + cfg.Keyspace).Exec(); err != nil {
			t.Logf("drop keyspace %s: %v", cfg.Keyspace, err)
		}
	})
	return cfg
}

// Init returns the configuration of a new, initialized keyspace on a single server.
func Init(t testing.TB, layout table.Layout) cassandra.Config {
	t.Helper()
	cfg := Config(t, 1)
	if err := cassandra.Init(t.Context(), cfg, layout); err != nil {
		t.Fatal(err)
	}
	return cfg
}

// Open connects to an initialized keyspace until the test ends.
func Open(t testing.TB, cfg cassandra.Config) *cassandra.Table {
	t.Helper()
	db, err := cassandra.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	return db
}

// Session returns a plain CQL session with the hosts and credentials of cfg. It is closed when the test ends.
func Session(t testing.TB, cfg cassandra.Config) *gocql.Session {
	t.Helper()
	cluster := gocql.NewCluster(cfg.Hosts...)
	cluster.Timeout, cluster.ConnectTimeout = timeout, timeout
	cluster.Metadata.CacheMode = gocql.Disabled
	if cfg.User != "" {
		cluster.Authenticator = gocql.PasswordAuthenticator{Username: cfg.User, Password: cfg.Password()}
	}
	if cfg.TLS != nil {
		cluster.SslOpts = &gocql.SslOptions{Config: cfg.TLS(), EnableHostVerification: true}
	}
	session, err := cluster.CreateSession()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { go session.Close() }) // Close can block forever; see cassandra.Table.Close
	return session
}
