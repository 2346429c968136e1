// Package zklease implements leases over ZooKeeper. A node's is an ephemeral znode,
// which goes with the session of the process that made it:
//
//	<folder>/<node> = {"incarnation":"…","epoch":7}
//
// Invariants:
//
//  1. Each take and release writes the folder too, under the version at which it was
//     read. So of two at once one fails and looks again, and a znode is never removed
//     for another that was there before it.
//  2. Nothing is concluded from silence, nor from what the client library says of its
//     session: who holds a lease, and who watches, reads the znodes, and only what
//     ZooKeeper answers counts. That also needs no watches, which are lost with a
//     session.
package zklease

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/quipudb/quipu/internal/lease"
)

// Config is what a Service is made of.
type Config struct {
	// Endpoints are ZooKeeper's servers, as host:port.
	Endpoints []string
	// Folder is the path below which the leases of one cluster of nodes lie.
	Folder string
	// TTL is the timeout of the session. ZooKeeper gives no less than two of its ticks
	// and no more than twenty.
	TTL    time.Duration
	TLS    *tls.Config // nil for plain connections
	Logger *slog.Logger
}

// answerLimit bounds each question, which is asked again.
const answerLimit = 3 * time.Second

// Service keeps leases in ZooKeeper and watches them. Close ends it.
type Service struct {
	cfg     Config
	contact *lease.Contact
	keeping sync.WaitGroup
	closed  chan struct{}

	mu     sync.Mutex
	now    client
	opened time.Time
}

var (
	_ lease.Keeper  = (*Service)(nil)
	_ lease.Watcher = (*Service)(nil)
)

// Open returns a service that connects by itself, now or when ZooKeeper can be
// reached.
func Open(cfg Config) (*Service, error) {
	s := &Service{cfg: cfg, contact: lease.NewContact("zookeeper", cfg.Logger), closed: make(chan struct{})}
	return s, s.connect()
}

// connect begins a new session.
func (s *Service) connect() error {
	conn, _, err := zk.Connect(s.cfg.Endpoints, s.cfg.TTL, zk.WithHostProvider(new(servers)),
		zk.WithDialer(dialer(s.cfg.TLS, s.cfg.TTL)), zk.WithLogger(debug{s.cfg.Logger}), zk.WithLogInfo(false))
	if err != nil {
		return fmt.Errorf("zookeeper: %w", err)
	}
	s.now, s.opened = client{conn, s.cfg.Folder}, time.Now()
	return nil
}

// startOver gives a session up that was not served for twice its life. The library
// would go on with it for ever, but a server that has lost its data refuses all who
// have seen more than it has.
func (s *Service) startOver() {
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-s.closed:
		return
	default:
	}
	if patience := 2 * s.cfg.TTL; s.contact.Silence() < patience || time.Since(s.opened) < patience {
		return
	}
	former := s.now
	if err := s.connect(); err == nil {
		go former.Close() // may wait for the server for some seconds
	}
}

// client returns that of the present session.
func (s *Service) client() client {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.now
}

// Close ends the session, and with it what was not released.
func (s *Service) Close() error {
	s.mu.Lock()
	close(s.closed)
	s.mu.Unlock()
	s.client().Close()
	s.keeping.Wait()
	return nil
}

// Silence returns for how long ZooKeeper has not answered, 0 if it does.
func (s *Service) Silence() time.Duration { return s.contact.Silence() }

// ask asks one question. The library's can't be cancelled: one that takes too long
// ends by itself, with the connection, and its answer is not looked at.
func ask[T any](ctx context.Context, s *Service, question func(client) (T, error)) (T, error) {
	type answer struct {
		value T
		err   error
	}
	answered := make(chan answer, 1)
	go func() {
		value, err := question(s.client())
		answered <- answer{value, err}
	}()
	var a answer
	select {
	case a = <-answered:
	case <-time.After(answerLimit):
		a.err = fmt.Errorf("no answer within %v from %s", answerLimit, strings.Join(s.cfg.Endpoints, ", "))
	case <-ctx.Done():
		a.err = ctx.Err()
	}
	s.contact.Report(ctx, a.err)
	if a.err != nil {
		s.startOver()
	}
	return a.value, a.err
}

