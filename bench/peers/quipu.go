package main

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/valkey-io/valkey-go"

	"github.com/quipudb/quipu/bench/internal/measure"
)

// quipu is a Quipu cluster, accessed over RESP.
type quipu struct {
	*measure.Cluster
	dedicated bool // one connection per client
}

func startQuipu(ctx context.Context, b *bench) (cluster, error) {
	c, err := measure.StartCluster(ctx, b.quipu, b.dir, members)
	return quipu{c, b.dedicated}, err
}

func (q quipu) connect(ctx context.Context, n int) ([]client, error) {
	leader, err := q.Leader(ctx)
	if err != nil {
		return nil, err
	}
	return dial(n, func() (client, error) {
		if !q.dedicated {
			return dialShared(q.Nodes[leader].RESP)
		}
		c := redis.NewClient(&redis.Options{
			Addr: q.Nodes[leader].RESP, MaxRetries: -1, PoolSize: 1, Protocol: 2, DisableIdentity: true, ReadTimeout: time.Minute,
		})
		return quipuClient{c}, c.Ping(ctx).Err()
	})
}

func (q quipu) total(ctx context.Context) (int64, error) { return measure.Total(ctx, q.Nodes[0].RESP) }

func (q quipu) stop() { q.Stop() }

type quipuClient struct{ *redis.Client }

func (c quipuClient) add(ctx context.Context, names []string) error {
	if len(names) == 1 {
		return c.Incr(ctx, names[0]).Err()
	}
	_, err := c.Pipelined(ctx, func(p redis.Pipeliner) error {
		for _, name := range names {
			p.Incr(ctx, name)
		}
		return nil
	})
	return err
}

func (c quipuClient) close() { c.Close() }

// sharedQuipu uses valkey-go, which pipelines concurrent calls over a few shared connections.
type sharedQuipu struct{ valkey.Client }

func dialShared(addr string) (client, error) {
	c, err := valkey.NewClient(valkey.ClientOption{
		InitAddress: []string{addr}, ForceSingleClient: true, DisableCache: true, AlwaysRESP2: true, ClientSetInfo: valkey.DisableClientSetInfo,
	})
	return sharedQuipu{c}, err
}

func (c sharedQuipu) add(ctx context.Context, names []string) error {
	if len(names) == 1 {
		return c.Do(ctx, c.B().Incr().Key(names[0]).Build()).Error()
	}
	adds := make(valkey.Commands, len(names))
	for i, name := range names {
		adds[i] = c.B().Incr().Key(name).Build()
	}
	for _, r := range c.DoMulti(ctx, adds...) {
		if err := r.Error(); err != nil {
			return err
		}
	}
	return nil
}

func (c sharedQuipu) close() { c.Close() }

// dial opens n connections. If one fails, dial closes the others.
func dial(n int, open func() (client, error)) ([]client, error) {
	var out []client
	for range n {
		c, err := open()
		if err != nil {
			for _, c := range out {
				c.close()
			}
			return nil, err
		}
		out = append(out, c)
	}
	return out, nil
}
