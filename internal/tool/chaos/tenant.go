package chaos

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"

	"github.com/quipudb/quipu/client"
)

const (
	// counters is how many of them a tenant has, mostItems how many different items.
	// Later ones are sent again, and must not count.
	counters  = 8
	mostItems = 10_000
	// every how many writes one is an item.
	itemEvery = 4

	prefix = "hits/"
	set    = "visitors"
)

// tenant writes for one tenant, and knows what must be counted after that.
type tenant struct {
	name   string
	writer *client.Client
	reader *client.Client // for looking on

	mu    sync.Mutex
	adds  [counters]tally
	items [mostItems]tally
}

// tally is how often 1 was added to a counter, or one item to a set. What was sent
// and not acknowledged may be counted or not.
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

func counterName(i int) string { return fmt.Sprintf("%s%d", prefix, i) }
func itemName(i int) string    { return fmt.Sprintf("visitor-%05d", i) }

// write sends the n-th write. The client gives it a request id, under which it is
// sent again until it is answered.
func (t *tenant) write(ctx context.Context, n int) error {
	if n%itemEvery == 0 {
		i := rand.IntN(mostItems)
		return t.keep(&t.items[i], func() error {
			_, err := t.writer.AddItems(ctx, set, itemName(i))
			return err
		})
	}
	i := rand.IntN(counters)
	return t.keep(&t.adds[i], func() error {
		_, err := t.writer.Add(ctx, counterName(i), 1)
		return err
	})
}

func (t *tenant) keep(of *tally, send func() error) error {
	t.mu.Lock()
	of.sent++
	t.mu.Unlock()
	err := send()
	if err == nil {
		t.mu.Lock()
		of.acknowledged++
		t.mu.Unlock()
	}
	return err
}

// counted asks the cluster what it has counted.
func (t *tenant) counted(ctx context.Context) (Tenant, error) {
	now := Tenant{Name: t.name}
	for c, err := range t.reader.Counters(ctx, prefix) {
		if err != nil {
			return now, err
		}
		now.Counters += c.Value
	}
	var err error
	now.Items, err = t.reader.Count(ctx, set)
	return now, err
}

// check compares what a node has with what may be; it is called after the last write.
// It returns how many adds and items are counted, and each difference.
func (t *tenant) check(ctx context.Context, node *client.Client) (now Tenant, wrong []string, err error) {
	now.Name = t.name
	c, err := node.WithTenant(t.name)
	if err != nil {
		return now, nil, err
	}
	values := make(map[string]int64)
	for counter, err := range c.Counters(ctx, "") {
		if err != nil {
			return now, nil, err
		}
		values[counter.Name] = counter.Value
		now.Counters += counter.Value
	}
	for i, a := range t.adds {
		name := counterName(i)
		if v := values[name]; v < a.acknowledged || v > a.sent {
			wrong = append(wrong, fmt.Sprintf("%s of %s is %d: %d were sent, %d acknowledged", name, t.name, v, a.sent, a.acknowledged))
		}
		delete(values, name)
	}
	has := make(map[string]bool)
	for item, err := range c.Items(ctx, set) {
		if err != nil {
			return now, nil, err
		}
		has[item] = true
		now.Items++
	}
	for i, a := range t.items {
		name := itemName(i)
		switch {
		case !has[name] && a.acknowledged > 0:
			wrong = append(wrong, fmt.Sprintf("%s of %s is missing: it was acknowledged", name, t.name))
		case has[name] && a.sent == 0:
			wrong = append(wrong, fmt.Sprintf("%s of %s was never sent", name, t.name))
		}
		delete(has, name)
	}
	for name := range values {
		wrong = append(wrong, fmt.Sprintf("%s of %s was never sent", name, t.name))
	}
	for name := range has {
		wrong = append(wrong, fmt.Sprintf("%s of %s was never sent", name, t.name))
	}
	return now, wrong, nil
}
