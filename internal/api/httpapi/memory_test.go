package httpapi

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/auth/authtest"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/limit/budget"
	"github.com/quipudb/quipu/internal/testutil/costly"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

const testLargeBytes = 4 << 20

// The charges and limits that the tests expect of package httpconn.
const (
	connBytes          = 24 << 10
	keptBytes          = 8 << 10
	headerFactor       = 16
	http2Bytes         = 96 << 10
	windowBytes        = 64 << 10
	pendingStreamBytes = connBytes + windowBytes + limit.HeaderBytes*headerFactor
	maxStreams         = 8
)

// paddedAdd returns a request that adds 1 to a counter, with a body of the given size.
func paddedAdd(size int) string {
	const format = "POST /v1/tenants/default/counters/c/add HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n{%s}"
	return fmt.Sprintf(format, size, strings.Repeat(" ", size-len("{}")))
}

// checkExchange sends a request on c, and checks the status and a part of the body of the response.
func checkExchange(t *testing.T, c net.Conn, request string, wantStatus int, want string) {
	t.Helper()
	go io.WriteString(c, request) // the server may respond without reading all of it
	r, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatalf("%.50q: %v", request, err)
	}
	if body, _ := io.ReadAll(r.Body); r.StatusCode != wantStatus || !strings.Contains(string(body), want) {
		t.Errorf("%.50q: got %d %.300s, want %d and %s", request, r.StatusCode, body, wantStatus, want)
	}
}

func checkClosed(t *testing.T, c net.Conn) {
	t.Helper()
	if _, err := io.Copy(io.Discard, c); isTimeout(err) {
		t.Errorf("got %v, want the server to close the connection", err)
	}
}

// TestMemoryRejection checks that large requests are not applied while their part of the budget is in use,
// and that small requests are.
func TestMemoryRejection(t *testing.T) {
	b, holder := occupiedBudget(t, time.Millisecond)
	defer holder.Close()
	addr, _ := startServer(t, Config{Memory: b, Metrics: http.NotFoundHandler()})

	const notApplied = `"outcome":"not_applied"`
	const list = "GET /v1/tenants/default/counters?limit=1000 HTTP/1.1\r\nHost: localhost\r\n\r\n"
	const setZone = "PUT /v1/tenants/t/time-zone HTTP/1.1\r\nHost: localhost\r\nContent-Length: 18\r\n\r\n" +
		`{"timeZone":"UTC"}`
	const report = "GET /v1/tenants/t/usage?name=c HTTP/1.1\r\nHost: localhost\r\n\r\n"
	checkExchange(t, dial(t, addr), paddedAdd(100<<10), http.StatusTooManyRequests, notApplied)
	checkExchange(t, dial(t, addr), list, http.StatusTooManyRequests, notApplied)
	checkExchange(t, dial(t, addr), setZone, http.StatusOK, `"fixed":true`)
	checkExchange(t, dial(t, addr), report, http.StatusTooManyRequests, notApplied)
	checkExchange(t, dial(t, addr), paddedAdd(testLargeBytes), http.StatusRequestEntityTooLarge, "--memory-limit")
	checkExchange(t, dial(t, addr), paddedAdd(10<<10), http.StatusOK, `"value":1,`)
	checkExchange(t, dial(t, addr), "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n", http.StatusNotFound,
		"404 page not found")
	holder.Close()
	checkExchange(t, dial(t, addr), paddedAdd(100<<10), http.StatusOK, `"value":2,`)
	poll.Until(t, "idle connections to release their memory", func() bool { return b.Stats().Large.Used == 0 })
}

// TestStalledUploadIsEvicted checks that an unfinished body loses its memory to another request.
func TestStalledUploadIsEvicted(t *testing.T) {
	b := budget.New(budget.Config{LargeBytes: testLargeBytes, Wait: time.Hour, Stall: time.Millisecond})
	addr, _ := startServer(t, Config{Memory: b, ReadTimeout: time.Hour})
	request := paddedAdd(testLargeBytes / bodyFactor)
	stalled := dial(t, addr)
	io.WriteString(stalled, request[:100<<10])
	poll.Until(t, "the body to be charged", func() bool { return b.Stats().Large.Used == testLargeBytes })
	checkExchange(t, dial(t, addr), request, http.StatusOK, `"value":1,`)
	checkClosed(t, stalled)
}

// TestConnectionLimit checks that a new connection takes the slot of a connection that is stalled in any
// phase of a request.
func TestConnectionLimit(t *testing.T) {
	const get = "GET /openapi.json HTTP/1.1\r\nHost: localhost\r\n"
	for name, send := range map[string]string{
		"silent":          "",
		"header":          get,
		"body":            strings.TrimSuffix(paddedAdd(100), "}"),
		"ignored body":    get + "Content-Length: 100\r\n\r\n",
		"unread response": strings.Repeat(get+"\r\n", 500),
	} {
		t.Run(name, func(t *testing.T) {
			b := budget.New(budget.Config{Wait: time.Hour})
			addr, s := startServer(t, Config{Memory: b, MaxConnections: 1, ReadTimeout: time.Hour})
			stalled := dial(t, addr)
			io.WriteString(stalled, send)
			poll.Until(t, "the server to read", func() bool { return send == "" || b.Stats().Connections.Used > connBytes })
			checkExchange(t, dial(t, addr), paddedAdd(2), http.StatusOK, `"value":1,`)
			checkClosed(t, stalled)
			if n := s.cfg.Memory.Stats().Evictions; n != 1 {
				t.Errorf("got %d evictions, want 1", n)
			}
		})
	}
}

