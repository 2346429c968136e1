package clienttest

import (
	"cmp"
	"errors"
	"iter"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/testutil/memstore"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// newHandler returns the HTTP API, backed by an in-memory store with the given clock.
func newHandler(t *testing.T, config httpapi.Config, now func() time.Time) http.Handler {
	t.Helper()
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{Now: now})})
	must(t, err)
	t.Cleanup(p.Close)
	config.Backend, config.Deadline = p, poll.Timeout
	config.AllowFlush = func() bool { return true }
	s, err := httpapi.New(config)
	must(t, err)
	return s.Handler()
}

func newAPIHandler(t *testing.T) http.Handler { return newHandler(t, httpapi.Config{}, time.Now) }

func serve(t *testing.T, h http.Handler) string {
	t.Helper()
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s.URL
}

func newClient(t *testing.T, cfg client.Config) *client.Client {
	t.Helper()
	cfg.Timeout, cfg.AttemptTimeout = cmp.Or(cfg.Timeout, poll.Timeout), poll.Timeout
	c, err := client.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdle)
	return c
}

// faultyServer is a real API server with a fake clock, whose next request a test can intercept.
type faultyServer struct {
	t     *testing.T
	api   http.Handler
	nowMs atomic.Int64
	next  atomic.Pointer[http.HandlerFunc]
	// client sends its requests through next, and direct does not.
	client, direct *client.Client
}

func newFaultyServer(t *testing.T) *faultyServer {
	s := &faultyServer{t: t}
	s.nowMs.Store(time.Date(2030, 1, 15, 12, 0, 0, 0, time.UTC).UnixMilli())
	now := func() time.Time { return time.UnixMilli(s.nowMs.Load()) }
	s.api = newHandler(t, httpapi.Config{}, now)
	url := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if h := s.next.Swap(nil); h != nil {
			(*h)(w, r)
		} else {
			s.api.ServeHTTP(w, r)
		}
	}))
	s.direct = newClient(t, client.Config{Servers: []string{serve(t, s.api)}, Now: now})
	s.client = newClient(t, client.Config{Servers: []string{url}, Now: now})
	return s
}

func (s *faultyServer) intercept(h http.HandlerFunc) { s.next.Store(&h) }

func (s *faultyServer) advance(d time.Duration) { s.nowMs.Add(d.Milliseconds()) }

// lossyHandler randomly closes the connection, either before or after it has served the request.
type lossyHandler struct {
	next                      http.Handler
	dropRequest, dropResponse float64 // probabilities
	dropped                   atomic.Int64
}

func (f *lossyHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	x := rand.Float64()
	if x < f.dropRequest {
		f.dropped.Add(1)
		panic(http.ErrAbortHandler)
	}
	if x < f.dropRequest+f.dropResponse {
		f.next.ServeHTTP(httptest.NewRecorder(), r)
		f.dropped.Add(1)
		panic(http.ErrAbortHandler)
	}
	f.next.ServeHTTP(w, r)
}

func checkValue(t *testing.T, c *client.Client, name, want string) {
	t.Helper()
	if r, err := c.Do(t.Context(), client.Op{Kind: client.KindGet, Name: name}); err != nil || r.Value.String() != want {
		t.Errorf("%s: got %v, %v; want %s", name, r.Value, err, want)
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// outcome returns the outcome that err reports.
func outcome(t *testing.T, err error) quipu.Outcome {
	t.Helper()
	if err == nil {
		return quipu.Applied
	}
	e, ok := errors.AsType[*quipu.Error](err)
	if !ok {
		t.Fatalf("got error %v, want a *quipu.Error", err)
	}
	return e.Outcome()
}

// isUnknownAfter reports whether err is an unknown outcome that has refusal as its cause, but does not match it.
func isUnknownAfter(err, refusal error) bool {
	unknown, ok := errors.AsType[*quipu.UnknownError](err)
	return ok && unknown.ID != "" && errors.Is(unknown.Cause, refusal) && !errors.Is(err, refusal)
}

func isBatchError(err error) bool { return errors.As(err, new(*client.BatchError)) }

func collect[E any](t *testing.T, listing iter.Seq2[E, error]) (entries []E) {
	t.Helper()
	for e, err := range listing {
		must(t, err)
		entries = append(entries, e)
	}
	return entries
}
