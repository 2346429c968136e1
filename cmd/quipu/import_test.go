package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// TestFollowUnreadyServer: a log that comes and is rotated away while the server answers that it is not
// ready is counted all the same.
func TestFollowUnreadyServer(t *testing.T) {
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{})})
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	api, err := httpapi.New(httpapi.Config{Backend: p})
	if err != nil {
		t.Fatal(err)
	}
	var ready atomic.Bool
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if ready.Load() || r.URL.Path == "/readyz" {
			api.Handler().ServeHTTP(w, r)
			return
		}
		w.WriteHeader(http.StatusServiceUnavailable)
		io.WriteString(w, `{"type":"urn:quipu:problem:not-ready"}`)
	}))
	defer server.Close()

	path := filepath.Join(t.TempDir(), "log")
	said, err := os.Create(path + ".said")
	if err != nil {
		t.Fatal(err)
	}
	defer said.Close()
	stderr := os.Stderr
	os.Stderr = said
	defer func() { os.Stderr = stderr }()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	for i := range 3 {
		if i > 0 {
			if err := os.Rename(path, fmt.Sprint(path, ".", i)); err != nil {
				t.Fatal(err)
			}
		}
		if err := os.WriteFile(path, fmt.Appendf(nil, "h - - [%d] \"GET / HTTP/1.1\" 200 1\n", i), 0o644); err != nil {
			t.Fatal(err)
		}
		if i == 0 {
			c := importCmd{File: path, Format: "auto", MaxPaths: 1, Follow: true}
			c.Server, c.Tenant, c.Within = []string{server.URL}, "default", 100*time.Millisecond
			go func() { ended <- c.Run(ctx) }()
		}
		wait(t, func() bool {
			text, _ := os.ReadFile(said.Name())
			return bytes.Contains(text, []byte("waiting for the server")) && bytes.Count(text, []byte("the log was rotated")) == i
		})
	}
	ready.Store(true)
	wait(t, func() bool {
		answer := httptest.NewRecorder()
		api.Handler().ServeHTTP(answer, httptest.NewRequest("GET", "/v1/tenants/default/counters/requests", nil))
		return strings.Contains(answer.Body.String(), `"value":3`)
	})
	stop()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

// wait returns when something holds.
func wait(t *testing.T, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(10 * time.Second); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("it does not come to that in 10 s")
		}
	}
}
