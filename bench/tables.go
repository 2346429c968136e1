package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	h "github.com/quipudb/quipu/bench/internal/harness"
)

const docPath = "docs/benchmarks.md"

// A table shows the results of one scenario. Each row and column has the form "LABEL | SELECTOR". A cell is the median
// of the results that match the selectors of its row and its column. A selector's words are:
//
//	key=value  part of the name of a case
//	max        the maximum instead of the median
//	any other  the unit, which defaults to ops/s
type table struct {
	corner        string
	columns, rows []string
}

// tables holds the tables by the name of their scenario.
var tables = map[string]table{
	"disk": {"Disk", latencyColumns, []string{"Synchronous write of 4 KiB | block=4KiB"}},
	"production": {"Load", append([]string{"Adds per second |"}, latencyColumns...), []string{
		"HTTP, 250 requests per second | protocol=http rate=250",
		"HTTP, 1,000 requests per second | protocol=http rate=1000",
		"HTTP, 200 batches of 100 per second | protocol=http batch=100",
		"RESP, 2,000 commands per second | protocol=resp batch=1",
		"RESP, 1,250 pipelines of 16 per second | protocol=resp batch=16",
	}},
	"incr": {"`INCR` per second", []string{
		"Quipu | server=quipu", "Quipu, 3 nodes | server=cluster", "Redis | server=redis-fsync", "Redis, no persistence | server=redis-memory",
	}, []string{"1 × 1 | load=1x1", "50 × 1 | load=50x1", "50 × 16 | load=50x16", "50 × 128 | load=50x128"}},
	"commands": {"Commands per second, 50 × 16", []string{"Quipu | server=quipu", "Redis | server=redis-fsync"}, []string{
		"Script, 100,000 keys | command=script",
		"Script, one key | command=script-hot",
		"`SADD` of 2 million new items to one set | command=sadd",
		"The same, to 100,000 sets | command=sadd-many",
	}},
	"http": {"Request", []string{"Per second |", "Node's CPU time, µs | cpu-us/op"}, []string{
		"`GET /livez` | request=livez", "Add to a counter | request=add", "`POST /items` with one item | request=items",
	}},
	"security": {"Adds per second", []string{
		"Quipu | server=quipu", "With tokens | server=tokens", "With TLS | server=tls", "Redis with TLS | server=redis-tls",
	}, []string{"RESP, 50 × 1 | load=50x1", "RESP, 50 × 16 | load=50x16", "HTTP, 50 × 1 | load=http"}},
	"ids": {"Adds per second", []string{"Without IDs | id=none", "With IDs | id=uuid7"}, []string{
		"RESP, 50 × 1 | load=50x1", "RESP, 50 × 16 | load=50x16", "HTTP batches, 8 × 1,000 | load=8x1000",
	}},
	"id-soak": {"100 million request IDs", resultColumn, []string{"Peak memory, MiB | peak-MiB", "Bytes of disk per ID | disk-B/op"}},
	"events": {"Per second", []string{"Adds | kind=adds", "Events | kind=events"}, []string{
		"Batches of 100 | store=raft batch=100", "Batches of 1,000 | batch=1000", "Batches of 100, on Cassandra | store=cassandra",
	}},
	"event-cost": {"Per event", []string{"CPU time, µs | cpu-us/op", "Bytes of disk | disk-B/op"}, []string{
		"A month | load=month server=raft",
		"A month, on Cassandra | load=month server=cassandra",
		"A month, PostgreSQL without Quipu | load=month server=postgres",
		"A busy hour | load=hour server=raft",
		"A busy hour, on Cassandra | load=hour server=cassandra",
		"Single events | load=single server=raft",
		"Single events, on Cassandra | load=single server=cassandra",
	}},
	"subjects": {"3 million events of 100,000 subjects over 31 days", resultColumn, []string{
		"Events per second | ops/s",
		"One subject by day, ms | subject-ms",
		"The same in a tenant that has only this subject, ms | alone-ms",
		"Total of all subjects, ms | total-ms",
		"A page of 10,000 invoice lines, ms | page-ms",
		"Top 10 of the 31 days, ms | top-ms",
		"Top 10 of whole calendar months, ms | top-months-ms",
		"Peak memory, MiB | peak-MiB",
	}},
	"quotas": {"Per second, through three nodes", []string{
		"Consume | call=consume", "Consume, in batches of 100 | call=batch", "Reserve and settle | call=reserve",
	}, []string{
		"One quota | server=raft quotas=1", "5,000 quotas | server=raft quotas=5000",
		"One quota, on Cassandra | server=cassandra quotas=1", "5,000 quotas, on Cassandra | server=cassandra quotas=5000",
	}},
	"library": {"Calls per second", []string{"One caller | callers=1", "64 callers | callers=64"}, []string{
		"Add | call=add", "Event | call=event", "Consume | call=consume",
	}},
	"aged": {"Per second", []string{"First million | first-ops/s", "After 12 million |", "Ratio | sustained/first"}, []string{
		"Events, UUIDv7 | kind=events id=uuid7", "Events, UUIDv4 | kind=events id=uuid4",
		"New items, UUIDv7 | kind=items id=uuid7", "New items, UUIDv4 | kind=items id=uuid4",
	}},
	"scale": {"10 million counters", resultColumn, []string{
		"Peak memory, MiB | peak-MiB",
		"Adds per second to cached counters | hot-ops/s",
		"Adds per second to random counters | cold-ops/s",
		"Longest write stall under adds to cached counters, ms | hot-stall-ms",
		"Longest write stall under adds to random counters, ms | cold-stall-ms",
		"Restart after `kill -9` under adds to cached counters, s | hot-restart-s",
		"Restart after `kill -9` under adds to random counters, s | cold-restart-s",
	}},
	"rebuild": {"Three nodes, 1 million counters", resultColumn, []string{
		"CPU use while idle, % of one core | idle-cpu-%",
		"Time to rebuild a node, s | rebuild-s",
		"Throughput during the rebuild, % | throughput-%",
	}},
	"fairness": {"The other tenant's batches", []string{
		"One node | layout=single p50-ms", "Three nodes, same node | layout=same p50-ms", "Three nodes, another node | layout=other p50-ms",
	}, []string{
		"HTTP, existing counters | protocol=http names=hot", "RESP, existing counters | protocol=resp names=hot",
		"HTTP, new counters with request IDs | protocol=http names=new", "RESP, new counters with request IDs | protocol=resp names=new",
	}},
	"costly": {"Quiet tenant", []string{"Slowest request, ms | max"}, []string{
		"One node | nodes=1 max-ms", "Three nodes, same node | nodes=3 max-ms", "Three nodes, another node | nodes=3 other-max-ms",
	}},
	"stalls": {"Stall in milliseconds", []string{
		"Writes, median | write-ms", "Writes, maximum | write-ms max", "Reads, median | read-ms", "Reads, maximum | read-ms max",
	}, []string{
		"`kill -9` of the leader | fault=kill",
		"`SIGSTOP` of a follower, HAProxy | node=follower balancer=haproxy", "`SIGSTOP` of the leader, HAProxy | node=leader balancer=haproxy",
		"`SIGSTOP` of a follower, NGINX | node=follower balancer=nginx", "`SIGSTOP` of the leader, NGINX | node=leader balancer=nginx",
	}},
	"faults": {"Fault", []string{
		"1 s | second01-%", "2 s | second02-%", "3 s | second03-%", "4 s | second04-%", "5 s | second05-%", "6 s | second06-%",
		"With ID | id-recovery-s", "Without ID | no-id-recovery-s", "`INCR` | incr-recovery-s",
	}, slices.Concat(
		faultRows("Disk writes take 50 ms", "slow-disk"), faultRows("Disk hangs", "hung-disk"),
		faultRows("30% packet loss", "packet-loss"), faultRows("Corrupt SSTable", "corruption"),
	)},
	"spike": {"Requests", []string{
		"Capacity per second | capacity-req/s", "During the spike, % of capacity | spike-%", "Afterwards, % of load | after-%",
	}, []string{
		"1 add, HAProxy | batch=1 balancer=haproxy", "1 add, NGINX | batch=1 balancer=nginx", "1 add, no proxy | batch=1 balancer=none",
		"200 adds, HAProxy | batch=200 balancer=haproxy", "200 adds, NGINX | batch=200 balancer=nginx",
		"200 adds, no proxy | batch=200 balancer=none",
	}},
	"import": {"Input", []string{"Lines per second |"}, []string{"File | input=file", "Pipe | input=pipe", "gzip file | input=gzip"}},
	"otlp": {"Points per second", []string{
		"Collector | server=collector", "Quipu | server=raft", "Quipu, gRPC | server=grpc", "Quipu on Cassandra | server=cassandra",
	}, []string{
		"Delta sums | type=sum temporality=delta", "Cumulative sums | type=sum temporality=cumulative",
		"Delta histograms | type=histogram temporality=delta", "Cumulative histograms | type=histogram temporality=cumulative",
	}},
	"services": {"Time to load, ms", []string{"Median | load-ms", "Maximum | load-ms max"}, []string{
		"All services, 24 hours | view=list step=hour", "All services, 30 days | view=list step=day",
		"One service, 24 hours | view=service step=hour", "One service, 30 days | view=service step=day",
	}},
	"scrape": {"Server", []string{"Time, ms | scrape-ms", "Peak memory, MiB | peak-MiB max", "With 32 scrapers, MiB | busy-peak-MiB max"},
		[]string{"Pushgateway | server=pushgateway", "Quipu | server=raft", "Quipu on Cassandra | server=cassandra"}},
	"peers": {"Clients × batch size", []string{"Quipu | server=quipu", "etcd | server=etcd", "NATS JetStream | server=nats"},
		[]string{"1 × 1 | load=1x1", "50 × 1 | load=50x1", "16 × 1,000 | load=16x1000"}},
	"cassandra": {"One node", []string{"Per second |"}, []string{
		"Adds with a UUIDv7, 10,000 counters | kind=adds id=uuid7",
		"The same, divided among 64 tenants | tenants=64",
		"Adds with a UUIDv4 key | kind=adds id=uuid4",
		"New items in 1,000 sets | kind=items",
		"Adds without a request ID | id=none",
		"Cassandra's own counters, without Quipu | kind=native",
	}},
	"cassandra-nodes": {"Adds with a UUIDv7, 64 tenants", []string{"2 nodes | nodes=2", "8 nodes | nodes=8"}, []string{
		"Adds per second |", "CPU time per add of nodes and Cassandra, µs | cpu-us/op", "Bytes per add, to and from Cassandra | database-B/op",
	}},
	"cassandra-failover": {"One of 3 nodes killed", []string{"Median |", "Maximum | max"}, []string{
		"Longest stall of its tenants, s | resume-s", "Longest stall of another tenant, s | other-stall-s", "Failed requests | failed",
	}},
	"cassandra-scale": {"5 million counters, `--memory-limit 512MiB`", resultColumn, []string{
		"Peak memory, MiB | peak-MiB",
		"New counters per second, 8,192 in flight | fill-ops/s",
		"Adds per second with a UUIDv7 to random counters |",
	}},
	"cassandra-events": {"20 million random event IDs, `--memory-limit 512MiB`", resultColumn, []string{
		"Events per second, third million | third-ops/s",
		"Events per second, twentieth million | last-ops/s",
		"Peak memory, MiB | peak-MiB",
		"Bytes of blobs per ID | blob-B/op",
		"Time from `kill -9` of the owner to the next write, s | resume-s",
	}},
}

