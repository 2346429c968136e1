package httpapi

import (
	"bufio"
	"context"
	"crypto/tls"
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
	"github.com/quipudb/quipu/internal/testutil/testcert"
)

// startServer runs a server with an in-memory store on a loopback port until the test ends.
func startServer(t *testing.T, cfg Config) (addr string, s *Server) {
	t.Helper()
	l := listen(t)
	return l.Addr().String(), startServerOn(t, l, cfg)
}

func listen(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// startServerOn is like startServer, for the given listener.
func startServerOn(t *testing.T, l net.Listener, cfg Config) *Server {
	t.Helper()
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{})})
	if err != nil {
		t.Fatal(err)
	}
	cfg.Backend = p
	s, err := New(cfg)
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
	return s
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

// shortReadTimeout is a Config.ReadTimeout for which a test can wait, but which a busy machine does not exceed.
const shortReadTimeout = 2 * time.Second

// TestSlowHeader checks that a header that times out gets no response, wherever it stops. After a 400, a client would
// not retry its valid request.
func TestSlowHeader(t *testing.T) {
	t.Parallel()
	const previous = "GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n"
	const header = "POST /v1/tenants/default/counters/c/add HTTP/1.1\r\nHost: localhost\r\n\r\n"
	// An idle connection has a longer timeout, until net/http has seen this many bytes.
	const minBytes = len("POST")
	ca := testcert.NewAuthority(t)
	for name, serverTLS := range map[string]*tls.Config{"plain": nil, "TLS": ca.ServerConfig(t)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			addr, _ := startServer(t, Config{ReadTimeout: shortReadTimeout, TLS: serverTLS})
			conns := make(map[string]net.Conn)
			for n := minBytes; n < len(header); n++ {
				for _, sent := range []string{header[:n], previous + header[:n]} {
					c := dial(t, addr)
					if serverTLS != nil {
						cfg := ca.ClientConfig()
						cfg.ServerName = "127.0.0.1"
						c = tls.Client(c, cfg)
					}
					io.WriteString(c, sent)
					conns[sent] = c
				}
			}
			for sent, c := range conns {
				got, err := io.ReadAll(c)
				if responses := strings.Count(string(got), "HTTP/1.1 "); responses > strings.Count(sent, previous) {
					t.Errorf("%q: got %q, want no response to the unfinished header", sent, got)
				}
				if isTimeout(err) {
					t.Errorf("%q: the server did not close the connection", sent)
				}
			}
		})
	}
}

// TestIncompleteBody checks that a body that times out or is cut off gets a retryable 408, wherever it stops.
func TestIncompleteBody(t *testing.T) {
	t.Parallel()
	const header = "POST /v1/tenants/default/counters/c/add HTTP/1.1\r\nHost: localhost\r\n"
	for name, stop := range map[string]func(net.Conn){
		"timeout": func(net.Conn) {},
		"cut off": func(c net.Conn) { c.(*net.TCPConn).CloseWrite() },
	} {
		t.Run(name, func(t *testing.T) {
			addr, _ := startServer(t, Config{ReadTimeout: shortReadTimeout})
			conns := make(map[string]net.Conn)
			for framing, body := range map[string]string{
				"Content-Length: 11":         `{"delta":1}`,
				"Transfer-Encoding: chunked": "b\r\n" + `{"delta":1}` + "\r\n0\r\n\r\n",
			} {
				for n := range len(body) {
					sent, c := header+framing+"\r\n\r\n"+body[:n], dial(t, addr)
					io.WriteString(c, sent)
					stop(c)
					conns[sent] = c
				}
			}
			for sent, c := range conns {
				r, err := http.ReadResponse(bufio.NewReader(c), nil)
				if err != nil {
					t.Errorf("%q: %v", sent, err)
					continue
				}
				body, _ := io.ReadAll(r.Body)
				if r.StatusCode != http.StatusRequestTimeout || !strings.Contains(string(body), `"retryable":true`) {
					t.Errorf("%q: got %d %s, want a retryable 408", sent, r.StatusCode, body)
				}
			}
		})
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
