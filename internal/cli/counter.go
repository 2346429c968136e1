package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
)

type addCmd struct {
	writeFlags
	Name  string         `arg:"" help:"Counter name."`
	Delta quipu.Decimal  `arg:"" optional:"" default:"1" help:"Amount to add, such as 5, -2 or 0.25."`
	Lower *quipu.Decimal `help:"Reject the add if the result would be below this value."`
	Upper *quipu.Decimal `help:"Reject the add if the result would be above this value."`
	TTL   *time.Duration `help:"Expire the counter after this time (default: keep the current expiry)."`
}

func (c *addCmd) Run(ctx context.Context, cl *client.Client) error {
	op := client.Op{Kind: client.KindAdd, Name: c.Name, Value: c.Delta, Lower: c.Lower, Upper: c.Upper}
	if c.TTL != nil {
		if err := checkTTL(*c.TTL); err != nil {
			return err
		}
		op.TTLMs = c.TTL.Milliseconds()
	}
	return c.write(ctx, cl, op)
}

func checkTTL(ttl time.Duration) error {
	if ttl < time.Millisecond {
		return usageErrorf("--ttl is %v, must be at least 1ms", ttl)
	}
	return nil
}

type getCmd struct {
	tenantFlags
	Name string `arg:"" help:"Counter name."`
}

func (c *getCmd) Run(ctx context.Context, cl *client.Client) error {
	op := client.Op{Kind: client.KindGet, Name: c.Name}
	result, err := runOp(ctx, cl, op)
	if errors.Is(err, quipu.ErrWrongKind) {
		return fmt.Errorf("%q is not a counter: read a hash with quipu hash get, or a set with quipu items list --set",
			c.Name)
	}
	if err != nil {
		return err
	}
	if !result.Existed {
		return fmt.Errorf("counter %q not found in tenant %q", c.Name, cl.Tenant())
	}
	return c.printResult(op, result)
}

type setCmd struct {
	writeFlags
	Name  string        `arg:"" help:"Counter name."`
	Value quipu.Decimal `arg:"" help:"New value, such as 5, -2 or 0.25."`
}

func (c *setCmd) Run(ctx context.Context, cl *client.Client) error {
	return c.write(ctx, cl, client.Op{Kind: client.KindSet, Name: c.Name, Value: c.Value})
}

type resetCmd struct {
	writeFlags
	Name string `arg:"" help:"Counter name."`
}

func (c *resetCmd) Run(ctx context.Context, cl *client.Client) error {
	return c.write(ctx, cl, client.Op{Kind: client.KindReset, Name: c.Name})
}

type deleteCmd struct {
	writeFlags
	Names []string `arg:"" sep:"none" help:"Names of the counters, item sets or hashes."`
}

// Run deletes all of the names or none, and prints the previous value of each.
func (c *deleteCmd) Run(ctx context.Context, cl *client.Client) error {
	id := c.requestID(cl)
	var ops []client.Op
	for i, name := range c.Names {
		if err := quipu.ValidateName(name); err != nil {
			return err
		}
		if slices.Contains(c.Names[:i], name) {
			return usageErrorf("the name %q is given twice", name)
		}
		ops = append(ops, client.Op{Kind: client.KindDelete, Name: name, ID: id})
	}
	results, err := cl.Atomic(ctx, ops)
	if err != nil {
		return withRetryHint(err, id)
	}
	for i, op := range ops {
		if err := c.printResult(op, results[i]); err != nil {
			return err
		}
	}
	return nil
}

type listCmd struct {
	tenantFlags
	Prefix string `arg:"" optional:"" help:"List only counters whose names have this prefix."`
}

func (c *listCmd) Run(ctx context.Context, cl *client.Client) error {
	return printAll(c.JSON, cl.Counters(ctx, c.Prefix), func(counter quipu.Counter) string {
		return fmt.Sprintf("%v\t%s", counter.Value, counter.Name)
	})
}

// writeFlags are shared by the commands that modify counters.
type writeFlags struct {
	tenantFlags
	retryFlags
}

// write executes op with a request ID and prints the result.
func (f *writeFlags) write(ctx context.Context, cl *client.Client, op client.Op) error {
	op.ID = f.requestID(cl)
	result, err := runOp(ctx, cl, op)
	if err != nil {
		return withRetryHint(err, op.ID)
	}
	return f.printResult(op, result)
}

// runOp is like cl.Do, but checks the name first. The server's message would refer to a position in a batch.
func runOp(ctx context.Context, cl *client.Client, op client.Op) (client.Result, error) {
	if err := quipu.ValidateName(op.Name); err != nil {
		return client.Result{}, err
	}
	return cl.Do(ctx, op)
}

// printResult prints the counter's value, or its previous value after a reset or delete. With
// --json, it prints both.
func (f *serverFlags) printResult(op client.Op, result client.Result) error {
	value := result.Value
	var old *quipu.Decimal
	switch op.Kind {
	case client.KindReset, client.KindDelete:
		value, old = result.Old, new(result.Old)
	case client.KindSet:
		old = new(result.Old)
	}
	return printOne(f.JSON, struct {
		Name     string         `json:"name"`
		Value    quipu.Decimal  `json:"value"`
		Old      *quipu.Decimal `json:"old,omitempty"`
		Revision uint64         `json:"revision"`
		TTLMs    int64          `json:"ttlMs,omitempty"`
		Replayed bool           `json:"replayed,omitempty"`
	}{op.Name, result.Value, old, result.Revision, result.TTLMs, result.Replayed}, value)
}
