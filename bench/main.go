// Command bench measures Quipu, and verifies the counts after every run. Run it without arguments to list the
// scenarios and flags. docs/benchmarks.md describes the scenarios and shows their results.
//
//	go run ./bench -baseline path/to/quipu -run server=quipu incr
package main

import (
	"flag"

	h "github.com/quipudb/quipu/bench/internal/harness"
)

var scenarios = []h.Scenario{
	{Name: "disk", Summary: "latency of a synchronous write", Rounds: 3, Define: disk},
	{Name: "production", Summary: "latency with three nodes, TLS, tokens and HAProxy", Rounds: 3, Define: production},
	{Name: "incr", Summary: "INCR, compared with Redis", Rounds: 10, WarmUp: true, Define: incr},
	{Name: "commands", Summary: "scripts and SADD, compared with Redis", Rounds: 3, Define: commands},
	{Name: "http", Summary: "single HTTP requests", Rounds: 5, Define: singleRequests},
	{Name: "security", Summary: "cost of tokens and TLS", Rounds: 7, Define: security},
	{Name: "ids", Summary: "cost of request IDs", Rounds: 5, Define: requestIDs},
	{Name: "id-soak", Summary: "memory and deduplication with 100 million request IDs", Rounds: 1, Define: idSoak},
	{Name: "events", Summary: "events, compared with adds (Cassandra)", Rounds: 5, WarmUp: true, Define: events},
	{Name: "event-cost", Summary: "CPU and disk per event, compared with PostgreSQL (Cassandra)", Rounds: 3, Define: eventCost},
	{Name: "subjects", Summary: "events and reports with 100,000 subjects", Rounds: 1, Define: subjects},
	{Name: "quotas", Summary: "reservations, compared with consumes", Rounds: 3, WarmUp: true, Define: quotas},
	{Name: "library", Summary: "single calls of the Go client, through HAProxy", Rounds: 5, WarmUp: true, Define: library},
	{Name: "aged", Summary: "events and new items after 12 million IDs", Rounds: 1, Define: aged},
	{Name: "scale", Summary: "a node with 10 million counters (6 GB of disk)", Rounds: 1, Define: scale},
	{Name: "rebuild", Summary: "idle CPU use, and rebuilding a node under load", Rounds: 3, Define: rebuild},
	{Name: "fairness", Summary: "latency of a tenant while another sends large batches", Rounds: 3, Define: fairness},
	{Name: "costly", Summary: "latency of a tenant while another sends the costliest requests", Rounds: 1, Define: costlyRequests},
	{Name: "stalls", Summary: "stalls after a node is killed or hangs (root)", Rounds: 10, Isolated: true, Define: stalls},
	{Name: "faults", Summary: "throughput with a slow or corrupt node (root)", Rounds: 1, Isolated: true, Define: faults},
	{Name: "spike", Summary: "goodput during and after a spike (root)", Rounds: 3, Isolated: true, Define: spike},
	{Name: "import", Summary: "log import", Rounds: 5, Define: logImport},
	{Name: "otlp", Summary: "OTLP, compared with the OpenTelemetry Collector (Cassandra)", Rounds: 5, WarmUp: true, Define: otlp},
	{Name: "services", Summary: "the dashboard's Services page, with 30 days of history", Rounds: 5, Define: services},
	{Name: "scrape", Summary: "a scrape, compared with Pushgateway (Cassandra)", Rounds: 7, WarmUp: true, Define: scrape},
	{Name: "cassandra", Summary: "one node on Cassandra, compared with Cassandra's counters", Rounds: 3, WarmUp: true, Define: cassandra},
	{Name: "cassandra-nodes", Summary: "cost of more nodes on Cassandra", Rounds: 3, WarmUp: true, Define: cassandraNodes},
	{Name: "cassandra-failover", Summary: "stalls after a node on Cassandra is killed", Rounds: 3, Define: cassandraFailover},
	{Name: "cassandra-scale", Summary: "5 million counters on Cassandra", Rounds: 1, Define: cassandraScale},
	{Name: "cassandra-events", Summary: "20 million event IDs on Cassandra, and a takeover", Rounds: 1, Define: cassandraEvents},
}

func main() {
	updateTables := flag.Bool("tables", false, "run nothing, and generate the tables in "+docPath+" from "+h.ResultsDir)
	flag.Parse()
	if *updateTables {
		h.ChdirToRoot()
		h.Check(writeTables())
		return
	}
	h.Main(scenarios)
}
