//go:build integration

package databases

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/tablestore/postgres"
	"github.com/quipudb/quipu/internal/tablestore/postgres/postgrestest"
	"github.com/quipudb/quipu/internal/tablestore/ring"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

const (
	releaseSchema = "quipu"
	releaseShards = 4
	releaseTables = "postgres.sql.gz"
)

// TestStoredReleases checks that this build reads PostgreSQL's tables of every release, and restores its backup there.
func TestStoredReleases(t *testing.T) {
	pg := postgrestest.Start(t, 1)
	for _, dir := range e2e.ReleaseDirs(t) {
		t.Run(filepath.Base(dir)+"/tables", func(t *testing.T) {
			db := emptySchemaAt(t, pg, e2e.ReleaseReadTime)
			runPipeline(t, pg, `gunzip <"$1" | psql --no-psqlrc --set ON_ERROR_STOP=1 "$0"`, filepath.Join(dir, releaseTables))
			n := db.NewNode(t, "n1")
			n.Start() // without quipu store init, which an upgrade does not run
			e2e.CheckReleaseData(t, n, e2e.EarlyTenant, e2e.LateTenant)
		})
		t.Run(filepath.Base(dir)+"/table.tar", func(t *testing.T) {
			n := emptySchemaAt(t, pg, e2e.ReleaseReadTime).StartRestored(t, dir+"/table.tar", releaseShards)
			e2e.CheckReleaseData(t, n, e2e.EarlyTenant)
		})
	}
}

// TestStoreRelease stores a table store's backup, and the tables of a node that was killed.
func TestStoreRelease(t *testing.T) {
	dir := repo.ReleaseOutput(t, "e2e")
	pg := postgrestest.Start(t, 1)
	c := emptySchemaAt(t, pg, e2e.ReleaseTime).StartCluster(t, 1, releaseShards)
	e2e.WriteReleaseData(t, c.Nodes[0], dir+"/table.tar", func() {
		c.Nodes[0].Stop()
		c.StartAll() // a takeover flushes the ring
	})
	runPipeline(t, pg, `pg_dump --schema `+releaseSchema+` --no-owner "$0" | gzip -9 >"$1"`,
		filepath.Join(dir, releaseTables))

	if flushed, _ := ringOffsets(t, pg, e2e.EarlyTenant); flushed == 0 {
		t.Error("the early tenant's shard has flushed nothing")
	}
	if flushed, end := ringOffsets(t, pg, e2e.LateTenant); flushed == end {
		t.Error("the late tenant's shard has no unflushed record")
	}
}

// releaseConfig has a fixed schema, because a node refuses tables that were copied from another one.
func releaseConfig(pg *postgrestest.Server) postgres.Config {
	cfg := pg.Config()
	cfg.Schema = releaseSchema
	return cfg
}

// emptySchemaAt returns a database whose clock starts at now, as do the clocks of its nodes.
func emptySchemaAt(t *testing.T, pg *postgrestest.Server, now time.Time) e2e.Database {
	offset := time.Until(now).Truncate(time.Millisecond)
	pg.Exec(t, 1, "drop schema if exists "+releaseSchema+" cascade")
	setPostgresClock(t, pg, offset)
	db := e2e.PostgresAt(releaseConfig(pg))
	db.Env = append(db.Env, "QUIPU_TEST_CLOCK_OFFSET="+offset.String())
	return db
}

// setPostgresClock shifts the time that nodes read from the database, if they connect after the first call.
func setPostgresClock(t *testing.T, pg *postgrestest.Server, offset time.Duration) {
	pg.Exec(t, 1,
		"alter role postgres set search_path = public, pg_catalog", // lets this function hide the built-in one
		fmt.Sprintf(`create or replace function public.clock_timestamp() returns timestamptz language sql
			as $$ select pg_catalog.clock_timestamp() + make_interval(secs => %f) $$`, offset.Seconds()))
}

// runPipeline runs a shell command in which $0 is the connection string, and $1 is path.
func runPipeline(t *testing.T, pg *postgrestest.Server, command, path string) {
	t.Helper()
	if out, err := exec.Command("bash", "-o", "pipefail", "-c", command, pg.URL, path).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", command, err, out)
	}
}

// ringOffsets returns up to where the ring of a tenant's shard is flushed, and where it ends.
func ringOffsets(t *testing.T, pg *postgrestest.Server, tenant string) (flushed, end uint64) {
	db, shard := postgrestest.Open(t, releaseConfig(pg), table.Layout{}), store.ShardOf(tenant, releaseShards)
	head, err := db.ReadHead(t.Context(), shard)
	if err != nil {
		t.Fatal(err)
	}
	if _, end, err = ring.Timeline(head.State); err != nil {
		t.Fatal(err)
	}
	checkpoint, err := ring.ReadCheckpoint(t.Context(), db, shard)
	if err != nil {
		t.Fatal(err)
	}
	return checkpoint.Offset, end
}
