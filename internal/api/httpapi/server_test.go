package httpapi

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// startServer runs a server with an in-memory store on a loopback port until the test ends.
func startServer(t *testing.T, cfg Config) (addr string, s *Server) {
	t.Helper()
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{})})
	if err != nil {
		t.Fatal(err)
	}
	cfg.Backend = p
	if s, err = New(cfg); err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	serveErr := make(chan error, 1)
	go func() { serveErr <- s.Serve(l) }()
	t.Cleanup(func() {
		if err := s.Shutdown(context.Background()); err != nil {
			t.Error(err)
		}
		if err := <-serveErr; err != nil {
			t.Error(err)
		}
		p.Close()
		poll.Until(t, "all memory to be released", func() bool {
			stats := s.cfg.Memory.Stats()
			return stats.Connections.Used == 0 && stats.Large.Used == 0 && stats.Waiting == 0
		})
	})
	return l.Addr().String(), s
}

func dial(t *testing.T, addr string) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(time.Minute))
	return c
}

// TestSlowRequests checks that an unfinished header closes the connection, and that an unfinished body
// gets a retryable 408.
func TestSlowRequests(t *testing.T) {
	addr, _ := startServer(t, Config{ReadTimeout: 300 * time.Millisecond})
	const header = "POST /v1/tenants/default/counters/c/add HTTP/1.1\r\nHost: x\r\n"
	for _, row := range []struct {
		name, send string
		status     int // 0 if the server may close without a response
	}{
		{"header", header, 0},
		{"body", header + "Content-Length: 100\r\n\r\n{", http.StatusRequestTimeout},
	} {
		c := dial(t, addr)
		io.WriteString(c, row.send)
		r, err := http.ReadResponse(bufio.NewReader(c), nil)
		if row.status == 0 {
			if err == nil && r.StatusCode < 400 || isTimeout(err) {
				t.Errorf("%s: got %v, %v; want a closed connection or an error status", row.name, r, err)
			}
			continue
		}
		if err != nil {
			t.Errorf("%s: %v", row.name, err)
			continue
		}
		body, _ := io.ReadAll(r.Body)
		if r.StatusCode != row.status || !strings.Contains(string(body), `"retryable":true`) {
			t.Errorf("%s: got %d %s, want a retryable %d", row.name, r.StatusCode, body, row.status)
		}
	}
}

func isTimeout(err error) bool {
	var netErr net.Error
	return errors.As(err, &netErr) && netErr.Timeout()
}

// peekedBytes is how much of a new connection net/http reads separately, to detect HTTP/2.
const peekedBytes = len("PRI * HTTP/2.0")

// TestHeaderLimit checks that a header at the size limit is accepted and a larger header is rejected.
func TestHeaderLimit(t *testing.T) {
	addr, _ := startServer(t, Config{})
	for size, want := range map[int]int{
		limit.HeaderBytes: 200, limit.HeaderBytes + peekedBytes + 1: http.StatusRequestHeaderFieldsTooLarge,
	} {
		c := dial(t, addr)
		header := "GET /health HTTP/1.1\r\nHost: x\r\nX-Long: "
		io.WriteString(c, header+strings.Repeat("x", size-len(header)-len("\r\n\r\n"))+"\r\n\r\n")
		r, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil || r.StatusCode != want {
			t.Errorf("%d-byte header: got %v, %v; want status %d", size, r, err, want)
		}
	}
}

// TestUnreadResponses checks that the server disconnects a client that never reads its responses.
func TestUnreadResponses(t *testing.T) {
	addr, _ := startServer(t, Config{WriteTimeout: 300 * time.Millisecond})
	c := dial(t, addr)
	request := []byte("GET /openapi.json HTTP/1.1\r\nHost: x\r\n\r\n")
	for {
		if _, err := c.Write(request); isTimeout(err) {
			t.Fatal("write timed out, want the server to close the connection")
		} else if err != nil {
			return // the server closed the connection
		}
	}
}

// panickingBackend panics like a store that has detected a broken invariant.
type panickingBackend struct{ Backend }

const panicMessage = "the ledger is at entry 5, not 6"

func (panickingBackend) AtomicLimits() pool.AtomicLimits { return pool.AtomicLimits{} }

func (panickingBackend) Do(context.Context, []store.Op, []store.Group, []store.Result) {
	panic(panicMessage)
}

func (panickingBackend) Read(context.Context, []store.Op, []store.Result) error { panic(panicMessage) }

func (panickingBackend) List(context.Context, store.ListRequest) (store.ListPage, error) {
	panic(panicMessage)
}

func (panickingBackend) Size(context.Context, string) (int64, error) { panic(panicMessage) }

// TestBackendPanicCrashes checks that a panic in the store terminates the process instead of being
// recovered by net/http. It covers reads too, since any call may commit other callers' batches.
func TestBackendPanicCrashes(t *testing.T) {
	s, err := New(Config{Backend: panickingBackend{}})
	if err != nil {
		t.Fatal(err)
	}
	for _, row := range []struct{ method, path, body string }{
		{"POST", "/v1/tenants/default/counters/c/add", ``},
		{"POST", "/v1/tenants/default/sets/s/items", `{"items":["a"]}`},
		{"POST", "/v1/batch", `[{"op":"add","name":"c"}]`},
		{"POST", "/items", `[{"id":"i","tenant":"t"}]`},
		{"GET", "/v1/tenants/default/counters/c", ``},
		{"GET", "/v1/tenants/default/counters", ``},
		{"POST", "/v1/batch", `[{"op":"get","name":"c"}]`},
		{"GET", "/v1/tenants/default/metrics", ``},
		{"POST", "/v1/tenants/default/reservations/r/settle", `{"amount":0}`},
	} {
		crashed := false
		s.onPanic = func(p any, stack []byte) {
			crashed = strings.Contains(fmt.Sprint(p), "entry 5") && strings.Contains(string(stack), "panickingBackend")
			panic(http.ErrAbortHandler)
		}
		func() {
			defer func() { recover() }()
			doRequest(s.Handler(), row.method, row.path, row.body)
		}()
		if !crashed {
			t.Errorf("%s %s: crash was not called with the panic value and stack", row.method, row.path)
		}
	}
}
