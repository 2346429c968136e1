package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/clients/go/quipu"
)

// move restores a backup of two million events from the embedded store into Cassandra. One tenant
// puts all data into one shard.
func move(b *h.Build) {
	const calls = 1_000_000
	for _, tenants := range []int{64, 1} {
		b.Case(fmt.Sprint("tenants=", tenants), func() h.Metrics {
			loads := make(map[string]monthLoad)
			for i := range tenants {
				// The sizes differ, so that verification can tell the tenants apart.
				size := calls/tenants + i
				loads[fmt.Sprint("tenant-", i)] = monthOfCalls(size, size/5)
			}
			return measureMove(b, loads)
		})
	}
}

// measureMove moves the events of each tenant. The CPU time is that of both commands, and of the
// source node during the backup. It omits Cassandra's.
func measureMove(b *h.Build, loads map[string]monthLoad) h.Metrics {
	source := b.Start(h.Options{Flags: []string{"--memory-limit=1GiB", longDeadline}})
	var events float64
	for tenant, load := range loads {
		api := source.GoClient(tenant)
		send := func(batch []quipu.Event) { h.Must(api.SendEvents(context.Background(), batch...)) }
		sendBatches(load.before, send)
		sendBatches(load.after, send)
		api.CloseIdle()
		events += load.size()
	}
	source.Nodes[0].Restart() // as in a cutover, which restarts the nodes as read-only

	m := h.Metrics{}
	run := func(command string, args ...string) (cpuSeconds float64) {
		start, p := time.Now(), h.Start(append([]string{b.Binary, command}, args...)...)
		m[command+"-peak-MiB"] = p.Wait()
		m[command+"-s"] = time.Since(start).Seconds()
		return p.CPUSeconds()
	}
	file := filepath.Join(h.TempDir(), "backup")
	before := source.CPUSeconds()
	backupCPU := run("backup", file, "--server", source.HTTP)
	backupCPU += source.CPUSeconds() - before
	source.Stop()

	store := newKeyspace(b)
	restoreCPU := run("restore", append([]string{file}, store...)...)
	m["cpu-us/op"] = (backupCPU + restoreCPU) * 1e6 / events
	m["restore-cpu-us/op"] = restoreCPU * 1e6 / events
	m["file-MiB"] = float64(h.Must(os.Stat(file)).Size()) / (1 << 20)

	target := b.Start(h.Options{Flags: append(store, longDeadline), Database: startCassandra()})
	defer target.Stop()
	for tenant, load := range loads {
		api := target.GoClient(tenant)
		load.verify(func(name string) map[string]int64 { return h.SubjectTotals(api, name) })
		api.CloseIdle()
	}
	return m
}
