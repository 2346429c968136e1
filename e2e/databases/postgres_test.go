//go:build integration

package databases

import (
	"encoding/json"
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
	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/tablestore/postgres/postgrestest"
)

// TestPostgresFailover counts while a node is killed and the primary restarts. Then the standby stops, and an
// administrator ends the commits that wait for it. The primary dies with those commits, and the standby takes over.
func TestPostgresFailover(t *testing.T) {
	pg := postgrestest.Start(t, 2)
	c := e2e.PostgresAt(pg.Config()).StartCluster(t, 2, 4, "--deadline", "10s", "--postgres-timeout", "5s")
	load := e2e.StartRetryingLoad(t, c.Nodes)
	load.WaitForAllClients()

	c.Nodes[0].Kill()
	load.WaitForAllClients()
	c.StartAll()
	pg.Crash(t, 1)
	pg.Restart(t)
	load.WaitForAllClients()

	pg.Crash(t, 2)
	before := load.Total()
	for _, end := range []string{"pg_cancel_backend", "pg_terminate_backend"} {
		var ended int64
		e2e.WaitUntil(t, "commits to wait for the standby", func() bool {
			ended += pg.Exec(t, 1, "select "+end+"(pid) from pg_stat_activity where wait_event = 'SyncRep'")
			return ended >= 30
		})
	}
	// Each tenant may have had one reply on its way.
	if n := load.Total() - before; n > e2e.LoadTenants {
		t.Errorf("%d adds were acknowledged without the standby", n)
	}
	pg.FailOver(t, 1)
	load.WaitForAllClients()
	pg.FailOver(t, 2)
	load.WaitForAllClients()
	c.WaitAllReady() // the clients may all be using the node whose heartbeats resumed first
	load.StopAndCheck(c.Nodes[0])
}

// TestPostgresStartsLate reads the connection string from a file. The node must wait for the database, and must
// never show the password.
func TestPostgresStartsLate(t *testing.T) {
	pg := postgrestest.Start(t, 1)
	password, err := os.ReadFile(filepath.Join(pg.Dir, "password"))
	if err != nil {
		t.Fatal(err)
	}
	db := e2e.Database{Args: []string{"--store", "postgres", "--postgres-url-file", filepath.Join(pg.Dir, "url")}}
	db.NewNode(t, "early").MustExit(e2e.ExitFailure, "run quipu store init")
	db.Init(t, "--shards", "1")
	pg.Crash(t, 1)
	output, err := db.Run("check")
	if err == nil {
		t.Error("quipu store check succeeded without a database")
	}
	e2e.CheckContains(t, output, "connection refused", "check the connection string")

	n := db.NewNode(t, "n1")
	n.StartAsync()
	n.WaitForLog("waiting for the database", "connection refused")
	n.ExpectPage("/readyz", "the node is waiting for PostgreSQL")
	pg.Restart(t)
	n.MustBeReady()
	n.AddEventually("hits", "first")
	var status json.RawMessage
	if err := n.Call(http.MethodGet, "/v1/status", &status); err != nil {
		t.Fatal(err)
	}
	if output += string(status) + n.Out.String(); strings.Contains(output, string(password)) {
		t.Errorf("the output has the password:\n%s", output)
	}
	e2e.CheckContains(t, output, "postgres/postgres/quipu")
}

// TestErasureSharesRoundTrips erases a subject that has one event, among 300 days of metrics.
func TestErasureSharesRoundTrips(t *testing.T) {
	n := e2e.NewPostgres(t).StartCluster(t, 1, 1).Nodes[0]
	events := []quipu.Event{{Name: "m0", Subject: new("bob")}}
	for i := range 300 {
		at := time.Now().AddDate(0, 0, -i%30)
		events = append(events, quipu.Event{Name: fmt.Sprint("m", i/30), Subject: new("ann"), Time: at})
	}
	c := e2e.NewStrictClient(t, n, quipu.DefaultTenant)
	if _, err := c.SendEvents(t.Context(), events...); err != nil {
		t.Fatal(err)
	}
	reads := func() int {
		const series = `quipu_database_calls_total\{call="read_head"\}`
		count, _ := strconv.Atoi(e2e.Submatches(series+` (\d+)`, n.WaitForSamples(series+".*"))[0])
		return count
	}
	before := reads()
	n.MustRun("usage", "erase", "bob", "--yes")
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
