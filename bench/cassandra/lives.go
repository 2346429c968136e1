package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/bench/internal/measure"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore"
	"github.com/quipudb/quipu/internal/store/tablestore/cassandrastore"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// restarts compares reads of a counter to which a node added in each of its lives with
// reads of one that had a single life.
func (b *bench) restarts(ctx context.Context) error {
	tenant := fmt.Sprint("lives-", time.Now().Unix())
	t, err := cassandrastore.Open(ctx, cassandrastore.Config{Hosts: b.cassandra.Endpoints})
	if err != nil {
		return err
	}
	defer t.Close()
	began := time.Now()
	for range b.lives {
		if err := live(ctx, t, quipu.Op{Kind: quipu.KindAdd, Tenant: tenant, Name: "restarted", Value: 1}); err != nil {
			return err
		}
	}
	b.print("lives", measure.Row{"lives": b.lives, "seconds": time.Since(began).Seconds()})

	// The node that reads has been there since before all those lives, in the end no longer.
	if err := b.reads(ctx, tenant, "not folded"); err != nil {
		return err
	}
	if err := measure.Sleep(ctx, folded); err != nil {
		return err
	}
	if err := b.reads(ctx, tenant, "folded"); err != nil {
		return err
	}
	if err := b.writeOut(ctx); err != nil {
		return err
	}
	if err := b.reads(ctx, tenant, "folded and written out"); err != nil {
		return err
	}
	b.node.Stop()
	if err := b.node.Start(ctx); err != nil {
		return err
	}
	return b.reads(ctx, tenant, "folded, reader restarted")
}

// writeOut has Cassandra write its memory to disk, as it does by itself when there is much.
func (b *bench) writeOut(ctx context.Context) error {
	session, err := b.openCQL(ctx, true)
	if err != nil {
		return err
	}
	defer session.Close()
	for _, period := range []string{"1000", "0"} { // ms; 0: by itself
		for _, table := range []string{"quipu.plain", "quipu.log", "quipu.guarded"} {
			if err := session.Query("ALTER TABLE " + table + " WITH memtable_flush_period_in_ms = " + period).ExecContext(ctx); err != nil {
				return err
			}
		}
		if err := measure.Sleep(ctx, 5*time.Second); err != nil {
			return err
		}
	}
	return nil
}

// folded is how long it takes at most until ended lives are folded that were noticed: two
// times the grace of spread.Config, since others may be under way.
const folded = 70 * time.Second

// reads compares the two counters.
func (b *bench) reads(ctx context.Context, tenant, when string) error {
	client := redis.NewClient(&redis.Options{Addr: b.node.RESP, MaxRetries: -1, Protocol: 2, DisableIdentity: true})
	defer client.Close()
	one := client.Conn()
	defer one.Close()
	if err := errors.Join(one.Do(ctx, "SELECT", tenant).Err(), one.Set(ctx, "fresh", b.lives, 0).Err()); err != nil {
		return err
	}
	took := map[string]*measure.Latencies{"fresh": {}, "restarted": {}}
	for began := time.Now(); time.Since(began) < 2*b.length; {
		for name, l := range took {
			asked := time.Now()
			v, err := one.Get(ctx, name).Int()
			if err != nil || v != b.lives {
				return fmt.Errorf("counter %s holds %d, not %d: %w", name, v, b.lives, err)
			}
			l.Add(time.Since(asked))
		}
	}
	fresh, restarted := took["fresh"], took["restarted"]
	b.print("lives", measure.Row{
		"when": when, "freshP50Ms": fresh.PercentileMs(50), "restartedP50Ms": restarted.PercentileMs(50),
		"freshP99Ms": fresh.PercentileMs(99), "restartedP99Ms": restarted.PercentileMs(99),
		"ratioP50": restarted.PercentileMs(50) / fresh.PercentileMs(50), "exact": true,
	})
	return nil
}

// live is a node's life in which it does one operation.
func live(ctx context.Context, t table.Table, op quipu.Op) error {
	s, err := tablestore.Open(ctx, open{t}, tablestore.Config{Node: "restarted"})
	if err != nil {
		return err
	}
	b, done := &store.Batch{}, make(chan *store.Batch, 1)
	b.Add(&op, store.Hash(op.Tenant, op.Name), true)
	s.Submit(b, func(b *store.Batch) { done <- b })
	if b = <-done; b.Code != quipu.CodeOK || b.Results[0].Code != quipu.CodeOK {
		err = fmt.Errorf("an add failed: %v, %v", b.Code, b.Results[0].Code)
	}
	return errors.Join(err, s.Close())
}

// open is a table that stays open when a store closes it.
type open struct{ table.Table }

func (open) Close() error { return nil }
