//go:build integration

package e2e

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// TestTableStoreBackup backs up each table store under load, and restores it into a database of the next kind.
func TestTableStoreBackup(t *testing.T) {
	kinds := slices.Sorted(maps.Keys(tableStores))
	for i, from := range kinds {
		to := kinds[(i+1)%len(kinds)]
		t.Run(from+" to "+to, func(t *testing.T) { testTableStoreBackup(t, tableStores[from](t), tableStores[to](t)) })
	}
}

func testTableStoreBackup(t *testing.T, source, target database) {
	nodes := source.startCluster(t, 2, 2, "--time-zone", usageZone).nodes
	expect := func(db database, wantCode int, want string, args ...string) {
		t.Helper()
		for _, variable := range append(db.env, longTimeouts...) {
			name, value, _ := strings.Cut(variable, "=")
			t.Setenv(name, value)
		}
		if out, code := nodes[0].run(append(args, db.args...)...); code != wantCode || !strings.Contains(out, want) {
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
			if err := nodes[1].add("hits", fmt.Sprint("id", acked.Load())); err != nil {
				t.Error(err)
				return
			}
		}
	})
	waitUntil(t, "20 adds", func() bool { return acked.Load() >= 20 })
	before, backup := acked.Load(), filepath.Join(t.TempDir(), "backup.tar")
	expect(database{}, 0, "restore it with", "backup", backup)
	expect(source, 0, "no corruption found", "verify")
	stop()

	expect(source, 0, "with 2 shards", "verify", backup)
	expect(source, exitFailure, "not empty", "restore", backup)
	expect(database{}, 0, "Restored", "restore", backup, "--data", t.TempDir())
	data, err := os.ReadFile(backup)
	if err == nil {
		err = os.WriteFile(backup+".part", data[:len(data)-1], 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	target.init(t, "--shards", "2")
	expect(target, exitCorruption, "truncated", "restore", backup+".part")
	target.newNode(t, "n1").mustExit(exitFailure, "run quipu restore again")
	expect(target, 0, "Restored", "restore", backup)
	expect(target, 0, "no corruption found", "verify")

	restored := target.startCluster(t, 1, 2).nodes[0]
	expect(target, 0, "cluster "+restored.clusterID(), "verify")
	restored.waitForSamples(fmt.Sprintf(`quipu_cluster_info{id=%q} 1`, restored.clusterID()))
	usage.verify(t, newUsageClient(t, nil, restored))
	if got := restored.get("hits"); got < before {
		t.Errorf("got %d, want at least the %d adds before the backup", got, before)
	}
	for i := range acked.Load() {
		if err := restored.add("hits", fmt.Sprint("id", i)); err != nil {
			t.Fatal(err)
		}
	}
	if got := restored.get("hits"); got != acked.Load() {
		t.Errorf("got %d after resending all adds, want %d", got, acked.Load())
	}
}
