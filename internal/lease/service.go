package lease

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"log/slog"
	"sync"
	"time"
)

// Config configures a Service.
type Config struct {
	// Endpoints are the servers, as host:port. etcd also accepts URLs.
	Endpoints []string
	// Path is the key or znode under which one Quipu cluster's leases are stored.
	Path string
	// TTL is how long a lease lasts without renewal. etcd needs whole seconds, and at least 1.5 times its election
	// timeout. ZooKeeper by default clamps it to between 2 and 20 ticks.
	TTL time.Duration
	// TLS is nil for plain connections, unless an endpoint is an https URL.
	TLS    *tls.Config
	Logger *slog.Logger
}

// Service is a client of etcd or ZooKeeper. It is safe for concurrent use.
type Service interface {
	Acquirer
	// List returns the incarnations that hold a lease, by node name. It never returns an older state than an earlier
	// call did. The caller must not modify the map.
	List(ctx context.Context) (map[string]string, error)
	// UnavailableFor returns the duration of the current outage, or 0 if the service is responding.
	UnavailableFor() time.Duration
	// Close disconnects from the service. Leases that were not released expire.
	Close() error
}

// Claim is the value that etcd or ZooKeeper stores for a lease, keyed by node name.
type Claim struct {
	Incarnation string `json:"incarnation"`
	Epoch       uint64 `json:"epoch"`
}

// Encode returns the claim as JSON, so that operators can read it.
func (c Claim) Encode() []byte {
	data, err := json.Marshal(c)
	if err != nil {
		panic(err) // a string and a number always marshal
	}
	return data
}

// DecodeClaim parses the output of Encode. For invalid data it returns the zero Claim, which any
// incarnation may replace.
func DecodeClaim(data []byte) Claim {
	var c Claim
	if json.Unmarshal(data, &c) != nil {
		return Claim{}
	}
	return c
}

// Availability tracks whether a lease service is responding, and logs the start and end of each
// outage. It is safe for concurrent use.
type Availability struct {
	service     string
	logger      *slog.Logger
	mu          sync.Mutex
	outageStart time.Time // zero while the service is available; guarded by mu
}

// NewAvailability returns an Availability that initially considers the named service available.
func NewAvailability(service string, logger *slog.Logger) *Availability {
	return &Availability{service: service, logger: logger}
}

// Report records the outcome of a request. It ignores a failure if the caller's ctx is done, because a
// canceled request says nothing about the service.
func (a *Availability) Report(ctx context.Context, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	switch responded := err == nil || errors.Is(err, ErrSuperseded); {
	case !responded && a.outageStart.IsZero() && ctx.Err() == nil:
		a.outageStart = time.Now()
		a.logger.Warn("lease service unavailable; failure detection paused", "service", a.service, "error", err)
	case responded && !a.outageStart.IsZero():
		a.logger.Info("lease service available again",
			"service", a.service, "outage", time.Since(a.outageStart).Round(time.Millisecond))
		a.outageStart = time.Time{}
	}
}

// UnavailableFor returns the duration of the current outage, or 0 if the service is available.
func (a *Availability) UnavailableFor() time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.outageStart.IsZero() {
		return 0
	}
	return max(time.Since(a.outageStart), time.Nanosecond) // never 0 during an outage
}
