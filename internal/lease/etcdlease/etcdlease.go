// Package etcdlease implements leases over etcd. A node's is a key that hangs on an
// etcd lease of its own and goes with it:
//
//	<folder><node> = {"incarnation":"…","epoch":7}
//
// Nothing is concluded from silence: who holds a lease, and who watches, asks for the
// keys, and only what etcd answers counts. A later incarnation takes the key over in
// one step; what the former one goes on renewing carries nothing any more, as it
// learns with its next renewal.
package etcdlease

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/quipudb/quipu/internal/lease"
)

// Config is what a Service is made of.
type Config struct {
	// Endpoints are etcd's, as host:port or URL.
	Endpoints []string
	// Folder is what the keys of one cluster of nodes begin with.
	Folder string
	// TTL is how long a lease lasts without renewal. etcd counts in whole seconds, and
	// gives no less than 1.5 times its election timeout.
	TTL time.Duration
	// TLS is nil for plain connections, unless an endpoint is an https URL.
	TLS    *tls.Config
	Logger *slog.Logger
}

const (
	// answerLimit bounds each question. It is asked again; where one of etcd's members
	// hangs, by then another one answers.
	answerLimit = 3 * time.Second
	retryPause  = 200 * time.Millisecond
	// A connection on which nothing is heard is given up after pingEvery and
	// answerLimit. gRPC does not ping more often.
	pingEvery = 10 * time.Second
)

// Service keeps leases in etcd and watches them. Close ends it.
type Service struct {
	client  *clientv3.Client
	folder  string
	ttl     time.Duration
	contact *lease.Contact
	keeping sync.WaitGroup
}

var (
	_ lease.Keeper  = (*Service)(nil)
	_ lease.Watcher = (*Service)(nil)
)

// Open returns a service that connects by itself, now or when etcd can be reached.
func Open(cfg Config) (*Service, error) {
	client, err := clientv3.New(clientv3.Config{
		Endpoints: cfg.Endpoints, TLS: cfg.TLS,
		DialKeepAliveTime: pingEvery, DialKeepAliveTimeout: answerLimit,
		// gRPC would try again only after two minutes, when etcd was away for long.
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: retryPause, Multiplier: 1.5, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: answerLimit,
		})},
		Logger: zap.NewNop(), // it tells of each attempt; we tell when etcd goes and comes
	})
	if err != nil {
		return nil, fmt.Errorf("etcd: %w", err)
	}
	return &Service{client: client, folder: cfg.Folder, ttl: cfg.TTL, contact: lease.NewContact("etcd", cfg.Logger)}, nil
}

// Close ends all work. Leases that were not released expire.
func (s *Service) Close() error {
	err := s.client.Close()
	s.keeping.Wait()
	return err
}

// Silence returns for how long etcd has not answered, 0 if it does.
func (s *Service) Silence() time.Duration { return s.contact.Silence() }

// ask asks one question within its limit.
func (s *Service) ask(ctx context.Context, question func(context.Context) error) error {
	limited, cancel := context.WithTimeout(ctx, answerLimit)
	defer cancel()
	err := question(limited)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		err = fmt.Errorf("no answer within %v from %s", answerLimit, strings.Join(s.client.Endpoints(), ", "))
	}
	s.contact.Report(ctx, err)
	return err
}

// Watch implements lease.Watcher.
func (s *Service) Watch(ctx context.Context, tell func(lease.Change)) error {
	return lease.Poll(ctx, s.ttl, s.look, tell)
}

// look returns all that is held.
func (s *Service) look(ctx context.Context) (held []lease.Sighting, err error) {
	err = s.ask(ctx, func(ctx context.Context) error {
		found, err := s.client.Get(ctx, s.folder, clientv3.WithPrefix())
		if err != nil {
			return err
		}
		for _, kv := range found.Kvs {
			if claim := lease.DecodeClaim(kv.Value); claim != (lease.Claim{}) {
				node := strings.TrimPrefix(string(kv.Key), s.folder)
				held = append(held, lease.Sighting{Holder: lease.Holder{Node: node, Incarnation: claim.Incarnation}, Since: kv.ModRevision})
			}
		}
		return nil
	})
	return held, err
}

