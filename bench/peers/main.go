// Command peers compares local three-node clusters of Quipu, etcd and NATS JetStream. All three
// acknowledge a write after a majority has synced it to disk. Each round runs every load on every
// product and verifies the counts. The command prints one JSON line per run and a table of medians.
//
// Each product increments counters in its fastest way:
//
//	        single add                    batch of distinct counters
//	quipu   INCR                          pipeline of INCR
//	etcd    put (etcd has no increment)   transaction of puts
//	nats    publish to a counter stream   atomic batch
//
// Clients use each product's usual Go library and connect to the leader. They share connections unless
// -dedicated is set. Clients and nodes compete for CPU, so the output includes the CPU time per add of
// both. It also includes the disk's sync latency and the nodes' idle CPU use.
//
// A load is written as clients x adds per batch.
//
//	go build -C bench/peers -o ../../bin/bench-peers .
//	bin/bench-peers [-rounds 5] [-loads 1x1,50x1,16x1000] [-peers quipu,etcd,nats]
//
// This is a separate module, so that its libraries do not become dependencies of Quipu.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/bench/internal/measure"
)

func main() {
	var b bench
	flag.StringVar(&b.quipu, "quipu", "bin/quipu", "the quipu binary")
	flag.StringVar(&b.scripts, "scripts", "scripts", "directory containing etcd.sh and nats.sh")
	flag.StringVar(&b.dir, "dir", "", "data directory (default: a temporary directory)")
	flag.IntVar(&b.rounds, "rounds", 5, "rounds, each with every load on every product")
	flag.DurationVar(&b.duration, "duration", 2*time.Second, "duration of a run")
	flag.BoolVar(&b.dedicated, "dedicated", false, "give each client a dedicated connection")
	flag.DurationVar(&b.idle, "idle", 20*time.Second, "duration of the idle measurement; 0 skips it")
	flag.Func("peers", "comma-separated products to measure (default quipu,etcd,nats)", func(text string) error {
		b.products = strings.Split(text, ",")
		if !slices.Contains(b.products, "quipu") {
			return errors.New("the list must include quipu")
		}
		return nil
	})
	loads := flag.String("loads", "1x1,50x1,16x1000", "clients x adds in a batch, comma-separated")
	flag.Parse()
	measure.Main("peers", func(ctx context.Context) error {
		for _, text := range strings.Split(*loads, ",") {
			l, err := parseLoad(text)
			if err != nil {
				return err
			}
			b.loads = append(b.loads, l)
		}
		return measure.InDir(b.dir, func(dir string) error {
			b.dir = dir
			return b.run(ctx)
		})
	})
}

// members is the number of nodes per product.
const members = 3

// counters is the number of counters that adds choose from.
const counters = 10_000

// load describes a closed-loop workload: each client sends one batch at a time.
type load struct{ clients, batch int }

func parseLoad(text string) (load, error) {
	var l load
	if _, err := fmt.Sscanf(text, "%dx%d", &l.clients, &l.batch); err != nil || l.clients < 1 || l.batch < 1 || l.batch > maxBatch {
		return l, fmt.Errorf("load %q: want clients x adds in a batch (1 to %d), like 50x1", text, maxBatch)
	}
	return l, nil
}

func (l load) String() string { return fmt.Sprintf("%dx%d", l.clients, l.batch) }

type bench struct {
	quipu, scripts, dir string
	rounds              int
	duration, idle      time.Duration
	dedicated           bool
	products            []string // the products to measure; nil is all
	loads               []load
	peers               []*peer
	results             []result
}

// peer is a running product under test.
type peer struct {
	name string
	cluster
	acknowledged int64
}

// cluster is implemented once for each product.
type cluster interface {
	// connect opens n connections to the leader.
	connect(ctx context.Context, n int) ([]client, error)
	// total returns the sum of all counters.
	total(ctx context.Context) (int64, error)
	// CPUSeconds returns the total CPU time used by the nodes.
	CPUSeconds() float64
	stop()
}

var errNoLeader = errors.New("the cluster has no leader")

