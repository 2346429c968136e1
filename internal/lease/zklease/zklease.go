// Package zklease implements node leases on ZooKeeper. Each lease is an ephemeral znode, which is
// deleted when its creator's session ends:
//
//	<parent>/<node> = {"incarnation":"…","epoch":7}
//
// Invariants:
//
//  1. Each acquire and release also writes the parent znode, conditional on the version it read. Of
//     two concurrent updates, one therefore fails and retries, and no update deletes a znode that has
//     replaced the one it read.
//  2. Nodes poll the znodes and act only on successful reads, never on timeouts or the
//     library's session events. Polling also avoids ZooKeeper watches, which are lost with the
//     session.
package zklease

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/lease"
)

// requestTimeout limits each request. Callers retry.
const requestTimeout = 3 * time.Second

// anyVersion disables ZooKeeper's version check when deleting a znode.
const anyVersion = -1

// Service implements lease.Service. The TTL is the timeout of its session.
type Service struct {
	cfg          lease.Config
	availability *lease.Availability
	monitors     sync.WaitGroup
	ctx          context.Context // canceled by Close
	cancel       context.CancelFunc
	listed       atomic.Pointer[snapshot] // the result of the last List

	mu          sync.Mutex // guards the fields below
	current     client
	connectTime time.Time
}

// Open returns a Service that connects in the background. ZooKeeper need not be reachable yet.
func Open(cfg lease.Config) (*Service, error) {
	s := &Service{cfg: cfg, availability: lease.NewAvailability("zookeeper", cfg.Logger)}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.listed.Store(new(snapshot))
	return s, s.connect()
}

// connect begins a new session.
func (s *Service) connect() error {
	conn, _, err := zk.Connect(s.cfg.Endpoints, s.cfg.TTL, zk.WithHostProvider(new(hostProvider)),
		zk.WithDialer(dialer(s.cfg.TLS, s.cfg.TTL)), zk.WithLogger(debugLogger{s.cfg.Logger}), zk.WithLogInfo(false))
	if err != nil {
		return fmt.Errorf("zookeeper: %w", err)
	}
	s.current = client{conn, s.cfg.Path}
	s.connectTime = time.Now()
	return nil
}

// maybeReconnect replaces the connection after an outage of twice the TTL. A server that has lost its
// data rejects any client that has seen a newer transaction, so the library's own reconnection
// attempts would fail forever.
func (s *Service) maybeReconnect() {
	s.mu.Lock()
	defer s.mu.Unlock()
	threshold := 2 * s.cfg.TTL
	if s.ctx.Err() != nil || s.availability.UnavailableFor() < threshold || time.Since(s.connectTime) < threshold {
		return
	}
	old := s.current
	if err := s.connect(); err == nil {
		go old.Close() // can block for several seconds
	}
}

// client returns the client for the current connection.
func (s *Service) client() client {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current
}

// Close closes the session, which ends any leases that were not released.
func (s *Service) Close() error {
	s.cancel() // first, so that maybeReconnect cannot replace the connection after it is closed
	s.client().Close()
	s.monitors.Wait()
	return nil
}

// UnavailableFor returns the duration of the current outage, or 0 if ZooKeeper is responding.
func (s *Service) UnavailableFor() time.Duration { return s.availability.UnavailableFor() }

// call runs request with a timeout and records whether ZooKeeper responded. The library's calls cannot
// be canceled, so a request that times out runs on, at most until its connection closes, and its
// result is discarded.
func call[T any](ctx context.Context, s *Service, request func(client) (T, error)) (T, error) {
	type result struct {
		value T
		err   error
	}
	done := make(chan result, 1)
	go func() {
		value, err := request(s.client())
		done <- result{value, err}
	}()
	var res result
	select {
	case res = <-done:
	case <-time.After(requestTimeout):
		res.err = fmt.Errorf("no response within %v from %s", requestTimeout, strings.Join(s.cfg.Endpoints, ", "))
	case <-ctx.Done():
		res.err = ctx.Err()
	}
	s.availability.Report(ctx, res.err)
	if res.err != nil {
		s.maybeReconnect()
	}
	return res.value, res.err
}

