// Package postgrestest runs PostgreSQL for integration tests. The test package's TestMain must call testserver.Main.
package postgrestest

import (
	"context"
	"crypto/rand"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/quipudb/quipu/internal/tablestore/postgres"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// timeout is generous because tests share a busy machine with the servers.
const timeout = 30 * time.Second

// Server is one server, or a primary with a synchronous standby. At first, member 1 is the primary.
type Server struct {
	*testserver.Server
	// URL is the superuser's connection string, with all members.
	URL string
}

// Start starts a server with 1 or 2 members for one test.
func Start(t testing.TB, members int) *Server {
	t.Helper()
	return withURL(t, testserver.Start(t, "postgres", members, "INITDB_FLAGS=--no-sync"))
}

// Shared returns a single server that the package's tests share.
func Shared(t testing.TB) *Server {
	t.Helper()
	return withURL(t, testserver.Shared(t, "postgres", 1, "INITDB_FLAGS=--no-sync"))
}

func withURL(t testing.TB, s *testserver.Server) *Server {
	t.Helper()
	url, err := os.ReadFile(filepath.Join(s.Dir, "url"))
	if err != nil {
		t.Fatal(err)
	}
	return &Server{s, strings.TrimSpace(string(url))}
}

// Config returns the configuration of a schema that does not exist yet.
func (s *Server) Config() postgres.Config {
	return postgres.Config{URL: s.URL, Schema: "test_" + strings.ToLower(rand.Text()), Timeout: timeout}
}

// URLAt returns the superuser's connection string with other hosts, such as that of a proxy.
func (s *Server) URLAt(hosts ...string) string {
	return strings.Replace(s.URL, strings.Join(s.Endpoints, ","), strings.Join(hosts, ","), 1)
}

// Connect returns a session of the superuser on one member, which is closed when the test ends.
func (s *Server) Connect(t testing.TB, member int) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), s.URLAt(s.Endpoints[member-1]))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

// Exec runs statements on one member, in a new session. It returns the number of rows of the last one.
func (s *Server) Exec(t testing.TB, member int, statements ...string) (rows int64) {
	t.Helper()
	conn := s.Connect(t, member)
	defer conn.Close(context.Background())
	for _, statement := range statements {
		tag, err := conn.Exec(t.Context(), statement)
		if err != nil {
			t.Fatalf("%s: %v", statement, err)
		}
		rows = tag.RowsAffected()
	}
	return rows
}

// Crash stops a member without a checkpoint. Unlike Kill, it also ends the member's child processes.
func (s *Server) Crash(t testing.TB, member int) {
	t.Helper()
	pid := s.PID(t, member)
	if err := syscall.Kill(pid, syscall.SIGQUIT); err != nil {
		t.Fatal(err)
	}
	poll.Until(t, "PostgreSQL to exit", func() bool { return syscall.Kill(pid, 0) != nil })
}

// FailOver crashes the primary, and promotes the other member, which it starts if necessary. It then rebuilds
// the former primary as the standby.
func (s *Server) FailOver(t testing.TB, primary int) {
	t.Helper()
	s.Crash(t, primary)
	if err := os.RemoveAll(filepath.Join(s.Dir, strconv.Itoa(primary), "data")); err != nil {
		t.Fatal(err)
	}
	// A standby that is down starts as a primary once its signal file is gone.
	standby := 3 - primary
	if conn, err := pgx.Connect(t.Context(), s.URLAt(s.Endpoints[standby-1])); err == nil {
		conn.Close(t.Context())
		s.Exec(t, standby, "select pg_promote()")
	} else if err := os.Remove(filepath.Join(s.Dir, strconv.Itoa(standby), "data", "standby.signal")); err != nil {
		t.Fatal(err)
	}
	s.Restart(t)
}

// Open initializes a schema, and connects to it until the test ends.
func Open(t testing.TB, cfg postgres.Config, layout table.Layout) *postgres.Table {
	t.Helper()
	if err := postgres.Init(t.Context(), cfg, layout); err != nil {
		t.Fatal(err)
	}
	db, err := postgres.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	return db
}
