package httpconn

import (
	"log/slog"
	"net"
	"net/http"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/network/backlog"
)

// pacedListener accepts connections slowly while the process is short of CPU and has more than enough work.
//
// To reject a small request costs about as much CPU as to serve it, so a node cannot shed a flood of them with 429
// responses. But an HTTP/1.1 client needs a new connection for each additional request, and a connection that is not
// accepted costs nothing. Meanwhile the existing connections keep the node busy.
//
// Both conditions are needed. A node that waits for a leader or a database also has many requests in progress, and must
// still accept health checks. Connections are not refused, because load balancers would take that for a crash.
type pacedListener struct {
	*backlog.Listener
	logger  *slog.Logger
	onDelay func() // called for each delay of Accept
	pause   func() // sleepAndYield, except in tests

	active   atomic.Int64 // connections with a request in progress
	starting atomic.Int64 // connections of the current sample that have yet to send a request
	finished atomic.Int64 // requests since the start of the current sample
	maxBusy  atomic.Int64 // above this, Accept is slow; 0 means no limit
	watching atomic.Bool  // watch is running
	recent   atomic.Bool  // there was an overload within overloadTTL
}

const (
	// A node has enough work if its busy connections exceed minBusy, and the requests that it finishes in targetLatency.
	minBusy       = 32
	targetLatency = 250 * time.Millisecond
	// acceptInterval is the time between the connections that an overloaded node accepts.
	acceptInterval = 20 * time.Millisecond
	// overloadTTL is how long an overload lasts after its last sign.
	overloadTTL = 2 * time.Second
)

// PaceAccepts returns a listener that accepts from l slowly during an overload, and calls onDelay
// for each delay. It sets the server's ConnState hook, and wraps its handler to report the overload
// in responses. The caller must pass the server and the result to [Serve].
func PaceAccepts(server *http.Server, l net.Listener, logger *slog.Logger, onDelay func()) net.Listener {
	paced := &pacedListener{
		Listener: &backlog.Listener{Listener: l}, logger: logger, onDelay: onDelay, pause: sleepAndYield,
	}
	server.ConnState = paced.setState
	server.Handler = paced.withOverloadHeader(server.Handler)
	return paced
}

// sleepAndYield takes acceptInterval, plus the time that a goroutine has to wait for a CPU.
func sleepAndYield() {
	time.Sleep(acceptInterval)
	runtime.Gosched() // a timer's goroutine skips the run queue, so wait in that queue once
}

func (l *pacedListener) Accept() (net.Conn, error) {
	if l.busy() > minBusy && !l.watching.Swap(true) {
		go l.watch()
	}
	if l.overloaded() {
		l.onDelay()
		l.pause()
	}
	return l.Listener.Accept()
}

// busy estimates the connections that have sent a request, or are about to.
func (l *pacedListener) busy() int64 { return l.active.Load() + max(l.starting.Load(), 0) }

func (l *pacedListener) overloaded() bool {
	limit := l.maxBusy.Load()
	return limit > 0 && l.busy() > limit
}

// withOverloadHeader reports an overload in each response of next, so that a load balancer can send less.
func (l *pacedListener) withOverloadHeader(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if l.recent.Load() {
			w.Header().Set("Quipu-Overloaded", "true")
		}
		next.ServeHTTP(w, r)
	})
}

// setState implements http.Server.ConnState.
func (l *pacedListener) setState(nc net.Conn, state http.ConnState) {
	if state == http.StateNew {
		l.starting.Add(1)
		return
	}
	switch http.ConnState(unwrapConn(nc).state.Swap(int32(state))) {
	case http.StateNew:
		l.starting.Add(-1)
	case http.StateActive:
		l.active.Add(-1)
		l.finished.Add(1)
	}
	if state == http.StateActive {
		l.active.Add(1)
	}
}

// watch maintains maxBusy and recent, until there has been no overload for overloadTTL.
func (l *pacedListener) watch() {
	for last := time.Now(); time.Since(last) < overloadTTL; {
		l.maxBusy.Store(l.sample())
		if l.overloaded() {
			last = time.Now()
			l.setRecent(true)
		}
	}
	l.maxBusy.Store(0)
	l.setRecent(false)
	l.watching.Store(false)
}

// setRecent records the start or the end of an overload.
func (l *pacedListener) setRecent(overloaded bool) {
	if l.recent.Swap(overloaded) == overloaded {
		return
	}
	l.HoldShort(overloaded)
	if overloaded {
		l.logger.Warn("node is short of CPU; accepting HTTP connections slowly", "busy_connections", l.busy())
	} else {
		l.logger.Info("accepting HTTP connections normally")
	}
}

// sample observes the process for targetLatency, and returns the next value of maxBusy. The process
// is short of CPU if a goroutine that only sleeps loses a third of that time, whether to other
// goroutines, other processes or a CPU quota.
func (l *pacedListener) sample() int64 {
	start := time.Now()
	l.finished.Store(0)
	l.starting.Store(0) // connections that stay silent are no work
	var slept, elapsed time.Duration
	for elapsed < targetLatency {
		l.pause()
		slept += acceptInterval
		elapsed = time.Since(start)
	}
	if slept > elapsed*2/3 {
		return 0
	}
	return max(minBusy, l.finished.Load()*int64(targetLatency)/int64(elapsed))
}
