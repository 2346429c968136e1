//go:build integration

package databases

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/quipudb/quipu/e2e"
)

// TestTableStoreBackup backs up a table store under load, and restores it into a database of another kind.
func TestTableStoreBackup(t *testing.T) {
	moves := []struct{ from, to string }{{"postgres", "bigtable"}, {"bigtable", "cassandra"}, {"cassandra", "postgres"}}
	for _, m := range moves[:e2e.Sized(1, len(moves))] {
		t.Run(m.from+" to "+m.to, func(t *testing.T) {
			testTableStoreBackup(t, e2e.TableStores[m.from](t), e2e.TableStores[m.to](t))
		})
	}
}

func testTableStoreBackup(t *testing.T, source, target e2e.Database) {
	nodes := source.StartCluster(t, 2, 2, "--time-zone", e2e.UsageZone).Nodes
	expect := func(db e2e.Database, wantCode int, want string, args ...string) {
		t.Helper()
		for _, variable := range append(db.Env, e2e.LongTimeouts...) {
			name, value, _ := strings.Cut(variable, "=")
			t.Setenv(name, value)
			defer os.Unsetenv(name) // a command for another store would reject this database's address
		}
		if out, code := nodes[0].Run(append(args, db.Args...)...); code != wantCode || !strings.Contains(out, want) {
			t.Fatalf("quipu %v: got exit code %d, want %d and %q:\n%s", args, code, wantCode, want, out)
		}
	}
	usage := newUsageWorkload(100)
	usage.send(t, newUsageClient(t, nil, nodes...), 0, len(usage.events))

	var acked atomic.Int64
	var stopped atomic.Bool
	var load sync.WaitGroup
	stop := func() { stopped.Store(true); load.Wait() }
	defer stop()
	load.Go(func() {
		for ; !stopped.Load(); acked.Add(1) {
			if err := nodes[1].Add("hits", fmt.Sprint("id", acked.Load())); err != nil {
				t.Error(err)
				return
			}
		}
	})
	e2e.WaitUntil(t, "20 adds", func() bool { return acked.Load() >= 20 })
	before, backup := acked.Load(), filepath.Join(t.TempDir(), "backup.tar")
	expect(e2e.Database{}, 0, "restore it with", "backup", backup)
	expect(source, 0, "no corruption found", "verify")
	stop()

	expect(source, 0, "with 2 shards", "verify", backup)
	expect(source, e2e.ExitFailure, "not empty", "restore", backup)
	expect(e2e.Database{}, 0, "Restored", "restore", backup, "--data", t.TempDir())
	data, err := os.ReadFile(backup)
	if err == nil {
		err = os.WriteFile(backup+".part", data[:len(data)-1], 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	target.Init(t, "--shards", "2")
	expect(target, e2e.ExitCorruption, "truncated", "restore", backup+".part")
	target.NewNode(t, "n1").MustExit(e2e.ExitFailure, "run quipu restore again")
	expect(target, 0, "Restored", "restore", backup)
	expect(target, 0, "no corruption found", "verify")

	restored := target.StartCluster(t, 1, 2).Nodes[0]
	expect(target, 0, "cluster "+restored.ClusterID(), "verify")
	restored.WaitForSamples(fmt.Sprintf(`quipu_cluster_info{id=%q} 1`, restored.ClusterID()))
	usage.verify(t, newUsageClient(t, nil, restored))
	if got := restored.Get("hits"); got < before {
		t.Errorf("got %d, want at least the %d adds before the backup", got, before)
	}
	for i := range acked.Load() {
		if err := restored.Add("hits", fmt.Sprint("id", i)); err != nil {
			t.Fatal(err)
		}
	}
	if got := restored.Get("hits"); got != acked.Load() {
		t.Errorf("got %d after resending all adds, want %d", got, acked.Load())
	}
}
