package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/quipudb/quipu/bench/internal/measure"
)

// maxBatch is the largest batch that all products accept. It is the limit of a NATS atomic batch.
const maxBatch = 1000

// etcd is an etcd cluster. Each counter is a key, and its count is the key's version (its number of
// puts).
type etcd struct {
	*measure.Service
	admin *clientv3.Client
}

func startEtcd(ctx context.Context, b *bench) (cluster, error) {
	defer measure.RelaxTimers()() // like Quipu's nodes
	// Raise etcd's default limit of 128 operations per transaction.
	s, err := measure.StartService(ctx, b.scripts, "etcd", b.dir, members, fmt.Sprint("ETCD_MAX_TXN_OPS=", maxBatch))
	if err != nil {
		return nil, err
	}
	admin, err := newEtcdClient(s.Endpoints...)
	if err != nil {
		s.Stop()
		return nil, err
	}
	return etcd{s, admin}, nil
}

func newEtcdClient(endpoints ...string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{Endpoints: endpoints, DialTimeout: 10 * time.Second, Logger: zap.NewNop()})
}

func (e etcd) connect(ctx context.Context, n int) ([]client, error) {
	for _, endpoint := range e.Endpoints {
		status, err := e.admin.Status(ctx, endpoint)
		if err != nil {
			return nil, err
		}
		if status.Leader == status.Header.MemberId {
			return dial(n, func() (client, error) {
				c, err := newEtcdClient(endpoint)
				if err != nil {
					return nil, err
				}
				_, err = c.Status(ctx, endpoint)
				return etcdClient{c}, err
			})
		}
	}
	return nil, errNoLeader
}

func (e etcd) total(ctx context.Context) (int64, error) {
	r, err := e.admin.Get(ctx, "cnt.", clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return 0, err
	}
	sum := int64(0)
	for _, kv := range r.Kvs {
		sum += kv.Version
	}
	return sum, nil
}

func (e etcd) stop() {
	e.admin.Close()
	e.Service.Stop()
}

type etcdClient struct{ *clientv3.Client }

// value has the length of a typical count.
const value = "1234567"

func (c etcdClient) add(ctx context.Context, names []string) error {
	if len(names) == 1 {
		_, err := c.Put(ctx, names[0], value)
		return err
	}
	puts := make([]clientv3.Op, len(names))
	for i, name := range names {
		puts[i] = clientv3.OpPut(name, value)
	}
	r, err := c.Txn(ctx).Then(puts...).Commit()
	if err == nil && !r.Succeeded {
		err = errors.New("the transaction did not succeed")
	}
	return err
}

func (c etcdClient) close() { c.Close() }
