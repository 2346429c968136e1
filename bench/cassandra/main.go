// Command cassandra measures the table store on one Cassandra server, and prints Markdown tables. It
// uses only the nodes' public interfaces, so it can compare two versions of Quipu. It fails if a count
// differs from the acknowledged operations. It needs Linux and ss (iproute2).
//
//	go run ./bench/cassandra -quipu bin/quipu [-baseline OLD] [-cassandra ADDR] [-run uuid7,native]
//
// The benchmarks keep 512 operations in flight:
//
//	uuid7     adds with a UUIDv7, on 10,000 counters
//	uuid4     adds with a UUIDv4, which is an opaque key; compared with the baseline's uuid7
//	items     new items in 1,000 sets
//	plain     adds without a request ID
//	native    adds to Cassandra's own counters, without Quipu
//	scaling   CPU time and database traffic per add, with 64 tenants on 2 nodes and on 8 nodes
//	failover  how long each of 64 tenants stalls when one of 3 nodes is killed
//	large     5 million counters on a node that is limited to 512 MiB
//
// The first five take turns, so that a change in the machine's speed affects them equally. The load
// generator, the nodes and Cassandra share the machine.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/bench/internal/measure"
)

const (
	allBenchmarks = "uuid7,uuid4,items,plain,native,scaling,failover,large"
	inFlight      = 512
	hotCounters   = 10_000
	manyTenants   = 64
	// longDeadline keeps slow writes from failing, which would understate a rate.
	longDeadline = "--deadline=30s"
)

// bench holds the flags and the database.
type bench struct {
	quipu, baseline string // paths of the binaries
	cassandra       string
	scripts, dir    string
	profileDir      string
	selected        []string
	rounds, warmup  int
	length          time.Duration
	counters        int
	fillLimit       time.Duration

	db *database
}

func main() {
	var b bench
	flag.StringVar(&b.quipu, "quipu", "bin/quipu", "quipu binary")
	flag.StringVar(&b.baseline, "baseline", "", "another quipu binary to compare with")
	flag.StringVar(&b.cassandra, "cassandra", "", "host:port of a Cassandra server on this machine (default: start one)")
	flag.StringVar(&b.scripts, "scripts", "scripts", "directory of cassandra.sh")
	flag.StringVar(&b.dir, "dir", "", "directory for data and logs (default: a temporary directory)")
	flag.StringVar(&b.profileDir, "cpuprofile", "", "directory for CPU profiles of a node, each taken in an extra round")
	flag.IntVar(&b.rounds, "rounds", 3, "measured rounds")
	flag.IntVar(&b.warmup, "warmup", 1, "short rounds that are not measured")
	flag.DurationVar(&b.length, "length", flushInterval, "length of a round; best a multiple of the default")
	flag.IntVar(&b.counters, "counters", 5_000_000, "large: number of counters")
	flag.DurationVar(&b.fillLimit, "fill-limit", 3*time.Minute, "large: continue with fewer counters after this time")
	selected := flag.String("run", allBenchmarks, "benchmarks to run, comma-separated")
	flag.Parse()
	b.selected = strings.Split(*selected, ",")
	log.SetFlags(log.Ltime)

	measure.Main("cassandra", func(ctx context.Context) error {
		if err := b.validate(); err != nil {
			return err
		}
		return measure.InDir(b.dir, func(dir string) error {
			b.dir = dir
			return b.run(ctx)
		})
	})
}

func (b *bench) validate() error {
	for _, name := range b.selected {
		if !slices.Contains(strings.Split(allBenchmarks, ","), name) {
			return fmt.Errorf("-run: unknown benchmark %q: choose from %s", name, allBenchmarks)
		}
	}
	if b.rounds < 1 || b.warmup < 0 || b.counters < 1 || b.length < time.Second || b.fillLimit < time.Second {
		return errors.New("-rounds and -counters must be at least 1, -warmup at least 0, and durations at least 1s")
	}
	return nil
}

func (b *bench) isSelected(name string) bool { return slices.Contains(b.selected, name) }

func (b *bench) run(ctx context.Context) (err error) {
	if b.cassandra == "" {
		// The script's default heap is sized for tests.
		const heap = "_JAVA_OPTIONS=-Xms2g -Xmx2g"
		service, err := measure.StartService(ctx, b.scripts, "cassandra", b.dir, 1, "SYNC=batch", "PAXOS=v2", heap)
		if err != nil {
			return err
		}
		defer service.Stop()
		b.cassandra = service.Endpoints[0]
	}
	if b.db, err = openDatabase(ctx, b.cassandra); err != nil {
		return err
	}
	defer b.db.session.Close()
	fmt.Printf("%s. %d operations in flight. Medians of %d rounds of %v.\n", b.db.description, inFlight, b.rounds, b.length)

	if err := b.throughput(ctx); err != nil {
		return err
	}
	for _, benchmark := range []struct {
		name string
		run  func(context.Context) error
	}{{"scaling", b.scaling}, {"failover", b.failover}, {"large", b.large}} {
		if b.isSelected(benchmark.name) {
			if err := benchmark.run(ctx); err != nil {
				return fmt.Errorf("%s: %w", benchmark.name, err)
			}
		}
	}
	return nil
}

// printHeader starts a Markdown table whose first column is text, and whose other columns are numbers.
func printHeader(columns ...string) {
	fmt.Println()
	printRow(columns...)
	fmt.Println("|---|" + strings.Repeat("--:|", len(columns)-1))
}

func printRow(cells ...string) { fmt.Println("| " + strings.Join(cells, " | ") + " |") }

// whole formats a nonnegative number as an integer with thousands separators.
func whole(x float64) string {
	s := fmt.Sprintf("%.0f", x)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}
