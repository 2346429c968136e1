package httpapi

import (
	"bufio"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// serve serves on a real port.
func serve(t *testing.T, cfg Config) (addr string, s *Server) {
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
	ended := make(chan error, 1)
	go func() { ended <- s.Serve(l) }()
	t.Cleanup(func() {
		if err := s.Shutdown(context.Background()); err != nil {
			t.Error(err)
		}
		if err := <-ended; err != nil {
			t.Error(err)
		}
		p.Close()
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

// TestSlowRequests: a head that does not end closes the connection, a body that
// does not end is answered, and counts nothing.
func TestSlowRequests(t *testing.T) {
	addr, _ := serve(t, Config{ReadTimeout: 300 * time.Millisecond})
	const head = "POST /v1/tenants/default/counters/c/add HTTP/1.1\r\nHost: x\r\n"
	for _, row := range []struct {
		name, send string
		status     int // 0: none
	}{
		{"head", head, 0},
		{"body", head + "Content-Length: 100\r\n\r\n{", http.StatusRequestTimeout},
	} {
		c := dial(t, addr)
		io.WriteString(c, row.send)
		r, err := http.ReadResponse(bufio.NewReader(c), nil)
		if row.status == 0 {
			if err == nil && r.StatusCode < 400 || isTimeout(err) {
				t.Errorf("%s: got %v, %v", row.name, r, err)
			}
			continue
		}
		if err != nil {
			t.Errorf("%s: %v", row.name, err)
			continue
		}
		body, _ := io.ReadAll(r.Body)
		if r.StatusCode != row.status || !strings.Contains(string(body), `"retryable":true`) {
			t.Errorf("%s: got %d %s", row.name, r.StatusCode, body)
		}
	}
}

func isTimeout(err error) bool {
	ne, ok := err.(net.Error)
	return ok && ne.Timeout()
}

// TestHead: a head at the limit is served, one above it is refused.
func TestHead(t *testing.T) {
	addr, _ := serve(t, Config{})
	for size, want := range map[int]int{limit.HeaderBytes: 200, limit.HeaderBytes + 1: http.StatusRequestHeaderFieldsTooLarge} {
		c := dial(t, addr)
		head := "GET /health HTTP/1.1\r\nHost: x\r\nX-Long: "
		io.WriteString(c, head+strings.Repeat("x", size-len(head)-len("\r\n\r\n"))+"\r\n\r\n")
		r, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil || r.StatusCode != want {
			t.Errorf("a head of %d bytes: %v, %v; want %d", size, r, err, want)
		}
	}
}

// TestUnreadAnswers: a client that sends and does not read is let go.
func TestUnreadAnswers(t *testing.T) {
	addr, _ := serve(t, Config{WriteTimeout: 300 * time.Millisecond})
	c := dial(t, addr)
	request := []byte("GET /openapi.json HTTP/1.1\r\nHost: x\r\n\r\n")
	for {
		if _, err := c.Write(request); isTimeout(err) {
			t.Fatal("the server waits for a client that does not read")
		} else if err != nil {
			return // it has closed the connection
		}
	}
}

// TestBodiesTogether: large bodies under way share their memory; a small one is
// always served, and so is a large one when there is room again.
func TestBodiesTogether(t *testing.T) {
	addr, s := serve(t, Config{BodiesBytes: 1 << 20})
	add := func(size int) int {
		body := `{"delta":1` + strings.Repeat(" ", size-11) + "}"
		r, err := http.Post("http://"+addr+"/v1/tenants/default/counters/c/add", "application/json", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		r.Body.Close()
		return r.StatusCode
	}
	if status := add(400 << 10); status != 200 {
		t.Fatalf("alone: %d", status)
	}
	c := dial(t, addr)
	fmt.Fprintf(c, "POST /items HTTP/1.1\r\nHost: x\r\nContent-Length: %d\r\n\r\n%s", limit.BodyBytes, strings.Repeat(" ", 600<<10))
	for s.bodies.Load() < 1<<20 {
		time.Sleep(time.Millisecond) // until the server has read it
	}
	if status := add(400 << 10); status != http.StatusTooManyRequests {
		t.Errorf("beside another: %d", status)
	}
	if status := add(1 << 10); status != 200 {
		t.Errorf("a small one: %d", status)
	}
	c.Close()
	for s.bodies.Load() != 0 {
		time.Sleep(time.Millisecond) // until the server has noticed
	}
	if status := add(400 << 10); status != 200 {
		t.Errorf("alone again: %d", status)
	}
}

// brokenBackend finds an invariant broken while it commits.
type brokenBackend struct{ Backend }

const broken = "the ledger is at entry 5, not 6"

func (brokenBackend) Do(context.Context, []quipu.Op, []store.Group, []quipu.Result) { panic(broken) }

func (brokenBackend) Read(context.Context, []quipu.Op, []quipu.Result) error { panic(broken) }

func (brokenBackend) List(context.Context, store.ListRequest) (store.ListPage, error) { panic(broken) }

func (brokenBackend) UsedIDs(context.Context, string, int) (store.UsedPage, error) { panic(broken) }

func (brokenBackend) Remember(context.Context, []store.UsedID) (int, error) { panic(broken) }

// TestBrokenInvariant: a panic of what commits ends the process, though net/http
// catches those of handlers. Whoever asks the store may commit for others.
func TestBrokenInvariant(t *testing.T) {
	s, err := New(Config{Backend: brokenBackend{}, RequestIDs: brokenBackend{}})
	if err != nil {
		t.Fatal(err)
	}
	kept := base64.RawURLEncoding.EncodeToString((&store.Use{}).Append(nil))
	for _, row := range []struct{ method, path, body string }{
		{"POST", "/v1/tenants/default/counters/c/add", ``},
		{"POST", "/v1/tenants/default/sets/s/items", `{"items":["a"]}`},
		{"POST", "/v1/batch", `[{"op":"add","name":"c"}]`},
		{"POST", "/items", `[{"id":"i","tenant":"t"}]`},
		{"GET", "/v1/tenants/default/counters/c", ``},
		{"GET", "/v1/tenants/default/counters", ``},
		{"POST", "/v1/batch", `[{"op":"get","name":"c"}]`},
		{"GET", "/v1/request-ids", ``},
		{"POST", "/v1/request-ids", `{"ids":[{"tenant":"t","name":"n","key":"k","ordinal":0,"kept":"` + kept + `"}]}`},
	} {
		crashed := false
		s.crash = func(p any, stack []byte) {
			crashed = strings.Contains(fmt.Sprint(p), "entry 5") && strings.Contains(string(stack), "brokenBackend")
			panic(http.ErrAbortHandler)
		}
		func() {
			defer func() { recover() }()
			call(s.Handler(), row.method, row.path, row.body)
		}()
		if !crashed {
			t.Errorf("%s %s: the process goes on", row.method, row.path)
		}
	}
}
