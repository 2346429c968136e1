package main

import (
	"context"
	"fmt"
	"math/rand/v2"
)

// large creates more counters than a node can cache, and then adds to random counters.
func (b *bench) large(ctx context.Context) error {
	const memoryLimit = "512MiB"
	nodes, stop, err := b.startCluster(ctx, b.quipu, 1, longDeadline, "--memory-limit", memoryLimit)
	if err != nil {
		return err
	}
	defer stop()

	// Create the counters in order. Deep pipelines shorten this phase.
	l := newRESPLoad(plainAdds, nodes, 1, b.counters)
	depth := l.depth
	l.depth = 256
	fillInFlight := l.clients * l.depth
	nextName, yielded := inOrder(b.counters)
	l.nextName = nextName
	fill := &series{name: "large-fill", load: l, nodes: nodes}
	if err := b.measureRound(ctx, fill, b.fillLimit); err != nil {
		return err
	}
	created := yielded()
	if err := verifySize(l, created); err != nil {
		return err
	}

	l.workload, l.depth = uuid7Adds, depth
	l.nextName = func() int { return rand.IntN(created) }
	random := &series{name: "large", load: l, nodes: nodes}
	if err := b.alternate(ctx, random); err != nil {
		return err
	}

	printHeader(fmt.Sprintf("%s counters, --memory-limit %s", whole(float64(created)), memoryLimit), "Result")
	printRow(fmt.Sprintf("New counters per second, %s in flight", whole(float64(fillInFlight))), wholeMedian(fill.perSecond))
	printRow("Adds with a UUIDv7 to random counters, per second", wholeMedian(random.perSecond))
	printRow("Peak RSS, MiB", fmt.Sprint(nodes[0].Memory()["VmHWMMiB"]))
	printRow("Failed writes", fmt.Sprint(l.failed.Load()))
	return nil
}

// verifySize checks the number of names after one write to each of the given number of names.
func verifySize(l *respLoad, written int) error {
	c, err := dial(l.nodes[0].RESP, l.tenants[0].name)
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.send([]byte("DBSIZE\r\n")); err != nil {
		return err
	}
	size, err := c.readInt()
	if failed := int(l.failed.Load()); err == nil && (size > written || size < written-failed) {
		err = fmt.Errorf("the tenant has %d counters after %d writes, of which %d failed", size, written, failed)
	}
	return err
}
