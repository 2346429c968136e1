package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
)

type addCmd struct {
	writeFlags
	Name  string         `arg:"" help:"Counter name."`
	Delta int64          `arg:"" optional:"" default:"1" help:"Amount to add; may be negative."`
	Lower *int64         `help:"Reject the add if the result would be below this value."`
	Upper *int64         `help:"Reject the add if the result would be above this value."`
	TTL   *time.Duration `help:"Expire the counter after this time (default: keep the current expiry)."`
}

func (c *addCmd) Run(ctx context.Context) error {
	var opts quipu.Options
	if c.Lower != nil {
		opts.Lower, opts.HasLower = *c.Lower, true
	}
	if c.Upper != nil {
		opts.Upper, opts.HasUpper = *c.Upper, true
	}
	if c.TTL != nil {
		if *c.TTL < time.Millisecond {
			return usageErrorf("--ttl is %v, must be at least 1ms", *c.TTL)
		}
		opts.Expiry = quipu.Expiry{Mode: quipu.ExpirySet, Ms: c.TTL.Milliseconds()}
	}
	return c.write(ctx, quipu.Op{Kind: quipu.KindAdd, Name: c.Name, Value: c.Delta, Options: &opts})
}

type getCmd struct {
	tenantFlags
	Name string `arg:"" help:"Counter name."`
}

func (c *getCmd) Run(ctx context.Context) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	op := quipu.Op{Kind: quipu.KindGet, Name: c.Name}
	result, err := cl.Do(ctx, op)
	if err != nil {
		return c.explain(err)
	}
	if !result.Existed {
		return fmt.Errorf("counter %q not found in tenant %q", c.Name, cl.Tenant())
	}
	return c.printResult(op, result)
}

type setCmd struct {
	writeFlags
	Name  string `arg:"" help:"Counter name."`
	Value int64  `arg:"" help:"New value; may be negative."`
}

func (c *setCmd) Run(ctx context.Context) error {
	return c.write(ctx, quipu.Op{Kind: quipu.KindSet, Name: c.Name, Value: c.Value})
}

type resetCmd struct {
	writeFlags
	Name string `arg:"" help:"Counter name."`
}

func (c *resetCmd) Run(ctx context.Context) error {
	return c.write(ctx, quipu.Op{Kind: quipu.KindReset, Name: c.Name})
}

type deleteCmd struct {
	writeFlags
	Name string `arg:"" help:"Name of the counter or item set."`
}

func (c *deleteCmd) Run(ctx context.Context) error {
	return c.write(ctx, quipu.Op{Kind: quipu.KindDelete, Name: c.Name})
}

type listCmd struct {
	tenantFlags
	Prefix string `arg:"" optional:"" help:"List only counters whose names have this prefix."`
}

func (c *listCmd) Run(ctx context.Context) error {
	cl, err := c.client()
	if err != nil {
		return err
	}
	return printAll(&c.serverFlags, cl.Counters(ctx, c.Prefix), func(counter client.Counter) string {
		return fmt.Sprintf("%d\t%s", counter.Value, counter.Name)
	})
}

// writeFlags are shared by the commands that modify one counter.
type writeFlags struct {
	tenantFlags
	retryFlags
}

// write executes op with a request ID and prints the result.
func (f *writeFlags) write(ctx context.Context, op quipu.Op) error {
	cl, err := f.client()
	if err != nil {
		return err
	}
	if op.Options == nil {
		op.Options = new(quipu.Options)
	}
	op.Options.ID = f.requestID(cl)
	result, err := cl.Do(ctx, op)
	if err != nil {
		return f.explain(withRetryHint(err, op.Options.ID))
	}
	return f.printResult(op, result)
}

// printResult prints the counter's value, or its previous value after a reset or delete. With
// --json, it prints both.
func (f *serverFlags) printResult(op quipu.Op, result quipu.Result) error {
	value := result.Value
	var old *int64
	switch op.Kind {
	case quipu.KindReset, quipu.KindDelete:
		value, old = result.Old, &result.Old
	case quipu.KindSet:
		old = &result.Old
	}
	if !f.JSON {
		fmt.Println(value)
		return nil
	}
	return json.NewEncoder(os.Stdout).Encode(struct {
		Name     string `json:"name"`
		Value    int64  `json:"value"`
		Old      *int64 `json:"old,omitempty"`
		Revision uint64 `json:"revision"`
		TTLMs    int64  `json:"ttlMs,omitempty"` // the client returns the remaining TTL in ExpireAt
		Replayed bool   `json:"replayed,omitempty"`
	}{op.Name, result.Value, old, result.Revision, result.ExpireAt, result.Replayed})
}
