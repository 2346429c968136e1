package httpconn

import (
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/background"
)

// concurrencyLimiter rejects the requests that a node could not finish in time. Without it, the queues of an overloaded
// node grow until every client gives up just before its response, and the retries keep them that long. See Bronson et
// al., "Metastable Failures in Distributed Systems" (HotOS 2021).
//
// It limits the requests in progress, as TCP limits the packets in flight (RFC 5681):
//
//  1. There is no limit until a request times out. Clients that can wait for a long queue get no errors.
//  2. A timeout lowers the limit to the number of requests at which the latency would have been safeLatency.
//  3. A success raises the limit by one, or doubles it if the request was fast.
//  4. The limit ends once it has rejected nothing for a while.
//
// A client with less than its share of the limit is not rejected. The limiter is safe for concurrent use.
type concurrencyLimiter struct {
	minLimit int
	deadline time.Duration

	mu          sync.Mutex
	total       int               // requests in progress
	byClient    map[clientKey]int // has no zero values
	limit       int
	limitEnd    time.Time
	successes   int
	lastSuccess time.Time
}

// clientKey identifies a client as far as that is possible before the body is read. Both fields may be empty.
type clientKey struct{ token, tenant string }

// permit describes an admitted request.
type permit struct {
	client    clientKey
	start     time.Time
	position  int // the requests in progress at start, including this one
	successes int // those of the limiter at start
	// light means that the client had fewer requests in progress than the average client. The queues are fair, so such
	// a request is fast even on an overloaded node.
	light bool
}

const (
	// A large request costs as much as many small ones, so each kind has its own limiter.
	largeBodyBytes = 2 << 10
	minSmallLimit  = 64
	minLargeLimit  = 4

	// minTimeout is how long a client must have waited for its departure to count as a timeout.
	minTimeout = 900 * time.Millisecond
	// safeLatency is the latency for which a new limit aims.
	safeLatency = minTimeout / 2
	// fastRequest is the latency up to which twice the concurrency would still cause no timeout.
	fastRequest = minTimeout / 4
	// rejectionDelay keeps a client that ignores Retry-After from using up the CPU with its retries.
	rejectionDelay = 800 * time.Millisecond
	// limitTTL is how long a limit lasts after the last timeout or rejection.
	limitTTL = 3 * time.Second
)

var errOverloaded = &quipu.Error{Code: quipu.CodeBusy, Message: "the node is overloaded; nothing was applied"}

func newConcurrencyLimiter(minLimit int, deadline time.Duration) *concurrencyLimiter {
	return &concurrencyLimiter{minLimit: minLimit, deadline: deadline, byClient: make(map[clientKey]int)}
}

// acquire reports whether a request may start. If so, the caller must call release.
func (l *concurrencyLimiter) acquire(client clientKey, now time.Time) (p permit, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	own, clients := l.byClient[client]+1, len(l.byClient)
	if own == 1 {
		clients++
	}
	if now.Before(l.limitEnd) && l.total >= l.limit && own*clients > l.limit {
		l.limitEnd = now.Add(limitTTL)
		return permit{}, false
	}
	l.total++
	l.byClient[client] = own
	granted := permit{client: client, start: now, position: l.total, successes: l.successes, light: own*clients < l.total}
	return granted, true
}

// release ends a request. err is its error, and abandoned reports whether the client has left.
func (l *concurrencyLimiter) release(p permit, now time.Time, abandoned bool, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.total--
	l.byClient[p.client]--
	if l.byClient[p.client] == 0 {
		delete(l.byClient, p.client)
	}
	switch latency := now.Sub(p.start); {
	case p.light:
	case latency >= max(l.deadline, minTimeout), abandoned && latency >= minTimeout:
		l.recordTimeout(p, now)
	case !abandoned && err == nil:
		l.recordSuccess(p, now)
	}
}

func (l *concurrencyLimiter) recordTimeout(p permit, now time.Time) {
	if p.position <= l.minLimit || l.successes-p.successes > 2*p.position {
		return // few requests were ahead of it, or many overtook it, so the cause was not a queue
	}
	safe := max(int(time.Duration(p.position)*safeLatency/now.Sub(p.start)), l.minLimit)
	switch stall := now.Sub(l.lastSuccess); {
	case now.Before(l.limitEnd):
		l.limit = min(l.limit, safe)
	case stall >= minTimeout && stall < l.deadline:
		return // probably a failover, for which requests should wait
	default:
		l.limit = safe
	}
	l.limitEnd = now.Add(limitTTL)
}

func (l *concurrencyLimiter) recordSuccess(p permit, now time.Time) {
	l.successes++
	l.lastSuccess = now
	switch {
	case now.Sub(p.start) < fastRequest:
		l.limit = max(l.limit, 2*p.position)
	case p.position == l.limit:
		l.limit++
	}
}

// Limiter limits the requests in progress on an overloaded node. It is safe for concurrent use.
type Limiter struct {
	small, large *concurrencyLimiter
	rejected     atomic.Uint64
}

// NewLimiter returns a Limiter for requests that time out after deadline.
func NewLimiter(deadline time.Duration) *Limiter {
	return &Limiter{
		small: newConcurrencyLimiter(minSmallLimit, deadline),
		large: newConcurrencyLimiter(minLargeLimit, deadline),
	}
}

// Do calls serve, which handles r, and returns its error. If the node is overloaded, Do instead
// fails with quipu.CodeBusy after a delay. The names of the token and the tenant identify the
// client, and may be empty.
func (l *Limiter) Do(r *http.Request, token, tenant string, serve func() error) (err error) {
	limiter := l.small
	if r.ContentLength < 0 || r.ContentLength > largeBodyBytes {
		limiter = l.large
	}
	p, ok := limiter.acquire(clientKey{token: token, tenant: tenant}, time.Now())
	if !ok {
		l.rejected.Add(1)
		background.Sleep(r.Context(), rejectionDelay)
		return errOverloaded
	}
	defer func() { limiter.release(p, time.Now(), r.Context().Err() != nil, err) }()
	return serve()
}

// Rejected returns the number of requests that Do has rejected.
func (l *Limiter) Rejected() uint64 { return l.rejected.Load() }