var (
	resultColumn   = []string{"Result |"}
	latencyColumns = []string{"p50, ms | p50-ms", "p99, ms | p99-ms", "Maximum, ms | max-ms max"}
)

func faultRows(label, fault string) []string {
	return []string{
		label + ": leader | node=leader balancer=haproxy fault=" + fault,
		label + ": follower | node=follower fault=" + fault,
		label + ": leader, NGINX | balancer=nginx fault=" + fault,
	}
}

// tablePattern matches a table in the document, with the comments around it.
var tablePattern = regexp.MustCompile(`(?s)<!-- table: (\S+) -->\n.*?<!-- end -->`)

func writeTables() error {
	doc, err := os.ReadFile(docPath)
	if err != nil {
		return err
	}
	updated, err := generateTables(string(doc))
	if err != nil {
		return err
	}
	return os.WriteFile(docPath, []byte(updated), 0o644)
}

// generateTables replaces each table in doc whose scenario has recorded results.
func generateTables(doc string) (string, error) {
	for _, match := range tablePattern.FindAllStringSubmatch(doc, -1) {
		name := match[1]
		results, err := os.ReadFile(filepath.Join(h.ResultsDir, name+".txt"))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return "", err
		}
		text, err := tables[name].render(string(results))
		if err != nil {
			return "", fmt.Errorf("table %s: %w", name, err)
		}
		doc = strings.Replace(doc, match[0], fmt.Sprintf("<!-- table: %s -->\n%s\n<!-- end -->", name, text), 1)
	}
	return doc, nil
}

