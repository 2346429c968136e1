package httpapi

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// stalledStore has room for one batch, which never completes.
type stalledStore struct{ store.Store }

func (stalledStore) MaxInFlight() int                        { return 1 }
func (stalledStore) Submit(*store.Batch, func(*store.Batch)) {}

// stalledReads is a store whose reads never complete.
type stalledReads struct{ store.Store }

func (stalledReads) Read(ctx context.Context, _ []store.Op, _ []store.Result) error {
	<-ctx.Done()
	return ctx.Err()
}

// slowCommits is a backend that returns the results of a commit after writeDeadline.
type slowCommits struct{ Backend }

func (b slowCommits) Do(ctx context.Context, ops []store.Op, groups []store.Group, results []store.Result) {
	b.Backend.Do(ctx, ops, groups, results)
	time.Sleep(writeDeadline)
}

const (
	writeDeadline = time.Second
	oneConsume    = `{"quotas":[{"name":"q","step":"day","limit":9}]}`
)

func newPatientPool(t *testing.T, s store.Store) *pool.Pool {
	p, err := pool.New(pool.Config{Store: s, Deadline: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	return p
}

// postToNewServer returns the body of the response.
func postToNewServer(t *testing.T, cfg Config, path, body string) string {
	s, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	w := httptest.NewRecorder()
	s.Handler().ServeHTTP(w, httptest.NewRequest("POST", "/v1/tenants/t"+path, strings.NewReader(body)))
	return w.Body.String()
}

// expectAtDeadline must run in a synctest bubble.
func expectAtDeadline(t *testing.T, b Backend, path, body string, want quipu.Code) {
	t.Helper()
	start := time.Now()
	got := postToNewServer(t, Config{Backend: b, Deadline: writeDeadline}, path, body)
	elapsed := time.Since(start)
	if !strings.Contains(got, quipu.ProblemPrefix+want.String()) || elapsed != writeDeadline {
		t.Errorf("%s: got %s after %v, want %v after %v", path, got, elapsed, want, writeDeadline)
	}
}

func TestCommitDeadline(t *testing.T) {
	for path, body := range map[string]string{"/counters/c/add": "{}", "/consume": oneConsume} {
		synctest.Test(t, func(t *testing.T) {
			p := newPatientPool(t, stalledStore{memstore.New(memstore.Config{})})
			expectAtDeadline(t, p, path, body, quipu.CodeUnknown)  // in flight
			expectAtDeadline(t, p, path, body, quipu.CodeDeadline) // queued
		})
	}
}

// TestDeadlineAfterDeferral uses a tenant whose time zone is not the default of the later servers.
func TestDeadlineAfterDeferral(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := memstore.New(memstore.Config{})
		p := newPatientPool(t, s)
		tokyo := Config{Backend: p, Metering: metering.Config{TimeZone: "Asia/Tokyo"}}
		postToNewServer(t, tokyo, "/consume", oneConsume)
		for _, b := range []Backend{newPatientPool(t, stalledReads{s}), slowCommits{p}} {
			expectAtDeadline(t, b, "/consume", oneConsume, quipu.CodeDeadline)
		}
		if got := postToNewServer(t, tokyo, "/consume", oneConsume); !strings.Contains(got, `"used":2,`) {
			t.Errorf("got %s, want a usage of 2", got)
		}
	})
}
