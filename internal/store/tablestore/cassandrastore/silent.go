package cassandrastore

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	gocql "github.com/apache/cassandra-gocql-driver/v2"
)

// silent is a policy that passes over servers which have left a request without an answer,
// while there are others: the driver notices only after minutes that one hangs, and would
// send it all requests for its partitions until then. One request at a time tries it again.
//
// It serves below a token-aware policy, which passes over the replicas that are not local.
// The driver tells it what comes of each request.
type silent struct {
	gocql.HostSelectionPolicy
	some atomic.Bool // there are any

	mu    sync.Mutex
	tried map[string]time.Time // when one was tried last, by its address
}

// tryAgain is for how long nothing is sent to a silent server.
const tryAgain = 5 * time.Second

func newSilent(below gocql.HostSelectionPolicy) *silent {
	return &silent{HostSelectionPolicy: below, tried: make(map[string]time.Time)}
}

// avoids reports whether a server is to be passed over. Who is told no has to try it.
func (s *silent) avoids(host *gocql.HostInfo) bool {
	if !s.some.Load() {
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	last, is := s.tried[host.ConnectAddressAndPort()]
	if !is {
		return false
	}
	if now := time.Now(); now.Sub(last) >= tryAgain {
		s.tried[host.ConnectAddressAndPort()] = now
		return false
	}
	return true
}

// IsLocal implements gocql.HostSelectionPolicy.
func (s *silent) IsLocal(host *gocql.HostInfo) bool {
	return s.HostSelectionPolicy.IsLocal(host) && !s.avoids(host)
}

// Pick implements gocql.HostSelectionPolicy: the silent ones come last.
func (s *silent) Pick(of gocql.ExecutableStatement) gocql.NextHost {
	next := s.HostSelectionPolicy.Pick(of)
	if !s.some.Load() {
		return next
	}
	var last []gocql.SelectedHost
	return func() gocql.SelectedHost {
		for host := next(); host != nil; host = next() {
			if !s.avoids(host.Info()) {
				return host
			}
			last = append(last, host)
		}
		if len(last) == 0 {
			return nil
		}
		host := last[0]
		last = last[1:]
		return host
	}
}

// RemoveHost implements gocql.HostSelectionPolicy.
func (s *silent) RemoveHost(host *gocql.HostInfo) {
	s.HostSelectionPolicy.RemoveHost(host)
	s.forget(host)
}

func (s *silent) forget(host *gocql.HostInfo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.tried, host.ConnectAddressAndPort())
	s.some.Store(len(s.tried) > 0)
}

// note takes in what came of a request.
func (s *silent) note(host *gocql.HostInfo, err error) {
	switch {
	case host == nil:
	case errors.Is(err, gocql.ErrTimeoutNoResponse):
		s.mu.Lock()
		defer s.mu.Unlock()
		s.tried[host.ConnectAddressAndPort()] = time.Now()
		s.some.Store(true)
	case err == nil && s.some.Load():
		s.forget(host)
	}
}

// ObserveQuery implements gocql.QueryObserver.
func (s *silent) ObserveQuery(_ context.Context, q gocql.ObservedQuery) { s.note(q.Host, q.Err) }

// ObserveBatch implements gocql.BatchObserver.
func (s *silent) ObserveBatch(_ context.Context, b gocql.ObservedBatch) { s.note(b.Host, b.Err) }