// List implements lease.Service.
func (s *Service) List(ctx context.Context) (map[string]string, error) {
	current, err := call(ctx, s, func(c client) (snapshot, error) { return c.list(*s.listed.Load()) })
	if err == nil {
		s.listed.Store(&current)
	}
	return current.holders, err
}

// pathOf returns the path of a node's lease. It escapes names that are not valid for a znode.
func (s *Service) pathOf(node string) string {
	name := url.PathEscape(node)
	if strings.Trim(name, ".") == "" {
		name = strings.ReplaceAll(name, ".", "%2E")
	}
	return s.cfg.Path + "/" + name
}

// Acquire implements lease.Acquirer.
func (s *Service) Acquire(ctx context.Context, h lease.Holder, epoch uint64) (lease.Lease, error) {
	claim := lease.Claim{Incarnation: h.Incarnation, Epoch: epoch}
	l := &heldLease{service: s, path: s.pathOf(h.Node), claim: claim, lost: make(chan struct{})}
	_, err := call(ctx, s, func(c client) (struct{}, error) { return struct{}{}, c.update(l.path, l.acquireOps) })
	if err != nil {
		return nil, fmt.Errorf("acquire ZooKeeper lease: %w", err)
	}
	var monitorCtx context.Context
	monitorCtx, l.stop = context.WithCancel(s.ctx)
	s.monitors.Go(func() { l.monitor(monitorCtx) })
	return l, nil
}

// heldLease implements lease.Lease.
type heldLease struct {
	service *Service
	path    string
	claim   lease.Claim
	lost    chan struct{}
	stop    context.CancelFunc // stops monitor
}

// Lost implements lease.Lease.
func (l *heldLease) Lost() <-chan struct{} { return l.lost }

// acquireOps returns the operations that replace the current znode, if any, with l's claim.
func (l *heldLease) acquireOps(current *znode, session int64) (ops []any, err error) {
	if current != nil {
		switch {
		case current.Claim == l.claim && current.session == session:
			return nil, nil // an earlier attempt succeeded
		case current.Epoch > l.claim.Epoch:
			return nil, lease.ErrSuperseded
		}
		ops = append(ops, &zk.DeleteRequest{Path: l.path, Version: anyVersion})
	}
	create := &zk.CreateRequest{
		Path: l.path, Data: l.claim.Encode(), Acl: zk.WorldACL(zk.PermAll), Flags: zk.FlagEphemeral,
	}
	return append(ops, create), nil
}

// Release implements lease.Lease.
func (l *heldLease) Release(ctx context.Context) error {
	l.stop()
	_, err := call(ctx, l.service, func(c client) (struct{}, error) {
		return struct{}{}, c.update(l.path, func(current *znode, _ int64) ([]any, error) {
			if current == nil || current.Claim != l.claim {
				return nil, nil
			}
			return []any{&zk.DeleteRequest{Path: l.path, Version: anyVersion}}, nil
		})
	})
	return err
}

// monitor checks the lease three times per TTL, and closes l.lost when it is no longer held. The
// library renews the session.
func (l *heldLease) monitor(ctx context.Context) {
	defer l.stop()
	for background.Sleep(ctx, l.service.cfg.TTL/3) {
		if ok, err := call(ctx, l.service, l.isHeld); err == nil && !ok {
			close(l.lost)
			return
		}
	}
}

// isHeld reports whether the znode contains l's claim and belongs to the current session.
func (l *heldLease) isHeld(c client) (ok bool, err error) {
	sessionBefore := c.SessionID()
	current, err := c.read(l.path)
	switch sessionAfter := c.SessionID(); {
	case err != nil:
		return false, err
	case current == nil || current.Claim != l.claim:
		return false, nil
	case current.session == sessionAfter:
		return true, nil
	case sessionBefore != sessionAfter || sessionAfter == 0: // 0 means no session
		return false, errors.New("session changed during the read")
	}
	// The znode belongs to one of our previous sessions, which is no longer renewed.
	return false, nil
}
