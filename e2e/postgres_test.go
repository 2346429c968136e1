//go:build integration

package e2e

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	quipuclient "github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/tablestore/postgres"
	"github.com/quipudb/quipu/internal/tablestore/postgres/postgrestest"
)

//nolint:gochecknoinits // PostgreSQL is registered only under this file's build tag.
func init() {
	tableStores["postgres"] = func(t *testing.T) database { return postgresAt(postgrestest.Shared(t).Config()) }
}

func postgresAt(cfg postgres.Config) database {
	return database{
		args: []string{"--store", "postgres", "--postgres-schema", cfg.Schema},
		env:  []string{"QUIPU_POSTGRES_URL=" + cfg.URL},
	}
}

// TestPostgresFailover counts while a node is killed and the primary restarts. Then the standby stops, and an
// administrator ends the commits that wait for it. The primary dies with those commits, and the standby takes over.
func TestPostgresFailover(t *testing.T) {
	pg := postgrestest.Start(t, 2)
	c := postgresAt(pg.Config()).startCluster(t, 2, 4, "--deadline", "10s", "--postgres-timeout", "5s")
	load := startRetryingLoad(t, c.nodes)
	load.waitForAllClients()

	c.nodes[0].kill()
	load.waitForAllClients()
	c.startAll()
	pg.Crash(t, 1)
	pg.Restart(t)
	load.waitForAllClients()

	pg.Crash(t, 2)
	before := load.total()
	for _, end := range []string{"pg_cancel_backend", "pg_terminate_backend"} {
		var ended int64
		waitUntil(t, "commits to wait for the standby", func() bool {
			ended += pg.Exec(t, 1, "select "+end+"(pid) from pg_stat_activity where wait_event = 'SyncRep'")
			return ended >= 30
		})
	}
	// Each tenant may have had one reply on its way.
	if n := load.total() - before; n > loadTenants {
		t.Errorf("%d adds were acknowledged without the standby", n)
	}
	pg.FailOver(t, 1)
	load.waitForAllClients()
	pg.FailOver(t, 2)
	load.waitForAllClients()
	load.stopAndCheck(c.nodes[0])
}

// startRetryingLoad starts clients that retry each add with its ID, on all nodes.
func startRetryingLoad(t *testing.T, nodes []*server) *tenantLoad {
	return startClients(t, "hits", func(_ int, tenant string) *quipuclient.Client {
		c, err := quipuclient.New(quipuclient.Config{
			Servers: strings.Split(serverURLs(nodes), ","), Tenant: tenant, Timeout: waitTimeout,
		})
		if err != nil {
			t.Fatal(err)
		}
		return c
	})
}

// TestPostgresStartsLate reads the connection string from a file. The node must wait for the database, and must
// never show the password.
func TestPostgresStartsLate(t *testing.T) {
	pg := postgrestest.Start(t, 1)
	password, err := os.ReadFile(filepath.Join(pg.Dir, "password"))
	if err != nil {
		t.Fatal(err)
	}
	db := database{args: []string{"--store", "postgres", "--postgres-url-file", filepath.Join(pg.Dir, "url")}}
	db.newNode(t, "early").mustExit(exitFailure, "run quipu store init")
	db.init(t, "--shards", "1")
	pg.Crash(t, 1)
	output, err := db.run("check")
	if err == nil {
		t.Error("quipu store check succeeded without a database")
	}
	checkContains(t, output, "connection refused", "check the connection string")

	n := db.newNode(t, "n1")
	n.startAsync()
	n.waitForLog("waiting for the database", "connection refused")
	n.expectPage("/readyz", "the node is waiting for PostgreSQL")
	pg.Restart(t)
	n.mustBeReady()
	n.addEventually("hits", "first")
	var status jsonObject
	if err := n.call(http.MethodGet, "/v1/status", &status); err != nil {
		t.Fatal(err)
	}
	if output += toJSON(status) + n.out.String(); strings.Contains(output, string(password)) {
		t.Errorf("the output has the password:\n%s", output)
	}
	checkContains(t, output, "postgres/postgres/quipu")
}

// TestErasureSharesRoundTrips erases a subject that has one event, among 300 days of metrics.
func TestErasureSharesRoundTrips(t *testing.T) {
	n := tableStores["postgres"](t).startCluster(t, 1, 1).nodes[0]
	events := []quipu.Event{{Name: "m0", Subject: new("bob")}}
	for i := range 300 {
		at := time.Now().AddDate(0, 0, -i%30)
		events = append(events, quipu.Event{Name: fmt.Sprint("m", i/30), Subject: new("ann"), Time: at})
	}
	c := newStrictClient(t, n, quipu.DefaultTenant)
	if _, err := c.SendEvents(t.Context(), events...); err != nil {
		t.Fatal(err)
	}
	reads := func() int {
		const series = `quipu_database_calls_total\{call="read_head"\}`
		count, _ := strconv.Atoi(submatches(series+` (\d+)`, n.waitForSamples(series+".*"))[0])
		return count
	}
	before := reads()
	n.mustRun("usage", "erase", "bob", "--yes")
	// On a busy machine, fewer listings overlap. One after another, they take 332 reads.
	got := reads() - before
	t.Logf("%d reads", got)
	if got > 150 {
		t.Errorf("the erasure took %d reads", got)
	}
	report, err := c.Usage(t.Context(), quipuclient.UsageQuery{Name: "m0", Step: "total", By: []string{"subject"}})
	if err != nil || len(report.Rows) != 1 || report.Rows[0].Subject != "ann" {
		t.Errorf("got %+v, %v; want only ann", report.Rows, err)
	}
}
