//go:build integration && long

package telemetry

import (
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/tablestore/postgres/postgrestest"
)

const (
	healthyStep = "Healthy|Reads and writes work.|Do nothing, unless clients report errors.|requests-fail"
	outageLogs  = "status of (404|50[234])|net::ERR_"
)

// TestDashboardClusterFaults watches the cluster view through HAProxy while nodes hang, die and return.
func TestDashboardClusterFaults(t *testing.T) {
	c := e2e.StartLoopbackCluster(t, 3)
	url := "http://" + e2e.StartBalancer(t, "haproxy", "", c.Nodes).Addrs["http"]
	client := &http.Client{Timeout: time.Second}
	repeat(t, 100*time.Millisecond, func() {
		body := strings.NewReader("{}")
		if resp, err := client.Post(url+"/v1/tenants/default/counters/hits/add", "application/json", body); err == nil {
			resp.Body.Close()
		}
	})
	b := openTab(t, url, "#cluster", outageLogs)
	waitUntilHealthy := func() {
		t.Helper()
		b.wait(nextStep, healthyStep)
		b.wait(`number(text('#total-requests')) > 0`, "true")
	}
	waitUntilHealthy()
	// seen collects every badge. partial is set if a tile has a figure while a node has none.
	b.run(`new MutationObserver(() => {
		window.seen?.add(text('#health'));
		window.partial ||= text('#total-requests') !== '–' && rows('#nodes').some(row => row[5] === '–');
	}).observe($('main'), {subtree: true, childList: true})`)

	for _, role := range []string{"follower", "leader"} {
		hung := c.Leader()
		if role == "follower" {
			hung = c.Others(hung)[0]
		}
		b.run(`window.seen = new Set()`)
		hung.Freeze()
		b.wait(nextStep, "Degraded|Reads and writes work, but one more failure would stop them.|"+
			"Start or restart "+hung.Name+".|a-node-is-down")
		// The other nodes get rates again, after HAProxy has given up the requests that it sent to the hung one.
		b.wait(`[rows('#nodes').filter(row => number(row[5]) > 0).length, text('#totals .rate')]`, `[2,"–|–|–"]`)
		if got := b.run(`[...seen].join()`); strings.Contains(got, "Unknown") {
			t.Errorf("badges while the %s hung: got %s, want no Unknown", role, got)
		}
		b.checkLayouts("hung " + role)
		hung.Signal(syscall.SIGCONT)
		waitUntilHealthy()
	}

	c.Nodes[1].Kill()
	c.Nodes[2].Kill()
	b.wait(nextStep, "Unavailable|Writes are refused, and reads fail.|Start n2 or n3.|the-cluster-is-down")
	b.checkLayouts("no majority")
	c.Nodes[1].Start()
	b.wait(`text('#health, #next-step a')`, "Degraded|Start or restart n3.")
	c.Nodes[2].Start()
	waitUntilHealthy()

	for _, n := range c.Nodes {
		n.Kill()
	}
	b.wait(nextStep, noAnswerStep)
	b.checkLayouts("all down")
	c.StartAll()
	waitUntilHealthy()
	if b.run(`partial`) != "false" {
		t.Error("a total lacked a node")
	}
}

// TestDashboardReasons provokes the states that the page recognizes by the text of the server's reason.
func TestDashboardReasons(t *testing.T) {
	t.Run("downtime", func(t *testing.T) {
		s, b := startWithTab(t, "#cluster", outageLogs)
		s.AddEventually("hits", "first")
		s.RestartWithClock(40 * 24 * time.Hour)
		b.wait(nextStep, "Unavailable|Writes are refused, and reads fail.|"+
			"Correct the clock or, if it is right, confirm the downtime.|confirm-a-long-downtime")
		s.MustRun("clock", "reset", "--yes")
		b.wait(nextStep, healthyStep)
	})
	t.Run("database", func(t *testing.T) {
		pg := postgrestest.Start(t, 1)
		n := e2e.PostgresAt(pg.Config()).StartCluster(t, 1, 2).Nodes[0]
		b := openTab(t, "http://"+n.HTTPAddr, "#cluster", outageLogs)
		b.wait(nextStep, healthyStep)
		pg.Crash(t, 1)
		b.wait(nextStep, "Unavailable|Reads and writes fail through n1.|"+
			"Run quipu store check, and repair the database or its connection.|a-shard-is-unavailable")
		pg.Restart(t)
		b.wait(nextStep, healthyStep)

		pg.Exec(t, 1, "alter system set fsync = off", "select pg_reload_conf()")
		n.Restart() // a running node would refuse writes only after a minute
		b.wait(nextStep,
			"Degraded|Reads work, but writes are refused.|Correct the setting of the database.|the-database-is-unsafe")
	})
}