// TestPipelinedHeaderIsCharged checks that an unfinished header stays charged if it arrived together with
// the previous request.
func TestPipelinedHeaderIsCharged(t *testing.T) {
	addr, s := startServer(t, Config{})
	header := "GET / HTTP/1.1\r\n" + strings.Repeat("a:\n", 1000)
	c := dial(t, addr)
	checkExchange(t, c, paddedAdd(2)+header, http.StatusOK, "")
	headerBytes := len(paddedAdd(2)+header) - peekedBytes - len("{}")
	poll.Until(t, "only the header to be charged", func() bool {
		return s.cfg.Memory.Stats().Connections.Used == int64(connBytes+headerBytes*headerFactor)
	})
}

// TestErrorsDoNotEchoLargeValues checks that a response stays small however long the invalid value is.
func TestErrorsDoNotEchoLargeValues(t *testing.T) {
	_, s := startServer(t, Config{})
	for _, row := range []struct{ path, body string }{
		{"/v1/batch", `[{"op":"LONG"}]`},
		{"/v1/batch", `[{"LONG":1}]`},
		{"/v1/batch", `[{"op":"add","name":"LONG"}]`},
		{"/v1/batch", `[{"op":"add","name":"c","id":"LONG"}]`},
		{"/v1/batch", `[{"op":"add","name":"c","delta":LONG}]`},
		{"/v1/batch", `[{"op":"add","name":"c","expiry":"LONG"}]`},
		{"/v1/batch", `[{"op":"add","name":"c","overflow":"LONG"}]`},
		{"/items", `[{"LONG":1,"LONG":1}]`},
	} {
		status, body, _ := doRequest(s.Handler(), "POST", row.path,
			strings.ReplaceAll(row.body, "LONG", strings.Repeat("1", limit.HeaderBytes)))
		if status != http.StatusBadRequest || len(body) > 2<<10 {
			t.Errorf("%s: got status %d and %d bytes, want 400 and at most 2 KiB", row.body, status, len(body))
		}
	}
}

// TestBodyIsNotChargedAsHeader checks that a connection keeps little memory after a request with a body.
func TestBodyIsNotChargedAsHeader(t *testing.T) {
	addr, s := startServer(t, Config{})
	checkExchange(t, dial(t, addr), paddedAdd(3<<10), http.StatusOK, "")
	poll.Until(t, "the memory to be released", func() bool {
		return s.cfg.Memory.Stats().Connections.Used <= connBytes+keptBytes
	})
}

// TestAnonymousClientsDoNotEvict checks that clients without a token take each other's slots.
func TestAnonymousClientsDoNotEvict(t *testing.T) {
	f := authtest.New(t)
	addr, _ := startServer(t, Config{Auth: f.Guard, MaxConnections: 8})
	const get = "GET /v1/tenants HTTP/1.1\r\nHost: localhost\r\n"
	c, withToken := dial(t, addr), get+"Authorization: Bearer "+f.Secret("read-t")+"\r\n\r\n"
	checkExchange(t, c, withToken, http.StatusOK, "")
	for range 10 {
		checkExchange(t, dial(t, addr), get+"\r\n", http.StatusUnauthorized, "")
		checkExchange(t, dial(t, addr), "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n", http.StatusOK, "")
	}
	checkExchange(t, c, withToken, http.StatusOK, "")
}

// TestQueuedScrapeIsEvicted checks that requests that wait for the metrics handler cannot block new connections.
func TestQueuedScrapeIsEvicted(t *testing.T) {
	started, release := make(chan struct{}, 2), make(chan struct{})
	defer close(release)
	b := budget.New(budget.Config{Wait: time.Hour})
	addr, _ := startServer(t, Config{
		Memory: b, MaxConnections: 2, Metrics: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
			started <- struct{}{}
			<-release
		}),
	})
	const get = "GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n"
	io.WriteString(dial(t, addr), get)
	<-started
	io.WriteString(dial(t, addr), get)
	poll.Until(t, "the server to read", func() bool {
		return b.Stats().Connections.Used == int64(2*(connBytes+len(get)*headerFactor))
	})
	checkExchange(t, dial(t, addr), paddedAdd(2), http.StatusOK, `"value":1,`)
}

func TestEveryRouteHasCostlyCase(t *testing.T) {
	for _, route := range newUntouchableServer(t, authtest.New(t)).routeTable() {
		if !costly.Covers(route.id) {
			t.Errorf("%s has no case; add its most expensive form to package costly", route.id)
		}
	}
}
