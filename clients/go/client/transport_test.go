package client_test

import (
	"crypto/tls"
	"errors"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
)

const secret = "quipu_secret"

// TestAccessDenied checks that 401 and 403 are never retried, and mean "not applied" only if no earlier
// attempt may have been applied.
func TestAccessDenied(t *testing.T) {
	writes := map[string]func(*client.Client) error{
		"Add":          func(c *client.Client) error { _, err := c.Add(t.Context(), "hits", 1); return err },
		"DeleteTenant": func(c *client.Client) error { return c.DeleteTenant(t.Context()) }, // has no body
	}
	for status, denial := range map[int]*quipu.Error{401: quipu.ErrUnauthenticated, 403: quipu.ErrForbidden} {
		for history, want := range map[string]struct {
			requests int64
			outcome  quipu.Outcome
		}{
			"first attempt": {1, quipu.NotApplied}, "from a proxy": {1, quipu.Unknown},
			"after 429":             {2, quipu.NotApplied},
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
					http.Error(w, problem(429, "busy"), http.StatusTooManyRequests)
				case history == "after a lost response" && first:
					panic(http.ErrAbortHandler)
				case history == "after a load balancer's retry":
					w.Header().Set("Quipu-Retried", "true")
					fallthrough
				default:
					http.Error(w, problem(status, denial.Code.String()), status)
				}
			}))
			for name, write := range writes {
				requests.Store(0)
				c := newClient(t, client.Config{Servers: []string{url}, Token: secret})
				c.Ready(t.Context()) // net/http retries by itself only on a reused connection
				err := write(c)
				if errors.Is(err, denial) != (want.outcome == quipu.NotApplied) || !errors.Is(lastFailure(err), denial) ||
					codeOf(err).Outcome() != want.outcome || requests.Load() != want.requests {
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

// TestOpenIsNotRepeated checks that Open moves a read, but not a write, to the next server after a lost response.
func TestOpenIsNotRepeated(t *testing.T) {
	broken := serve(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	c := newClient(t, client.Config{Servers: []string{broken, serveScript(t, "200")}})
	if _, err := c.Transport().Open(t.Context(), http.MethodDelete, "/v1/nodes/n1"); !errors.Is(err, quipu.ErrUnknown) {
		t.Errorf("DELETE: got %v, want ErrUnknown", err)
	}
	resp, err := c.Transport().Open(t.Context(), http.MethodGet, "/livez")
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
