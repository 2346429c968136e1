package clienttest

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/testutil/testcert"
)

const secret = "quipu_secret"

// serveTLS is like serve with a certificate from ca, but returns host:port.
func serveTLS(t *testing.T, ca *testcert.Authority, h http.Handler) string {
	s := httptest.NewUnstartedServer(h)
	s.TLS, s.Config.ErrorLog = ca.ServerConfig(t), slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)
	s.StartTLS()
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}

// TestTokenAndTLS checks that the token reaches only the server with a trusted certificate.
func TestTokenAndTLS(t *testing.T) {
	ca, api := testcert.NewAuthority(t), newAPIHandler(t)
	impostor := serveTLS(t, testcert.NewAuthority(t), http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		t.Error("an untrusted server received a request")
	}))
	trusted := serveTLS(t, ca, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if got := r.Header.Get("Authorization"); got != "Bearer "+secret {
			t.Errorf("got Authorization %q, want the token", got)
		}
		api.ServeHTTP(w, r)
	}))
	// Without a request ID, the client moves on only if it knows that nothing was sent.
	c := newClient(t, client.Config{
		Servers: []string{impostor, trusted}, Token: secret, TLS: ca.ClientConfig(), NoIDs: true,
	})
	if v, err := c.Add(t.Context(), "hits", 1); v != 1 || err != nil {
		t.Errorf("Add: got %d, %v; want 1", v, err)
	}
	if text := fmt.Sprintf("%v %+v %#v %+v", c, c, c, c.Transport()); strings.Contains(text, secret) {
		t.Errorf("printing the client reveals the token: %s", text)
	}
}

// TestHandshakeFailure checks that a write is not applied if the TLS handshake fails, and that the
// client does not wait for a wrong configuration to fix itself.
func TestHandshakeFailure(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			conn.Close()
		}
	}()
	api := newAPIHandler(t)
	for name, cfg := range map[string]client.Config{
		"unknown CA":        {Servers: []string{serveTLS(t, testcert.NewAuthority(t), api)}},
		"no TLS":            {Servers: []string{strings.TrimPrefix(serve(t, api), "http://")}},
		"connection closed": {Servers: []string{l.Addr().String()}, FailFast: true},
	} {
		cfg.TLS, cfg.Timeout = testcert.NewAuthority(t).ClientConfig(), time.Hour
		_, err := newClient(t, cfg).Add(t.Context(), "hits", 1)
		if outcome(t, err) != quipu.NotApplied || !errors.Is(err, client.ErrNoServer) {
			t.Errorf("%s: got %v, want ErrNoServer and not applied", name, err)
		}
	}
}
