// Command cassandra measures Quipu's counters in Cassandra against what a user would
// write on the same server by himself. It starts one Cassandra and one node on it,
// warms both up, prints a JSON line a run and tables, and checks after each run that
// the counters hold what was acknowledged. Its parts:
//
//	rates     adds a second, on one hot counter and on 1,000: Cassandra's own counters
//	          (UPDATE … SET v = v + 1) and a loop of conditional writes (SELECT, then
//	          UPDATE … IF v = ?), by 64 goroutines each; Quipu on a spread and on a strict
//	          tenant, by 64 connections that pipeline 16 adds each
//	latency   one client: an add by Quipu against one plain write by itself
//	lives     a counter whose node was started 1,000 times: a read of it against one of a
//	          counter of a single life
//	scale     what an add costs among 1 to a million counters, and the node's memory
//
//	go run ./bench/cassandra -quipu bin/quipu [-sync periodic] [-parts rates,latency] [-rounds 5]
//
// The rounds are interleaved, so that a drift of the machine meets all alike. The clients
// share its processors with Cassandra and the node.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/bench/internal/measure"
)

func main() {
	var b bench
	flag.StringVar(&b.quipu, "quipu", "bin/quipu", "the quipu binary")
	flag.StringVar(&b.before, "before", "", "another quipu binary, measured beside the first one in a keyspace of its own")
	flag.StringVar(&b.scripts, "scripts", "scripts", "folder of cassandra.sh")
	flag.StringVar(&b.dir, "dir", "", "data directory (default: a temporary directory)")
	flag.StringVar(&b.sync, "sync", "periodic", "Cassandra's commitlog_sync: periodic (acknowledges before the disk has a write), batch or group")
	flag.IntVar(&b.rounds, "rounds", 5, "rounds, each with every run")
	flag.DurationVar(&b.length, "length", 3*time.Second, "length of a run")
	flag.DurationVar(&b.warm, "warm", 2*time.Minute, "how long to warm up at most, if rates go on rising")
	flag.IntVar(&b.lives, "lives", 1000, "part lives: how often a node is started")
	flag.IntVar(&b.counters, "counters", 1_000_000, "part scale: the most counters")
	flag.BoolVar(&b.keep, "keep", false, "leave Cassandra running, warm as it is, for the next run with the same -dir")
	flag.StringVar(&b.modes, "modes", "spread,strict", "parts rates and latency: the tenants' modes, comma-separated")
	parts := flag.String("parts", "rates,latency,lives,scale", "what to measure, comma-separated")
	flag.Parse()
	measure.Main("cassandra", func(ctx context.Context) error {
		return measure.InDir(b.dir, func(dir string) error {
			b.dir = dir
			return b.run(ctx, strings.Split(*parts, ","))
		})
	})
}

type bench struct {
	quipu, before, scripts, dir, sync, modes string
	rounds, lives, counters                  int
	length, warm                             time.Duration
	keep                                     bool

	cassandra *measure.Service
	node      *measure.Node
	former    *measure.Node // of the binary before, if any
}

type part struct {
	name string
	run  func(context.Context) error
}

func (b *bench) run(ctx context.Context, parts []string) (err error) {
	all := []part{{"rates", b.rates}, {"latency", b.latency}, {"lives", b.restarts}, {"scale", b.scale}}
	for _, name := range parts {
		if !slices.ContainsFunc(all, func(p part) bool { return p.name == name }) {
			return fmt.Errorf("part %q: there are rates, latency, lives and scale", name)
		}
	}
	if b.cassandra, err = measure.StartService(ctx, b.scripts, "cassandra", b.dir, 1, "SYNC="+b.sync); err != nil {
		return err
	}
	if !b.keep {
		defer b.cassandra.Stop()
	}
	if b.node, err = b.start(ctx, b.quipu, "quipu"); err != nil {
		return err
	}
	defer b.node.Stop()
	if b.before != "" {
		if b.former, err = b.start(ctx, b.before, "before"); err != nil {
			return err
		}
		defer b.former.Stop()
	}
	for _, p := range all {
		if slices.Contains(parts, p.name) {
			if err := p.run(ctx); err != nil {
				return fmt.Errorf("%s: %w", p.name, err)
			}
		}
	}
	return nil
}

// start starts a node that counts in a keyspace.
func (b *bench) start(ctx context.Context, binary, keyspace string) (*measure.Node, error) {
	store := []string{"--store", "cassandra", "--cassandra-hosts", b.cassandra.Endpoints[0], "--cassandra-keyspace", keyspace}
	dir := filepath.Join(b.dir, keyspace)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	out, err := exec.CommandContext(ctx, binary, append([]string{"store", "init", "--cassandra-replication", "1"}, store...)...).CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("%s store init: %w: %s", binary, err, out)
	}
	return measure.StartNode(ctx, binary, dir, store...)
}

func (b *bench) print(part string, row measure.Row) {
	row["part"], row["sync"] = part, b.sync
	measure.Print("cassandra", row)
}
