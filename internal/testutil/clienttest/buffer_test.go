package clienttest

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// fault is a way in which one request fails without a retry.
type fault string

const (
	lostRequest  fault = "lost request"
	lostResponse fault = "lost response"
	denied       fault = "denied"
)

// failFlush runs a flush whose first request has the fault.
func (s *faultyServer) failFlush(b *client.Buffer, f fault) {
	s.t.Helper()
	ctx, cancel := context.WithCancel(s.t.Context())
	defer cancel()
	s.intercept(func(w http.ResponseWriter, r *http.Request) {
		if f == denied {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		if f == lostResponse {
			s.api.ServeHTTP(httptest.NewRecorder(), r)
		}
		cancel()
		panic(http.ErrAbortHandler)
	})
	if err := b.Flush(ctx); err == nil || errors.Is(err, quipu.ErrUnknown) != (f != denied) {
		s.t.Fatalf("Flush with the fault %q: got %v", f, err)
	}
}

// newBuffer returns a buffer that is closed, without a flush, when the test ends.
func newBuffer(t testing.TB, c *client.Client, config client.BufferConfig) *client.Buffer {
	b := c.NewBuffer(config)
	t.Cleanup(func() { b.Close(t.Context()) })
	return b
}

func bufferedCounter(t testing.TB, b *client.Buffer, name string) *client.BufferedCounter {
	t.Helper()
	c, err := b.Counter(name, nil)
	must(t, err)
	return c
}

var manualFlush = client.BufferConfig{FlushInterval: -1}

func TestBufferCounters(t *testing.T) {
	s := newFaultyServer(t)
	b := newBuffer(t, s.client, client.BufferConfig{FlushInterval: -1, MaxCounters: 2})
	requests, err := b.Counter("requests_total", map[string]string{"job": "web", "code": "500"})
	must(t, err)
	seconds := bufferedCounter(t, b, "seconds_total")
	if _, err := b.Counter("third", nil); !errors.Is(err, client.ErrBufferFull) {
		t.Errorf("third counter: got %v, want ErrBufferFull", err)
	}
	if same, err := b.Counter("requests_total", map[string]string{"code": "500", "job": "web", "empty": ""}); same != requests {
		t.Errorf("existing series in a full buffer: got %p, %v; want %p", same, err, requests)
	}
	if _, err := b.Counter("x", map[string]string{"not valid": "1"}); !errors.Is(err, quipu.ErrInvalid) {
		t.Errorf("invalid label: got %v, want ErrInvalid", err)
	}
	for range 11 {
		must(t, errors.Join(requests.Add(3), requests.Add(-1), seconds.AddDecimal(quipu.NewDecimal(0, quipu.FractionScale/10))))
	}
	checkValue(t, s.direct, requests.Name(), "0")
	must(t, b.Close(t.Context()))
	checkValue(t, s.direct, `requests_total{code="500",job="web"}`, "22")
	checkValue(t, s.direct, "seconds_total", "1.1")

	_, err = b.Counter("seconds_total", nil)
	if !errors.Is(err, client.ErrBufferClosed) || !errors.Is(requests.Inc(), client.ErrBufferClosed) {
		t.Errorf("after Close: got %v and %v, want ErrBufferClosed", err, requests.Inc())
	}
	must(t, b.Close(t.Context()))
}

func TestBufferSumOverflow(t *testing.T) {
	s := newFaultyServer(t)
	b := newBuffer(t, s.client, manualFlush)
	c := bufferedCounter(t, b, "n")
	must(t, c.Add(math.MaxInt64))
	if err := c.Inc(); !errors.Is(err, quipu.ErrOverflow) {
		t.Errorf("got %v, want ErrOverflow", err)
	}
	must(t, b.Flush(t.Context()))
	checkValue(t, s.direct, "n", fmt.Sprint(int64(math.MaxInt64)))
}

// TestBufferKeepsWrites checks that a write counts once after failed flushes, with increments between them.
func TestBufferKeepsWrites(t *testing.T) {
	faults := []fault{lostRequest, lostResponse, denied}
	for _, first := range faults {
		for _, second := range faults {
			s := newFaultyServer(t)
			b := newBuffer(t, s.client, manualFlush)
			c := bufferedCounter(t, b, "n")
			must(t, c.Add(1))
			s.failFlush(b, first)
			must(t, c.Add(10))
			s.failFlush(b, second)
			must(t, c.Add(100))
			must(t, b.Flush(t.Context()))
			checkValue(t, s.direct, "n", "111")
		}
	}
}

// TestBufferExpiredID checks that a write gets a new ID only if no attempt can have been applied.
func TestBufferExpiredID(t *testing.T) {
	for f, want := range map[fault]string{denied: "11", lostResponse: "11", lostRequest: "10"} {
		s := newFaultyServer(t)
		b := newBuffer(t, s.client, manualFlush)
		c := bufferedCounter(t, b, "n")
		must(t, c.Add(1))
		s.failFlush(b, f)
		s.failFlush(b, denied) // does not resolve an unknown outcome
		s.advance(limit.RequestIDRetention + time.Hour)
		must(t, c.Add(10))
		err := b.Flush(t.Context())
		dropped, _ := errors.AsType[*client.DroppedError](err)
		if f == denied {
			must(t, err)
		} else if dropped == nil || dropped.Amount.Floor() != 1 || !isUnknownAfter(dropped, quipu.ErrIDExpired) {
			t.Errorf("%s: got %v, want 1 dropped with an unknown outcome", f, err)
		}
		checkValue(t, s.direct, "n", want)
		must(t, b.Flush(t.Context()))
	}
}

// TestBufferWrongClock checks that increments stay in the buffer until the client's clock is corrected.
func TestBufferWrongClock(t *testing.T) {
	for skew, want := range map[time.Duration]error{-48 * time.Hour: quipu.ErrIDExpired, 48 * time.Hour: quipu.ErrIDAhead} {
		s := newFaultyServer(t)
		b := newBuffer(t, s.client, manualFlush)
		c := bufferedCounter(t, b, "n")
		s.skewMs.Store(skew.Milliseconds())
		for range 2 {
			must(t, c.Inc())
			if err := b.Flush(t.Context()); !errors.Is(err, want) {
				t.Errorf("got %v, want %v", err, want)
			}
		}
		s.skewMs.Store(0)
		must(t, b.Flush(t.Context()))
		checkValue(t, s.direct, "n", "2")
	}
}

// TestBufferRejectedCounter uses several batches, the first of which has a counter that the server rejects.
func TestBufferRejectedCounter(t *testing.T) {
	s := newFaultyServer(t)
	_, err := s.direct.AddItems(t.Context(), "set", "x")
	must(t, err)
	b := newBuffer(t, s.client, manualFlush)
	must(t, bufferedCounter(t, b, "set").Add(7))
	const counters = 1200
	for i := range counters {
		must(t, bufferedCounter(t, b, fmt.Sprint("c", i)).Inc())
	}
	err = b.Flush(t.Context())
	dropped, ok := errors.AsType[*client.DroppedError](err)
	if !ok || dropped.Name != "set" || dropped.Amount.Floor() != 7 || !errors.Is(err, quipu.ErrWrongKind) || errors.Is(err, quipu.ErrUnknown) {
		t.Errorf("got %v, want 7 dropped from the name set", err)
	}
	must(t, b.Flush(t.Context()))
	total := int64(0)
	for c, err := range s.direct.Counters(t.Context(), "") {
		must(t, err)
		total += c.Value.Floor()
	}
	if total != counters {
		t.Errorf("got the total %d, want %d", total, counters)
	}
}

// TestBufferBackgroundFlush checks that both OnError and Close report the writes that a background flush drops.
func TestBufferBackgroundFlush(t *testing.T) {
	s := newFaultyServer(t)
	var reported atomic.Int64
	b := newBuffer(t, s.client, client.BufferConfig{FlushInterval: time.Millisecond, OnError: func(err error) {
		reported.Add(int64(strings.Count(err.Error(), "dropped an add")))
	}})
	const sets = 103
	for i := range sets {
		_, err := s.direct.AddItems(t.Context(), fmt.Sprint("set", i), "x")
		must(t, err)
		must(t, bufferedCounter(t, b, fmt.Sprint("set", i)).Inc())
	}
	must(t, bufferedCounter(t, b, "n").Inc())
	poll.Until(t, "the background flushes", func() bool {
		n, err := s.direct.Get(t.Context(), "n")
		return n == 1 && err == nil && reported.Load() == sets
	})
	if err := b.Close(t.Context()); !errors.Is(err, quipu.ErrWrongKind) || !strings.Contains(err.Error(), "dropped 3 more") {
		t.Errorf("Close: got %v, want the dropped writes", err)
	}
	must(t, b.Close(t.Context()))
}

// TestBufferHungFlush checks that a background flush without a response blocks neither Inc nor Close.
func TestBufferHungFlush(t *testing.T) {
	s := newFaultyServer(t)
	applied := make(chan struct{})
	s.intercept(func(_ http.ResponseWriter, r *http.Request) {
		s.api.ServeHTTP(httptest.NewRecorder(), r)
		close(applied)
		<-t.Context().Done()
	})
	b := newBuffer(t, s.client, client.BufferConfig{FlushInterval: time.Millisecond, OnError: func(err error) { t.Error(err) }})
	c := bufferedCounter(t, b, "n")
	must(t, c.Add(1))
	<-applied
	must(t, c.Add(10))
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if err := b.Flush(canceled); !errors.Is(err, context.Canceled) {
		t.Errorf("Flush: got %v, want context.Canceled", err)
	}
	if err := b.Close(canceled); err == nil {
		t.Error("Close with a canceled context succeeded")
	}
	must(t, b.Close(t.Context()))
	checkValue(t, s.direct, "n", "11")
}

// TestBufferConcurrentClose checks that a node stores exactly the accepted increments, while requests and responses
// are lost and Close runs concurrently with Inc and Flush.
func TestBufferConcurrentClose(t *testing.T) {
	lossy := &lossyHandler{next: newAPIHandler(t), dropRequest: 0.15, dropResponse: 0.15}
	c := newClient(t, client.Config{Servers: []string{serve(t, lossy)}, NoIDs: true, Timeout: poll.Timeout})
	b := newBuffer(t, c, client.BufferConfig{FlushInterval: time.Millisecond})
	var accepted [2]atomic.Int64
	var wg sync.WaitGroup
	for i := range 4 {
		counter := bufferedCounter(t, b, fmt.Sprint("c", i%2))
		wg.Go(func() {
			for counter.Inc() == nil {
				accepted[i%2].Add(1)
				runtime.Gosched()
			}
		})
	}
	for lossy.dropped.Load() < 10 {
		must(t, b.Flush(t.Context()))
		runtime.Gosched()
	}
	must(t, b.Close(t.Context()))
	wg.Wait()
	for i := range accepted {
		checkValue(t, c, fmt.Sprint("c", i), fmt.Sprint(accepted[i].Load()))
	}
}
