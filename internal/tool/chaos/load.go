package chaos

import (
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"github.com/quipudb/quipu/client"
)

const (
	// mostCalls bounds how many writes wait for their answer. They wait longest on a
	// node that hangs; with fewer of them all would soon wait there, and the others
	// seem to stand still too.
	mostCalls = 2000
	// callLimit bounds a write with all its repeats, longer than any harm lasts.
	callLimit = 90 * time.Second
	// mostLatency is the highest that is told apart, in microseconds.
	mostLatency = int64(callLimit / time.Microsecond)
)

// load sends writes by the clock, whether or not earlier ones were answered: latency
// counts from when a write was due.
type load struct {
	rate    int
	tenants []*tenant

	mu       sync.Mutex
	latency  *hdrhistogram.Histogram // of what was answered since the figures were read
	sending  bool
	answered time.Time // the last time that a write was
	total    Figures
}

// Figures are those of the load.
type Figures struct {
	Sent, Acknowledged int
	// Repeated counts the attempts that failed and were made again.
	Repeated int
	// Rate and P99 are of the last second.
	Rate int
	P99  time.Duration
	// Interruption is the longest time in which no write at all was answered, Slowest
	// that which one write took.
	Interruption, Slowest time.Duration
}

// newLoad returns a load on servers, which are taken in turn. What is counted
// meanwhile is read from the nodes themselves, so that the load has the balancer for
// itself. Both are host:port of HTTP.
func newLoad(rate int, servers, nodes []string) (*load, error) {
	l := &load{rate: rate, latency: hdrhistogram.New(1, mostLatency, 2)}
	writer, err := client.New(client.Config{
		Servers: []string{"http://" + servers[0]}, Timeout: callLimit,
		HTTPClient: &http.Client{Transport: &inTurn{servers: servers, transport: http.Transport{MaxIdleConnsPerHost: mostCalls}}},
		OnRepeat:   func(error) { l.count(func(f *Figures) { f.Repeated++ }) },
	})
	if err != nil {
		return nil, err
	}
	var direct []string
	for _, n := range nodes {
		direct = append(direct, "http://"+n)
	}
	reader, err := client.New(client.Config{Servers: direct, AttemptTimeout: askTimeout, Timeout: 3 * askTimeout})
	if err != nil {
		return nil, err
	}
	for _, name := range []string{"blog", "games", "shop"} {
		t, err := newTenant(name, writer, reader)
		if err != nil {
			return nil, err
		}
		l.tenants = append(l.tenants, t)
	}
	return l, nil
}

// inTurn sends each attempt to the next server, whatever became of the last one: the
// client by itself would stay with one that answers.
type inTurn struct {
	servers   []string
	next      atomic.Uint64
	transport http.Transport
}

func (t *inTurn) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.URL.Host = t.servers[t.next.Add(1)%uint64(len(t.servers))]
	return t.transport.RoundTrip(r)
}

func (l *load) count(how func(*Figures)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	how(&l.total)
}

// run sends until ends does, and returns when all is answered.
func (l *load) run(ctx, ends context.Context) {
	began := time.Now()
	l.mu.Lock()
	l.answered, l.sending = began, true
	l.mu.Unlock()
	var calls sync.WaitGroup
	defer calls.Wait()
	defer l.end()
	room := make(chan struct{}, mostCalls)
	for n := 0; ; n++ {
		due := began.Add(time.Duration(n) * time.Second / time.Duration(l.rate))
		select {
		case <-time.After(time.Until(due)):
		case <-ends.Done():
			return
		}
		select {
		case room <- struct{}{}:
		case <-ends.Done():
			return
		}
		calls.Go(func() {
			defer func() { <-room }()
			l.count(func(f *Figures) { f.Sent++ })
			// What fails within its limit may be counted or not; the tenant knows it.
			if l.tenants[n%len(l.tenants)].write(ctx, n/len(l.tenants)) == nil {
				l.note(time.Since(due))
			}
		})
	}
}

// end notes that nothing is sent any more: a silence from now on is no interruption.
func (l *load) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.interrupted()
	l.sending = false
}

// interrupted is called with mu held.
func (l *load) interrupted() {
	if l.sending {
		l.total.Interruption = max(l.total.Interruption, time.Since(l.answered))
	}
}

// note notes that a write was acknowledged just now.
func (l *load) note(took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.interrupted()
	l.answered = time.Now()
	l.total.Acknowledged++
	l.total.Slowest = max(l.total.Slowest, took)
	l.latency.RecordValue(min(max(took.Microseconds(), 1), mostLatency))
}

// figures returns the figures; it is called once a second.
func (l *load) figures() Figures {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.interrupted() // seen while it lasts
	l.total.Rate = int(l.latency.TotalCount())
	l.total.P99 = time.Duration(l.latency.ValueAtQuantile(99)) * time.Microsecond
	l.latency.Reset()
	return l.total
}

// stopped returns the figures after the end.
func (l *load) stopped() Figures {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.total
}
