// Package etcdlease implements node leases on etcd. Each node has one key, which is attached to its
// own etcd lease and deleted when that lease expires:
//
//	<path>/<node> = {"incarnation":"…","epoch":7}
//
// Holders poll their keys and act only on successful reads, never on timeouts. A newer
// incarnation takes the key over atomically. The old incarnation's etcd lease then has no key
// attached, which it discovers after its next renewal.
package etcdlease

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/lease"
)

const (
	// requestTimeout limits each request, so that a retry can reach another server if one hangs.
	requestTimeout = 3 * time.Second
	retryDelay     = 200 * time.Millisecond
	// keepaliveInterval is gRPC's minimum ping interval. An unresponsive connection is closed after
	// keepaliveInterval plus requestTimeout.
	keepaliveInterval = 10 * time.Second
)

// Service implements lease.Service.
type Service struct {
	client       *clientv3.Client
	prefix       string
	ttl          time.Duration
	availability *lease.Availability
	renewers     sync.WaitGroup
}

// Open returns a Service that connects in the background. etcd need not be reachable yet.
func Open(cfg lease.Config) (*Service, error) {
	client, err := clientv3.New(clientv3.Config{
		Endpoints: cfg.Endpoints, TLS: cfg.TLS,
		DialKeepAliveTime: keepaliveInterval, DialKeepAliveTimeout: requestTimeout,
		// With gRPC's default backoff, reconnecting after a long outage could take two minutes.
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: retryDelay, Multiplier: 1.5, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: requestTimeout,
		})},
		Logger: zap.NewNop(), // the client logs every retry, whereas lease.Availability logs each outage once
	})
	if err != nil {
		return nil, fmt.Errorf("etcd: %w", err)
	}
	return &Service{
		client:       client,
		prefix:       cfg.Path + "/",
		ttl:          cfg.TTL,
		availability: lease.NewAvailability("etcd", cfg.Logger),
	}, nil
}

// Close disconnects and stops renewing. Leases that were not released expire.
func (s *Service) Close() error {
	err := s.client.Close()
	s.renewers.Wait()
	return err
}

// UnavailableFor returns the duration of the current outage, or 0 if etcd is responding.
func (s *Service) UnavailableFor() time.Duration { return s.availability.UnavailableFor() }

// call runs request with a timeout and records whether etcd responded.
func (s *Service) call(ctx context.Context, request func(context.Context) error) error {
	requestCtx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	err := request(requestCtx)
	if err != nil && requestCtx.Err() != nil && ctx.Err() == nil {
		err = fmt.Errorf("no response within %v from %s", requestTimeout, strings.Join(s.client.Endpoints(), ", "))
	}
	s.availability.Report(ctx, err)
	return err
}

// List implements lease.Service.
func (s *Service) List(ctx context.Context) (map[string]string, error) {
	holders := make(map[string]string)
	err := s.call(ctx, func(ctx context.Context) error {
		resp, err := s.client.Get(ctx, s.prefix, clientv3.WithPrefix())
		if err != nil {
			return err
		}
		for _, kv := range resp.Kvs {
			if claim := lease.DecodeClaim(kv.Value); claim != (lease.Claim{}) {
				holders[strings.TrimPrefix(string(kv.Key), s.prefix)] = claim.Incarnation
			}
		}
		return nil
	})
	return holders, err
}

// Acquire implements lease.Acquirer.
func (s *Service) Acquire(ctx context.Context, h lease.Holder, epoch uint64) (lease.Lease, error) {
	l := &heldLease{service: s, key: s.prefix + h.Node, lost: make(chan struct{})}
	err := s.call(ctx, func(ctx context.Context) (err error) {
		l.id, err = s.putClaim(ctx, l.key, lease.Claim{Incarnation: h.Incarnation, Epoch: epoch})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("acquire etcd lease: %w", err)
	}
	var renewCtx context.Context
	renewCtx, l.stop = context.WithCancel(s.client.Ctx())
	s.renewers.Go(func() { l.keepAlive(renewCtx) })
	return l, nil
}

// putClaim writes claim to key with compare-and-swap, and returns the etcd lease attached to the key.
// On failure, any etcd lease that it was granted is left to expire.
func (s *Service) putClaim(ctx context.Context, key string, claim lease.Claim) (clientv3.LeaseID, error) {
	var leaseID clientv3.LeaseID
	for {
		resp, err := s.client.Get(ctx, key)
		if err != nil {
			return 0, err
		}
		revision := int64(0) // the revision of a missing key
		if len(resp.Kvs) > 0 {
			kv := resp.Kvs[0]
			switch current := lease.DecodeClaim(kv.Value); {
			case current == claim:
				return clientv3.LeaseID(kv.Lease), nil // an earlier attempt succeeded
			case current.Epoch > claim.Epoch:
				return 0, lease.ErrSuperseded
			}
			revision = kv.ModRevision
		}

		if leaseID == 0 {
			ttlSeconds := int64((s.ttl + time.Second - 1) / time.Second) // rounded up
			grant, err := s.client.Grant(ctx, ttlSeconds)
			if err != nil {
				return 0, err
			}
			leaseID = grant.ID
		}
		txn, err := s.client.Txn(ctx).
			If(clientv3.Compare(clientv3.ModRevision(key), "=", revision)).
			Then(clientv3.OpPut(key, string(claim.Encode()), clientv3.WithLease(leaseID))).
			Commit()
		if err != nil {
			return 0, err
		}
		if txn.Succeeded {
			return leaseID, nil
		}
		// Another incarnation wrote the key, or the previous lease expired. Retry.
	}
}

// heldLease implements lease.Lease.
type heldLease struct {
	service *Service
	key     string
	id      clientv3.LeaseID
	lost    chan struct{}
	stop    context.CancelFunc // stops keepAlive
}

// Lost implements lease.Lease.
func (l *heldLease) Lost() <-chan struct{} { return l.lost }

// Release implements lease.Lease.
func (l *heldLease) Release(ctx context.Context) error {
	l.stop()
	return l.service.call(ctx, func(ctx context.Context) error {
		_, err := l.service.client.Revoke(ctx, l.id)
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return nil
		}
		return err
	})
}

// keepAlive renews the etcd lease. After each renewal it checks that the key is still attached to the
// lease. If not, it closes l.lost and returns.
func (l *heldLease) keepAlive(ctx context.Context) {
	defer l.stop()
	for {
		// The client renews three times per TTL. It closes the channel when the lease expires, but
		// also after a TTL without a response, so a closed channel does not prove that the lease is
		// lost.
		renewals, _ := l.service.client.KeepAlive(ctx, l.id)
		for renewed := true; renewed; {
			_, renewed = <-renewals
			if ctx.Err() != nil {
				return
			}
			if ok, err := l.isHeld(ctx); err == nil && !ok {
				close(l.lost)
				return
			}
		}
		if !background.Sleep(ctx, retryDelay) {
			return
		}
	}
}

func (l *heldLease) isHeld(ctx context.Context) (ok bool, err error) {
	err = l.service.call(ctx, func(ctx context.Context) error {
		resp, err := l.service.client.Get(ctx, l.key)
		ok = err == nil && len(resp.Kvs) > 0 && clientv3.LeaseID(resp.Kvs[0].Lease) == l.id
		return err
	})
	return ok, err
}