// client wraps a product's client library. Goroutines share a client unless -dedicated is set.
type client interface {
	// add increments the named counters, which are distinct, and waits until the change is durable.
	add(ctx context.Context, names []string) error
	close()
}

// result holds the measurements of one run.
type result struct {
	peer                           string
	load                           load
	round                          int
	perSecond, p50Ms, p99Ms, maxMs float64
	// CPU time per add in the nodes and in the clients.
	nodeMicros, clientMicros float64
}

// disk is the product name under which disk sync latency is reported.
const disk = "fdatasync"

func (b *bench) run(ctx context.Context) error {
	defer func() {
		for _, p := range b.peers {
			p.stop()
		}
	}()
	for _, product := range []struct {
		name  string
		start func(context.Context, *bench) (cluster, error)
	}{{"quipu", startQuipu}, {"etcd", startEtcd}, {"nats", startNATS}} {
		if b.products != nil && !slices.Contains(b.products, product.name) {
			continue
		}
		c, err := product.start(ctx, b)
		if err != nil {
			return fmt.Errorf("start %s: %w", product.name, err)
		}
		b.peers = append(b.peers, &peer{name: product.name, cluster: c})
	}

	for round := range b.rounds {
		if err := b.measureDisk(round); err != nil {
			return err
		}
		for _, l := range b.loads {
			for i := range b.peers {
				p := b.peers[(round+i)%len(b.peers)] // a different product goes first in each round
				r, err := b.measure(ctx, p, l)
				if err != nil {
					return fmt.Errorf("%s at %s: %w", p.name, l, err)
				}
				r.round = round
				b.results = append(b.results, r)
				measure.Print("peers", measure.Row{
					"peer": p.name, "clients": l.clients, "batch": l.batch, "round": round, "addsPerSecond": int(r.perSecond),
					"p50Ms": r.p50Ms, "p99Ms": r.p99Ms, "maxMs": r.maxMs,
					"cpuMicrosPerAdd": r.nodeMicros, "clientCPUMicrosPerAdd": r.clientMicros, "exact": true,
				})
			}
		}
	}

	if err := b.measureIdle(ctx); err != nil {
		return err
	}
	b.printTable()
	return nil
}

// measureDisk measures the disk's sync latency.
func (b *bench) measureDisk(round int) error {
	latencies, err := measure.DiskWrites(b.dir, b.duration/4)
	if err != nil {
		return err
	}
	r := result{
		peer: disk, round: round,
		p50Ms: latencies.PercentileMs(50), p99Ms: latencies.PercentileMs(99), maxMs: latencies.PercentileMs(100),
	}
	b.results = append(b.results, r)
	measure.Print("peers", measure.Row{"peer": disk, "round": round, "p50Ms": r.p50Ms, "p99Ms": r.p99Ms, "maxMs": r.maxMs})
	return nil
}