// Watch implements lease.Watcher.
func (s *Service) Watch(ctx context.Context, tell func(lease.Change)) error {
	var last view
	look := func(ctx context.Context) ([]lease.Sighting, error) {
		now, err := ask(ctx, s, func(c client) (view, error) { return c.look(last) })
		if err == nil {
			last = now
		}
		return now.held, err
	}
	return lease.Poll(ctx, s.cfg.TTL, look, tell)
}

// pathOf is where a node's lease lies. Any name can be a node's, but not a znode's.
func (s *Service) pathOf(node string) string {
	name := url.PathEscape(node)
	if strings.Trim(name, ".") == "" {
		name = strings.ReplaceAll(name, ".", "%2E")
	}
	return s.cfg.Folder + "/" + name
}

// Take implements lease.Keeper.
func (s *Service) Take(ctx context.Context, h lease.Holder, epoch uint64) (lease.Lease, error) {
	l := &held{s: s, path: s.pathOf(h.Node), claim: lease.Claim{Incarnation: h.Incarnation, Epoch: epoch}, lost: make(chan struct{})}
	if _, err := ask(ctx, s, func(c client) (bool, error) { return true, c.change(l.path, l.take) }); err != nil {
		return nil, fmt.Errorf("take a lease from ZooKeeper: %w", err)
	}
	var keep context.Context
	keep, l.stop = context.WithCancel(context.Background())
	s.keeping.Go(func() { l.keep(keep) })
	return l, nil
}

// held is a lease that was taken.
type held struct {
	s     *Service
	path  string
	claim lease.Claim
	lost  chan struct{}
	stop  context.CancelFunc // ends keep
}

// Lost implements lease.Lease.
func (l *held) Lost() <-chan struct{} { return l.lost }

// take plans to put our claim in the place of what is there.
func (l *held) take(now *znode, session int64) (steps []any, err error) {
	if now != nil {
		switch {
		case now.Claim == l.claim && now.session == session:
			return nil, nil
		case now.Epoch > l.claim.Epoch:
			return nil, lease.ErrRefused
		}
		steps = append(steps, &zk.DeleteRequest{Path: l.path, Version: -1})
	}
	return append(steps, &zk.CreateRequest{Path: l.path, Data: l.claim.Encode(), Acl: zk.WorldACL(zk.PermAll), Flags: zk.FlagEphemeral}), nil
}

// Release implements lease.Lease.
func (l *held) Release(ctx context.Context) error {
	l.stop()
	_, err := ask(ctx, l.s, func(c client) (bool, error) {
		return true, c.change(l.path, func(now *znode, _ int64) ([]any, error) {
			if now == nil || now.Claim != l.claim {
				return nil, nil
			}
			return []any{&zk.DeleteRequest{Path: l.path, Version: -1}}, nil
		})
	})
	return err
}

// keep asks three times in the life of a session whether the lease is there, until it
// is not. The library renews the session.
func (l *held) keep(ctx context.Context) {
	defer l.stop()
	ticker := time.NewTicker(l.s.cfg.TTL / 3)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		case <-l.s.closed:
			return
		}
		if mine, err := ask(ctx, l.s, l.holds); err == nil && !mine {
			close(l.lost)
			return
		}
	}
}

func (l *held) holds(c client) (mine bool, err error) {
	before := c.SessionID()
	now, err := c.read(l.path)
	switch after := c.SessionID(); {
	case err != nil:
		return false, err
	case now == nil || now.Claim != l.claim:
		return false, nil
	case now.session == after:
		return true, nil
	case before != after || after == 0:
		return false, errors.New("the session has changed meanwhile")
	}
	// It belongs to a former session of ours, which nobody renews.
	return false, nil
}
