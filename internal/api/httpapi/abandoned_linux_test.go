package httpapi

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/testutil/testcert"
)

// pausingListener imitates a paused process: while paused is locked, reads from its connections do not return.
type pausingListener struct {
	net.Listener
	paused sync.RWMutex
}

func (l *pausingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return pausingConn{c.(*net.TCPConn), &l.paused}, nil
}

type pausingConn struct {
	*net.TCPConn
	paused *sync.RWMutex
}

func (c pausingConn) Read(p []byte) (int, error) {
	n, err := c.TCPConn.Read(p)
	c.paused.RLock()
	defer c.paused.RUnlock()
	return n, err
}

// TestAbandonedWrite checks that a server that resumes drops a write whose connection has closed, and still runs
// one whose client is waiting. Both connections have been used before, like those of a load balancer.
func TestAbandonedWrite(t *testing.T) {
	t.Parallel()
	ca := testcert.NewAuthority(t)
	for name, serverTLS := range map[string]*tls.Config{"plain": nil, "TLS": ca.ServerConfig(t)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := &pausingListener{Listener: listen(t)}
			s := startServerOn(t, l, Config{TLS: serverTLS})
			connect := func() (net.Conn, *net.TCPConn) {
				tcp := dial(t, l.Addr().String()).(*net.TCPConn)
				var c net.Conn = tcp
				if serverTLS != nil {
					cfg := ca.ClientConfig()
					cfg.ServerName = "127.0.0.1"
					c = tls.Client(tcp, cfg)
				}
				sendItem(c, "earlier")
				expectResponse(t, c, http.StatusOK, "Success")
				return c, tcp
			}
			patient, _ := connect()
			abandoned, abandonedTCP := connect()

			l.paused.Lock()
			sendItem(patient, "patient")
			sendItem(abandoned, "abandoned")
			time.Sleep(time.Second) // the kernel measures the wait
			abandonedTCP.CloseWrite()
			l.paused.Unlock()

			expectResponse(t, patient, http.StatusOK, "Success")
			expectResponse(t, abandoned, http.StatusRequestTimeout, `"outcome":"not_applied","retryable":true`)
			const want = `"items":["earlier","patient"]`
			if _, got, _ := doRequest(s.Handler(), "GET", "/v1/tenants/t/sets/items/items", ""); !strings.Contains(got, want) {
				t.Errorf("got %s, want %s", got, want)
			}
		})
	}
}

func sendItem(c net.Conn, id string) {
	body := fmt.Sprintf(`[{"id":%q,"tenant":"t"}]`, id)
	fmt.Fprintf(c, "POST /items HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", len(body), body)
}

func expectResponse(t *testing.T, c net.Conn, status int, text string) {
	t.Helper()
	r, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	if body, _ := io.ReadAll(r.Body); r.StatusCode != status || !strings.Contains(string(body), text) {
		t.Errorf("got %d %s, want %d with %s", r.StatusCode, body, status, text)
	}
}