// measure runs one load on one product and verifies the total. In-flight adds complete, so every
// outcome is known.
func (b *bench) measure(ctx context.Context, p *peer, l load) (result, error) {
	connections := 1
	if b.dedicated {
		connections = l.clients
	}
	clients, err := p.connect(ctx, connections)
	if err != nil {
		return result{}, err
	}
	defer func() {
		for _, c := range clients {
			c.close()
		}
	}()

	var latencies measure.Latencies
	var adds atomic.Int64
	nodeCPUBefore := p.CPUSeconds()
	clientCPUBefore := measure.CPUSeconds(os.Getpid())
	start := time.Now()
	group, sendCtx := errgroup.WithContext(ctx)
	for i := range l.clients {
		c := clients[i%len(clients)]
		group.Go(func() error {
			for time.Since(start) < b.duration {
				names := randomNames(l.batch)
				sent := time.Now()
				if err := c.add(sendCtx, names); err != nil {
					return err
				}
				latencies.Add(time.Since(sent))
				adds.Add(int64(l.batch))
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		return result{}, err
	}

	n := float64(adds.Load())
	r := result{
		peer: p.name, load: l, perSecond: n / time.Since(start).Seconds(),
		p50Ms: latencies.PercentileMs(50), p99Ms: latencies.PercentileMs(99), maxMs: latencies.PercentileMs(100),
		nodeMicros:   (p.CPUSeconds() - nodeCPUBefore) * 1e6 / n,
		clientMicros: (measure.CPUSeconds(os.Getpid()) - clientCPUBefore) * 1e6 / n,
	}

	p.acknowledged += adds.Load()
	total, err := p.total(ctx)
	if err == nil && total != p.acknowledged {
		err = fmt.Errorf("%d adds were acknowledged, the counters hold %d", p.acknowledged, total)
	}
	return r, err
}

// names holds all counter names. The dot is the token separator in NATS subjects.
var names = func() []string {
	all := make([]string, counters)
	for i := range all {
		all[i] = fmt.Sprintf("cnt.%06d", i)
	}
	return all
}()

// randomNames returns n consecutive counter names, starting at a random index.
func randomNames(n int) []string {
	first := rand.IntN(counters - n + 1)
	return names[first : first+n]
}

// measureIdle measures the CPU use of all products without client traffic.
func (b *bench) measureIdle(ctx context.Context) error {
	if b.idle == 0 {
		return nil
	}
	// Let background work caused by the load finish first.
	if err := measure.Sleep(ctx, b.idle/4); err != nil {
		return err
	}
	before := make([]float64, len(b.peers))
	start := time.Now()
	for i, p := range b.peers {
		before[i] = p.CPUSeconds()
	}
	if err := measure.Sleep(ctx, b.idle); err != nil {
		return err
	}
	fmt.Println()
	for i, p := range b.peers {
		percent := 100 * (p.CPUSeconds() - before[i]) / time.Since(start).Seconds()
		measure.Print("peers", measure.Row{"peer": p.name, "idleSeconds": b.idle.Seconds(), "percentOfACore": percent})
	}
	return nil
}

// printTable prints the medians, and the median per-round ratio of Quipu's rate to each product's
// rate.
func (b *bench) printTable() {
	fmt.Printf("\n%-21s %12s %10s %10s %12s %12s %12s\n", "", "adds/s", "p50 ms", "p99 ms", "node µs/add", "client µs/add", "quipu/peer")
	for _, l := range b.loads {
		quipu := b.resultsFor("quipu", l)
		for _, p := range b.peers {
			runs := b.resultsFor(p.name, l)
			fmt.Printf("%-10s %-10s %12.0f %10.2f %10.2f %12.1f %12.1f %12.2f\n", l, p.name,
				median(runs, func(i int) float64 { return runs[i].perSecond }),
				median(runs, func(i int) float64 { return runs[i].p50Ms }),
				median(runs, func(i int) float64 { return runs[i].p99Ms }),
				median(runs, func(i int) float64 { return runs[i].nodeMicros }),
				median(runs, func(i int) float64 { return runs[i].clientMicros }),
				median(runs, func(i int) float64 { return quipu[i].perSecond / runs[i].perSecond }))
		}
	}
	syncs := b.resultsFor(disk, load{})
	fmt.Printf("%-10s %-10s %12s %10.2f %10.2f\n", "", disk, "",
		median(syncs, func(i int) float64 { return syncs[i].p50Ms }), median(syncs, func(i int) float64 { return syncs[i].p99Ms }))
	if singleClient := b.resultsFor("quipu", load{clients: 1, batch: 1}); len(singleClient) == len(syncs) {
		fmt.Printf("\nQuipu's single-client p50 latency is %.1f times one disk sync (median of the rounds)\n",
			median(singleClient, func(i int) float64 { return singleClient[i].p50Ms / syncs[i].p50Ms }))
	}
}

// resultsFor returns a product's results under a load, in round order.
func (b *bench) resultsFor(peer string, l load) []result {
	var out []result
	for _, r := range b.results {
		if r.peer == peer && r.load == l {
			out = append(out, r)
		}
	}
	return out
}

// median returns the median of value(i) over the indexes of results.
func median(results []result, value func(int) float64) float64 {
	values := make([]float64, len(results))
	for i := range results {
		values[i] = value(i)
	}
	return measure.Median(values)
}
