package client_test

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpapi"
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

// outcome returns the outcome that err reports.
func outcome(t *testing.T, err error) quipu.Outcome {
	t.Helper()
	e, ok := errors.AsType[*quipu.Error](err)
	if !ok {
		t.Fatalf("got error %v, want a *quipu.Error", err)
	}
	return e.Outcome()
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
	c := newClient(t, client.Config{Servers: []string{impostor, trusted}, Token: secret, TLS: ca.ClientConfig(), NoIDs: true})
	if v, err := c.Add(t.Context(), "hits", 1); v != 1 || err != nil {
		t.Errorf("Add: got %d, %v; want 1", v, err)
	}
	if text := fmt.Sprintf("%v %+v %#v", c, c, c); strings.Contains(text, secret) {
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

// TestAccessDenied checks that 401 and 403 are never retried, and mean "not applied" only if no earlier
// attempt may have been applied.
func TestAccessDenied(t *testing.T) {
	writes := map[string]func(*client.Client) error{
		"Add":          func(c *client.Client) error { _, err := c.Add(t.Context(), "hits", 1); return err },
		"DeleteTenant": func(c *client.Client) error { return c.DeleteTenant(t.Context(), c.NewID()) }, // has no body
	}
	for status, denial := range map[int]*quipu.Error{401: quipu.ErrUnauthenticated, 403: quipu.ErrForbidden} {
		for history, want := range map[string]struct {
			requests int64
			outcome  quipu.Outcome
		}{
			"first attempt": {1, quipu.NotApplied}, "from a proxy": {1, quipu.NotApplied}, "after 429": {2, quipu.NotApplied},
			"after a lost response": {2, quipu.Unknown}, "after a load balancer's retry": {1, quipu.Unknown},
		} {
			var requests atomic.Int64
			url := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/readyz" {
					return
				}
				switch first := requests.Add(1) == 1; {
				case history == "from a proxy":
					http.Error(w, "denied", status)
				case history == "after 429" && first:
					http.Error(w, "busy", http.StatusTooManyRequests)
				case history == "after a lost response" && first:
					panic(http.ErrAbortHandler)
				case history == "after a load balancer's retry":
					w.Header().Set("Quipu-Retried", "true")
					fallthrough
				default:
					httpapi.WriteError(w, r, denial)
				}
			}))
			for name, write := range writes {
				requests.Store(0)
				c := newClient(t, client.Config{Servers: []string{url}, Token: secret})
				c.Ready(t.Context()) // net/http retries by itself only on a reused connection
				err := write(c)
				if !errors.Is(err, denial) || outcome(t, err) != want.outcome || requests.Load() != want.requests {
					t.Errorf("%s, %d %s: got %v after %d requests, want %+v", name, status, history, err, requests.Load(), want)
				}
			}
		}
	}
}

// TestRedirectIsNotFollowed checks that a server cannot send the token elsewhere. By itself, net/http
// would forward the token to another port of the same host.
func TestRedirectIsNotFollowed(t *testing.T) {
	other := serve(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { t.Error("the redirect was followed") }))
	url := serve(t, http.RedirectHandler(other, http.StatusFound))
	for _, httpClient := range []*http.Client{nil, new(http.Client)} {
		c := newClient(t, client.Config{Servers: []string{url}, Token: secret, HTTPClient: httpClient})
		if _, err := c.Count(t.Context(), "set"); !errors.Is(err, quipu.ErrInvalid) {
			t.Errorf("got %v, want ErrInvalid", err)
		}
	}
}

// TestSendIsNotRepeated checks that Send moves a read, but not a write, to the next server after a lost response.
func TestSendIsNotRepeated(t *testing.T) {
	broken := serve(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	c := newClient(t, client.Config{Servers: []string{broken, serve(t, newAPIHandler(t))}})
	if _, err := c.Send(t.Context(), http.MethodDelete, "/v1/nodes/n1"); !errors.Is(err, quipu.ErrUnknown) {
		t.Errorf("DELETE: got %v, want ErrUnknown", err)
	}
	resp, err := c.Send(t.Context(), http.MethodGet, "/livez")
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
}

func TestInvalidSecurityConfig(t *testing.T) {
	for name, cfg := range map[string]client.Config{
		"line break in token": {Token: secret + "\n"},
		"password in URL":     {Servers: []string{"https://user:" + secret + "@db1"}},
		"http with TLS":       {Servers: []string{"http://db1"}, TLS: new(tls.Config), Token: secret},
		"TLS and HTTPClient":  {TLS: new(tls.Config), HTTPClient: new(http.Client)},
	} {
		if _, err := client.New(cfg); !errors.Is(err, quipu.ErrInvalid) || strings.Contains(err.Error(), secret) {
			t.Errorf("%s: got %v, want ErrInvalid without the token", name, err)
		}
	}
}