// Take implements lease.Keeper.
func (s *Service) Take(ctx context.Context, h lease.Holder, epoch uint64) (lease.Lease, error) {
	l := &held{s: s, key: s.folder + h.Node, lost: make(chan struct{})}
	err := s.ask(ctx, func(ctx context.Context) (err error) {
		l.id, err = s.claim(ctx, l.key, lease.Claim{Incarnation: h.Incarnation, Epoch: epoch})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("take a lease from etcd: %w", err)
	}
	var keep context.Context
	keep, l.stop = context.WithCancel(s.client.Ctx())
	s.keeping.Go(func() { l.keep(keep) })
	return l, nil
}

// claim makes the key ours and returns the lease that it hangs on. A lease that was
// granted in vain is not renewed, and expires.
func (s *Service) claim(ctx context.Context, key string, mine lease.Claim) (clientv3.LeaseID, error) {
	var granted clientv3.LeaseID
	for {
		found, err := s.client.Get(ctx, key)
		if err != nil {
			return 0, err
		}
		revision := int64(0) // that of a key that is not there
		if len(found.Kvs) > 0 {
			kv := found.Kvs[0]
			switch now := lease.DecodeClaim(kv.Value); {
			case now == mine:
				return clientv3.LeaseID(kv.Lease), nil
			case now.Epoch > mine.Epoch:
				return 0, lease.ErrRefused
			}
			revision = kv.ModRevision
		}
		if granted == 0 {
			grant, err := s.client.Grant(ctx, int64((s.ttl+time.Second-1)/time.Second))
			if err != nil {
				return 0, err
			}
			granted = grant.ID
		}
		done, err := s.client.Txn(ctx).
			If(clientv3.Compare(clientv3.ModRevision(key), "=", revision)).
			Then(clientv3.OpPut(key, string(mine.Encode()), clientv3.WithLease(granted))).
			Commit()
		if err != nil {
			return 0, err
		}
		if done.Succeeded {
			return granted, nil
		}
		// Another incarnation was faster, or the former one has gone.
	}
}

// held is a lease that was taken.
type held struct {
	s    *Service
	key  string
	id   clientv3.LeaseID
	lost chan struct{}
	stop context.CancelFunc // ends keep
}

// Lost implements lease.Lease.
func (l *held) Lost() <-chan struct{} { return l.lost }

// Release implements lease.Lease.
func (l *held) Release(ctx context.Context) error {
	l.stop()
	return l.s.ask(ctx, func(ctx context.Context) error {
		_, err := l.s.client.Revoke(ctx, l.id)
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return nil
		}
		return err
	})
}

// keep renews the lease, and asks after each renewal whether the key still hangs on
// it, until it does not.
func (l *held) keep(ctx context.Context) {
	defer l.stop()
	for {
		// The client renews three times in the life of the lease. It closes the channel
		// when the lease has ended, and also when nothing was heard for all its life.
		renewals, _ := l.s.client.KeepAlive(ctx, l.id)
		for renewed := true; renewed; {
			_, renewed = <-renewals
			if ctx.Err() != nil {
				return
			}
			if mine, err := l.holds(ctx); err == nil && !mine {
				close(l.lost)
				return
			}
		}
		select {
		case <-time.After(retryPause):
		case <-ctx.Done():
			return
		}
	}
}

func (l *held) holds(ctx context.Context) (mine bool, err error) {
	err = l.s.ask(ctx, func(ctx context.Context) error {
		found, err := l.s.client.Get(ctx, l.key)
		mine = err == nil && len(found.Kvs) > 0 && clientv3.LeaseID(found.Kvs[0].Lease) == l.id
		return err
	})
	return mine, err
}
