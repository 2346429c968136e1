package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/redis/go-redis/v9"
)

// redisLibrary has a function instead of a script, because Redis stores and replicates functions. The keys are the
// request ID and the counter. Redis undoes nothing after an error, so the command that can fail comes first.
const redisLibrary = `#!lua name=front
redis.register_function('add_once', function(keys, args)
	if redis.call('EXISTS', keys[1]) == 1 then return redis.call('GET', keys[2]) end
	local value = redis.call('INCRBY', keys[2], args[1])
	redis.call('SET', keys[1], '1', 'EX', '86400')
	return value
end)`

// A redisStore needs servers with "appendfsync always".
type redisStore struct {
	client   *redis.Client
	replicas int
}

func openRedis(ctx context.Context, addr string, replicas int) (store, error) {
	client := redis.NewClient(&redis.Options{
		Addr: addr, PoolSize: poolSize, PipelinePoolSize: poolSize, ReadTimeout: 3 * timeout,
	})
	return redisStore{client, replicas}, client.FunctionLoadReplace(ctx, redisLibrary).Err()
}

// commit sends a pipeline, and waits for the replicas in the same round trip.
func (s redisStore) commit(ctx context.Context, p redis.Pipeliner) error {
	if s.replicas == 0 {
		_, err := p.Exec(ctx)
		return err
	}
	// WAITAOF asks the replicas for their offsets once, and they answer before they sync. It would then wait for another
	// client's question, or for up to a second. After WAIT, a replica has synced by the time that WAITAOF asks.
	p.Do(ctx, "WAIT", s.replicas, timeout.Milliseconds())
	wait := p.Do(ctx, "WAITAOF", 1, s.replicas, timeout.Milliseconds())
	if _, err := p.Exec(ctx); err != nil {
		return err
	}
	// A timeout is not an error. The reply has the numbers of primaries and of replicas that have synced.
	synced, err := wait.Int64Slice()
	if err != nil {
		return err
	}
	if synced[0] < 1 || synced[1] < int64(s.replicas) {
		return fmt.Errorf("WAITAOF returned %v, want at least [1 %d]", synced, s.replicas)
	}
	return nil
}

func (s redisStore) addItems(ctx context.Context, items []item) error {
	byTenant := make(map[string][]any)
	for _, item := range items {
		byTenant[item.Tenant] = append(byTenant[item.Tenant], item.ID)
	}
	p := s.client.Pipeline()
	for tenant, ids := range byTenant {
		p.SAdd(ctx, redisKey("items", tenant, ""), ids...)
	}
	return s.commit(ctx, p)
}

func (s redisStore) countItems(ctx context.Context, tenant string) (int64, error) {
	return s.client.SCard(ctx, redisKey("items", tenant, "")).Result()
}

func (s redisStore) add(ctx context.Context, tenant, name, id string, delta int64) (int64, error) {
	p := s.client.Pipeline()
	value := p.FCall(ctx, "add_once", []string{redisKey("id", tenant, id), redisKey("counter", tenant, name)}, delta)
	if err := s.commit(ctx, p); err != nil {
		return 0, err
	}
	return value.Int64()
}

func (s redisStore) value(ctx context.Context, tenant, name string) (int64, error) {
	value, err := s.client.Get(ctx, redisKey("counter", tenant, name)).Int64()
	if errors.Is(err, redis.Nil) {
		return 0, nil
	}
	return value, err
}

// redisKey includes the length of the tenant, which may contain the separator.
func redisKey(kind, tenant, name string) string {
	return kind + ":" + strconv.Itoa(len(tenant)) + ":" + tenant + ":" + name
}
