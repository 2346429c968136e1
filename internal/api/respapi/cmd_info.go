package respapi

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"runtime/metrics"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/shirou/gopsutil/v4/process"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/auth"
)

// This file implements INFO. It omits the fields of Redis for which Quipu has no value.

// infoSection is a section of the INFO reply.
type infoSection struct {
	title string
	// rule is the access that the section requires. The node's load includes all tenants, so it needs the same
	// access as the metrics.
	rule  auth.Rule
	write func(*barrierContext, *infoText)
}

// infoSections is in the same order as in Redis.
var infoSections = []infoSection{
	{"Server", auth.AnyToken, writeServerInfo},
	{"Clients", auth.Monitor, writeClientsInfo},
	{"Memory", auth.Monitor, writeMemoryInfo},
	{"Persistence", auth.AnyToken, fixedInfo("loading:0", "aof_enabled:1")},
	{"Stats", auth.Monitor, writeStatsInfo},
	{"Replication", auth.AnyToken, fixedInfo("role:master", "connected_slaves:0")}, // every node accepts writes
	{"CPU", auth.Monitor, writeCPUInfo},
	{"Cluster", auth.AnyToken, fixedInfo("cluster_enabled:0")}, // clients must not use the Redis Cluster protocol
	{"Keyspace", auth.AnyToken, writeKeyspaceInfo},
}

// infoText builds the INFO reply.
type infoText struct{ strings.Builder }

func (t *infoText) field(name string, value any) {
	fmt.Fprintf(&t.Builder, "%s:%v\r\n", name, value)
}

// runInfo implements "INFO [section ...]". It omits unknown sections, and sections that the caller may not read.
func runInfo(_ context.Context, b *barrierContext, args [][]byte) string {
	requested := func(name string) bool {
		return slices.ContainsFunc(args[1:], func(arg []byte) bool {
			return strings.EqualFold(unsafeString(arg), name)
		})
	}
	all := len(args) == 1 || requested("default") || requested("all") || requested("everything")
	var text infoText
	for _, section := range infoSections {
		if !all && !requested(section.title) || b.client.caller.Check(section.rule, "") != quipu.CodeOK {
			continue
		}
		if text.Len() > 0 {
			text.WriteString("\r\n")
		}
		text.WriteString("# " + section.title + "\r\n")
		section.write(b, &text)
	}
	b.out.Verbatim(text.String())
	return ""
}

func fixedInfo(lines ...string) func(*barrierContext, *infoText) {
	return func(_ *barrierContext, t *infoText) { t.WriteString(strings.Join(lines, "\r\n") + "\r\n") }
}

func writeServerInfo(b *barrierContext, t *infoText) {
	uptime := time.Since(b.server.started)
	t.field("redis_version", redisVersion)
	t.field("quipu_version", b.server.cfg.Version)
	t.field("quipu_node", b.server.cfg.Node)
	t.field("redis_mode", "standalone")
	t.field("os", runtime.GOOS)
	t.field("arch_bits", strconv.IntSize)
	t.field("process_id", os.Getpid())
	t.field("tcp_port", b.server.port())
	t.field("server_time_usec", b.server.cfg.Now().UnixMicro())
	t.field("uptime_in_seconds", int64(uptime/time.Second))
	t.field("uptime_in_days", int64(uptime/(24*time.Hour)))
}

func writeClientsInfo(b *barrierContext, t *infoText) {
	t.field("connected_clients", b.server.Stats().Connections)
	t.field("maxclients", b.server.cfg.MaxConnections)
	t.field("blocked_clients", 0) // there are no commands like BLPOP
}

// thisProcess returns a handle for reading the resource usage of this process.
func thisProcess() *process.Process { return &process.Process{Pid: int32(os.Getpid())} }

func writeMemoryInfo(_ *barrierContext, t *infoText) {
	size := func(name string, bytes uint64) {
		t.field(name, bytes)
		t.field(name+"_human", humanBytes(bytes))
	}
	heap := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	metrics.Read(heap)
	size("used_memory", heap[0].Value.Uint64())
	if memory, err := thisProcess().MemoryInfo(); err == nil {
		size("used_memory_rss", memory.RSS)
	}
	size("maxmemory", 0) // memory does not limit the amount of data
	t.field("maxmemory_policy", "noeviction")
}

// humanBytes formats a size as Redis does, such as "512B" or "1.50M".
func humanBytes(bytes uint64) string {
	const units = "KMGTPE"
	if bytes < 1024 {
		return fmt.Sprintf("%dB", bytes)
	}
	size, unit := float64(bytes)/1024, 0
	for ; size >= 1024; unit++ {
		size /= 1024
	}
	return fmt.Sprintf("%.2f%c", size, units[unit])
}

func writeStatsInfo(b *barrierContext, t *infoText) {
	stats := b.server.Stats()
	t.field("total_connections_received", stats.Accepted)
	t.field("total_commands_processed", stats.Commands)
	t.field("total_net_input_bytes", stats.BytesIn)
	t.field("total_net_output_bytes", stats.BytesOut)
	t.field("rejected_connections", stats.Rejected)
	t.field("evicted_keys", 0) // keys are never evicted
	t.field("total_error_replies", stats.Errors)
}

func writeCPUInfo(_ *barrierContext, t *infoText) {
	if times, err := thisProcess().Times(); err == nil {
		t.field("used_cpu_sys", fmt.Sprintf("%.6f", times.System))
		t.field("used_cpu_user", fmt.Sprintf("%.6f", times.User))
	}
}

// keyspaceTimeout limits the wait for the sizes of databases. Some clients send INFO whenever they connect, so an
// unavailable shard must not delay it for long.
const keyspaceTimeout = time.Second

// writeKeyspaceInfo lists the sizes of the listed databases, except those that are empty or unavailable. It uses stale
// reads, so that monitoring works during a partition.
func writeKeyspaceInfo(b *barrierContext, t *infoText) {
	ctx, cancel := context.WithTimeout(b.server.lifetime, keyspaceTimeout)
	defer cancel()
	numbers := b.client.listedDatabases()
	sizes := make([]int64, len(numbers))
	var wg sync.WaitGroup
	for i, n := range numbers {
		tenant := b.client.databaseTenant(n)
		wg.Go(func() {
			if size, err := b.server.localReader.Size(ctx, tenant); err == nil {
				sizes[i] = size
			}
		})
	}
	wg.Wait()
	for i, n := range numbers {
		if sizes[i] > 0 {
			// Stores do not count the keys that have an expiry. Parsers require the field, so -1 stands for unknown.
			// An avg_ttl of 0 has that meaning in Redis.
			fmt.Fprintf(&t.Builder, "db%d:keys=%d,expires=-1,avg_ttl=0\r\n", n, sizes[i])
		}
	}
}
