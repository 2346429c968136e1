package chaos

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"

	"github.com/quipudb/quipu/clients/go/client"
)

const (
	numCounters = 8
	// numItems is the number of distinct items. Writes pick them at random, so some are duplicates.
	numItems = 10_000
	// One in writesPerItem writes adds an item. The others increment a counter.
	writesPerItem = 4

	counterPrefix = "hits/"
	setName       = "visitors"
)

// tenant sends the writes for one tenant and tracks the expected result.
type tenant struct {
	name   string
	writer *client.Client
	reader *client.Client // used for the display only

	mu    sync.Mutex // guards the tallies while writes are in flight
	adds  [numCounters]tally
	items [numItems]tally
}

// tally counts the writes to one counter or item. A write that was sent but not acknowledged may or
// may not have been applied.
type tally struct{ sent, acknowledged int64 }

func newTenant(name string, writer, reader *client.Client) (*tenant, error) {
	t := &tenant{name: name}
	var err error
	if t.writer, err = writer.WithTenant(name); err != nil {
		return nil, err
	}
	t.reader, err = reader.WithTenant(name)
	return t, err
}

func counterName(i int) string { return fmt.Sprintf("%s%d", counterPrefix, i) }
func itemName(i int) string    { return fmt.Sprintf("visitor-%05d", i) }

// write sends the tenant's nth write. The client retries it with the same request ID.
func (t *tenant) write(ctx context.Context, n int) error {
	if n%writesPerItem == 0 {
		i := rand.IntN(numItems)
		return t.track(&t.items[i], func() error {
			_, err := t.writer.AddItems(ctx, setName, []string{itemName(i)})
			return err
		})
	}
	i := rand.IntN(numCounters)
	return t.track(&t.adds[i], func() error {
		_, err := t.writer.Add(ctx, counterName(i), 1)
		return err
	})
}

// track calls send and records the write and its outcome in counts.
func (t *tenant) track(counts *tally, send func() error) error {
	t.mu.Lock()
	counts.sent++
	t.mu.Unlock()
	err := send()
	if err == nil {
		t.mu.Lock()
		counts.acknowledged++
		t.mu.Unlock()
	}
	return err
}

func (t *tenant) readTotals(ctx context.Context) (tenantTotals, error) {
	totals := tenantTotals{Name: t.name}
	for c, err := range t.reader.Counters(ctx, counterPrefix) {
		if err != nil {
			return totals, err
		}
		value, err := c.Value.Int64()
		if err != nil {
			return totals, err
		}
		totals.Counters += value
	}
	var err error
	totals.Items, err = t.reader.Count(ctx, setName)
	return totals, err
}

// check reads the tenant's data from one node and describes each value that contradicts the tallies.
// No writes may be in flight.
func (t *tenant) check(ctx context.Context, node *client.Client) (totals tenantTotals, mismatches []string, err error) {
	totals.Name = t.name
	c, err := node.WithTenant(t.name)
	if err != nil {
		return totals, nil, err
	}

	values := make(map[string]int64)
	for counter, err := range c.Counters(ctx, "") {
		if err != nil {
			return totals, nil, err
		}
		if values[counter.Name], err = counter.Value.Int64(); err != nil {
			return totals, nil, fmt.Errorf("%s of %s: %w", counter.Name, t.name, err)
		}
		totals.Counters += values[counter.Name]
	}
	for i, writes := range t.adds {
		name := counterName(i)
		if v := values[name]; v < writes.acknowledged || v > writes.sent {
			mismatches = append(mismatches, fmt.Sprintf("%s of %s is %d, with %d sent and %d acknowledged",
				name, t.name, v, writes.sent, writes.acknowledged))
		}
		delete(values, name)
	}

	inSet := make(map[string]bool)
	for item, err := range c.Items(ctx, setName, "") {
		if err != nil {
			return totals, nil, err
		}
		inSet[item] = true
		totals.Items++
	}
	for i, writes := range t.items {
		name := itemName(i)
		switch {
		case !inSet[name] && writes.acknowledged > 0:
			mismatches = append(mismatches, fmt.Sprintf("%s of %s was acknowledged but is missing", name, t.name))
		case inSet[name] && writes.sent == 0:
			mismatches = append(mismatches, fmt.Sprintf("%s of %s was never sent", name, t.name))
		}
		delete(inSet, name)
	}

	// The remaining counters and items are not part of the workload.
	for name := range values {
		mismatches = append(mismatches, fmt.Sprintf("%s of %s was never sent", name, t.name))
	}
	for name := range inSet {
		mismatches = append(mismatches, fmt.Sprintf("%s of %s was never sent", name, t.name))
	}
	return totals, mismatches, nil
}