// render returns the table in Markdown. A line "note: TEXT" in the results becomes a paragraph below it.
func (t table) render(results string) (string, error) {
	var out strings.Builder
	fmt.Fprintf(&out, "| %s |", t.corner)
	for _, column := range t.columns {
		label, _, _ := strings.Cut(column, " |")
		fmt.Fprintf(&out, " %s |", label)
	}
	fmt.Fprintf(&out, "\n|---|%s\n", strings.Repeat("--:|", len(t.columns)))
	unused := slices.Concat(t.rows, t.columns)
	for _, row := range t.rows {
		label, rowSelector, _ := strings.Cut(row, " |")
		fmt.Fprintf(&out, "| %s |", label)
		for _, column := range t.columns {
			_, columnSelector, _ := strings.Cut(column, " |")
			if value, ok := cell(results, strings.Fields(rowSelector+" "+columnSelector)); ok {
				out.WriteString(" " + h.Format(value))
				unused = slices.DeleteFunc(unused, func(s string) bool { return s == row || s == column })
			}
			out.WriteString(" |")
		}
		out.WriteString("\n")
	}
	if len(unused) > 0 {
		return "", fmt.Errorf("no results match %q", unused)
	}
	for line := range strings.Lines(results) {
		if note, ok := strings.CutPrefix(line, "note: "); ok {
			out.WriteString("\n" + note)
		}
	}
	return out.String(), nil
}

// cell returns the value that the words of a selector describe, and whether any result matches.
func cell(results string, selector []string) (float64, bool) {
	var keys []string
	unit, summarize := "ops/s", h.Median
	for _, word := range selector {
		switch {
		case strings.Contains(word, "="):
			keys = append(keys, word)
		case word == "max":
			summarize = slices.Max
		default:
			unit = word
		}
	}
	var values []float64
	for line := range strings.Lines(results) {
		fields := strings.Fields(line) // the name, the number of iterations, and pairs of a value and a unit
		if i := slices.Index(fields, unit); i > 0 && strings.HasPrefix(line, "Benchmark") && hasKeys(fields[0], keys) {
			values = append(values, h.Must(strconv.ParseFloat(fields[i-1], 64)))
		}
	}
	if len(values) == 0 {
		return 0, false
	}
	return summarize(values), true
}

// hasKeys reports whether the name of a case has each of the key=value pairs.
func hasKeys(name string, keys []string) bool {
	parts := strings.Split(name, "/")
	return !slices.ContainsFunc(keys, func(key string) bool { return !slices.Contains(parts, key) })
}
