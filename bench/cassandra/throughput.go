package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/quipudb/quipu/bench/internal/measure"
)

// baselinePrefix starts the name of a series that measures the baseline binary.
const baselinePrefix = "baseline-"

// comparison is a row of the throughput table.
type comparison struct {
	description        string
	workload, baseline workload
	names              int
}

var comparisons = []comparison{
	{"Adds with a UUIDv7, 10,000 counters", uuid7Adds, uuid7Adds, hotCounters},
	// The baseline may not support opaque keys.
	{"Adds with a UUIDv4 key (baseline: UUIDv7)", uuid4Adds, uuid7Adds, hotCounters},
	{"New items, 1,000 sets", newItems, newItems, 1000},
	{"Adds without a request ID", plainAdds, plainAdds, hotCounters},
}

func findSeries(all []*series, name string) *series {
	if i := slices.IndexFunc(all, func(s *series) bool { return s.name == name }); i >= 0 {
		return all[i]
	}
	return nil
}

// throughput measures one tenant on one node, the same on the baseline, and Cassandra's own counters.
func (b *bench) throughput(ctx context.Context) error {
	rows := slices.DeleteFunc(slices.Clone(comparisons), func(c comparison) bool { return !b.isSelected(c.workload.name) })
	var all []*series
	for _, side := range []struct{ prefix, binary string }{{"", b.quipu}, {baselinePrefix, b.baseline}} {
		if side.binary == "" || len(rows) == 0 {
			continue
		}
		nodes, stop, err := b.startCluster(ctx, side.binary, 1, longDeadline)
		if err != nil {
			return err
		}
		defer stop()
		for _, row := range rows {
			w := row.workload
			if side.prefix == baselinePrefix {
				w = row.baseline
			}
			if name := side.prefix + w.name; findSeries(all, name) == nil {
				l := newRESPLoad(w, nodes, 1, row.names)
				if err := l.createNames(ctx); err != nil {
					return fmt.Errorf("%s: %w", name, err)
				}
				all = append(all, &series{name: name, load: l, nodes: nodes})
			}
		}
	}
	if b.isSelected("native") {
		keyspace := newKeyspaceName()
		defer b.db.dropKeyspace(keyspace)
		native, err := newNativeLoad(ctx, b.db.session, keyspace)
		if err != nil {
			return err
		}
		all = append(all, &series{name: "native", load: native})
		rows = append(rows, comparison{description: "Cassandra's own counters, without Quipu", workload: workload{name: "native"}})
	}
	if len(all) == 0 {
		return nil
	}
	if err := b.alternate(ctx, all...); err != nil {
		return err
	}

	printHeader("Load", "Per second", "Range", "CPU µs per operation", "Baseline per second", "Ratio")
	for _, row := range rows {
		s := findSeries(all, row.workload.name)
		var baseline, ratio string
		if base := findSeries(all, baselinePrefix+row.baseline.name); base != nil {
			baseline = wholeMedian(base.perSecond)
			ratio = fmt.Sprintf("%.2f", medianRatio(s.perSecond, base.perSecond))
		}
		printRow(row.description, wholeMedian(s.perSecond), whole(slices.Min(s.perSecond))+"–"+whole(slices.Max(s.perSecond)),
			fmt.Sprintf("%.1f", measure.Median(s.cpuMicros)), baseline, ratio)
	}
	return nil
}
