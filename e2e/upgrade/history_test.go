//go:build integration && long

package upgrade

import (
	"fmt"
	"maps"
	"path/filepath"
	"strings"
	"testing"
	"time"

	quipuclient "github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/e2e"
)

// TestQuotaHistory uses a month through an upgrade, its rollback and a second upgrade. More than a year later, the
// months since the upgrade must be complete, also after a restore. The month of the upgrade must not seem complete.
func TestQuotaHistory(t *testing.T) {
	const lastWithoutHistory = "0.2.0"
	b := builds{previous: previousBuild(t, lastWithoutHistory), current: currentBuild(t)}
	start := time.Now().UTC()
	n := e2e.NewServer(t)
	logOnFailure(n)
	consume := func(name string, amount int) {
		n.MustRun("quota", "consume", name, fmt.Sprint(amount), "--step", "month", "--limit", "100",
			"--start-date", start.Add(-10*e2e.Day).Format(time.DateOnly), "--id", "use-"+e2e.NewUUID())
	}
	for _, server := range []build{b.previous, b.current, b.previous, b.current} {
		n.Binary = server.binary
		n.Start()
		consume("stays", 1)
		consume("left-before", 1)
		n.Stop()
	}
	n.Start()
	n.MustRun("upgrade", "finish", "--yes")
	moveTo := func(days time.Duration) {
		n.RestartWithClock(days*e2e.Day, "--max-downtime=20000h")
		n.MustBeReady()
	}
	moveTo(35)
	consume("stays", 7)
	consume("left-after", 9)
	moveTo(440)
	consume("stays", 50)

	check := func(n *e2e.Server) {
		c, used := e2e.NewStrictClient(t, n, quipu.DefaultTenant), make(map[string]int64)
		for q, err := range c.ListQuotas(t.Context(), quipuclient.QuotaQuery{Step: "month", At: start.Add(35 * e2e.Day)}) {
			if err != nil {
				t.Fatal(err)
			}
			used[q.Name] = q.Used.Floor()
		}
		if want := map[string]int64{"stays": 7, "left-after": 9}; !maps.Equal(used, want) {
			t.Errorf("got %v, want %v", used, want)
		}
		at := "--at=" + start.Format(time.RFC3339)
		if out, code := n.Run("quota", "list", "--step", "month", at); code == 0 || !strings.Contains(out, "or later") {
			t.Errorf("the month of the upgrade: got exit code %d and %s, want an error", code, out)
		}
		out := n.MustRun("quota", "check", "stays", "--step", "month", "--limit", "1", "--json", at)
		e2e.CheckContains(t, out, `"used":4`)
	}
	check(n)
	n.MustRun("quota", "list") // archives left-after
	backup := filepath.Join(t.TempDir(), "backup.tar")
	n.MustRun("backup", backup)
	restored := e2e.NewServer(t)
	restored.Env = n.Env
	restore := b.current.quipu("restore", backup, "--data", restored.Dir, "--node", restored.Name)
	restore.Env = append(restore.Environ(), n.Env...)
	run(t, restore)
	restored.Start()
	check(restored)
}
