package cli

import (
	"context"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/testutil/testcert"
)

// secureFiles are the files of a node with tokens and TLS.
type secureFiles struct {
	testcert.Files
	authFile string
	// admin and reader are the paths of files that hold a token. The reader has only the default tenant.
	admin, reader string
}

func newSecureFiles(t *testing.T) secureFiles {
	dir := t.TempDir()
	f := secureFiles{
		Files: testcert.NewAuthority(t).WriteFiles(t, dir, func(c *x509.Certificate) {
			c.DNSNames = []string{"quipu.test"}
		}),
		authFile: filepath.Join(dir, "tokens.json"), admin: filepath.Join(dir, "admin"), reader: filepath.Join(dir, "reader"),
	}
	for path, token := range map[string]auth.Token{
		f.admin:  {Name: "admin", Permission: auth.Admin, AllTenants: true},
		f.reader: {Name: "reader", Permission: auth.Read, Tenants: []string{"default"}},
	} {
		secret, err := auth.Create(f.authFile, token)
		if err == nil {
			err = os.WriteFile(path, []byte(secret+"\n"), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return f
}

func (f secureFiles) serveFlags() string {
	return " --auth-file " + f.authFile + " --tls-cert " + f.Cert + " --tls-key " + f.Key
}

func readToken(t *testing.T, path string) string {
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return strings.TrimSpace(string(data))
}

// TestCredentials checks every way of contacting a server with valid, missing and wrong credentials.
func TestCredentials(t *testing.T) {
	f, other := newSecureFiles(t), newSecureFiles(t)
	addr := startNodeWithFlags(t, f.serveFlags())
	log := filepath.Join(t.TempDir(), "access.log")
	if err := os.WriteFile(log, []byte(`h - - [1] "GET / HTTP/1.1" 200 1`+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	const bench = "bench --duration 50ms --connections 2"
	ca, admin := " --tls-ca "+f.CA, " --token-file "+f.admin
	for _, args := range []string{
		"add hits", "clock status", "node list", "backup file", "import " + log, bench, bench + " --api resp",
	} {
		run(t, args+ca+admin, 0)
		expectExit(t, args+ca, exitFailure, "pass a token in QUIPU_TOKEN")
		expectExit(t, args+admin+" --tls-ca "+other.CA, exitNoServer, "pass the CA")
		expectExit(t, args+admin, exitFailure, "use --server https://"+addr)
	}
	for _, method := range []string{http.MethodGet, http.MethodDelete} {
		request, _ := http.NewRequestWithContext(t.Context(), method, "http://"+addr+"/v1/tenants/t", nil)
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Fatalf("plain %s: %v", method, err)
		}
		body, _ := io.ReadAll(response.Body)
		response.Body.Close()
		if response.StatusCode != http.StatusBadRequest || !strings.Contains(string(body), "requires TLS") {
			t.Errorf("plain %s: got %s %q, want status 400 and a hint about TLS", method, response.Status, body)
		}
	}
	run(t, "health"+ca, 0)
	expectExit(t, "get hits --tls-server-name other.test"+ca+admin, exitNoServer, "--tls-server-name")
	expectOutput(t, "get hits --tls-server-name quipu.test"+ca+admin, "1")

	t.Setenv("QUIPU_TLS_CA", f.CA)
	wrong := readToken(t, other.admin)
	t.Setenv("QUIPU_TOKEN", wrong)
	expectOutput(t, "get hits"+admin, "1") // the flag overrides the variable
	expectExit(t, "add hits --token-file "+f.reader, exitFailure, "check the token's permissions")
	// The log has no new lines, so only the initial check can reject the token.
	expectExit(t, "import "+log+" --token-file "+f.reader, exitFailure, "admin permission for the tenant")
	for args, code := range map[string]int{
		"get hits": exitFailure, "get hits --token-file " + wrong: exitUsage,
		"get hits --server https://:" + wrong + "@" + addr: exitUsage,
		"get hits --token x" + admin:                       exitUsage, "get --help": 0,
	} {
		if out := run(t, args, code); strings.Contains(out, wrong) {
			t.Errorf("quipu %s: the output contains the token: %s", args, out)
		}
	}
}

func TestServerWithoutTLS(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	expectExit(t, "get hits --server https://"+server.Listener.Addr().String(), exitNoServer, "does not use TLS")
}

// TestWatchdogWithTLS checks that the systemd watchdog accepts a node whose certificate it cannot verify.
func TestWatchdogWithTLS(t *testing.T) {
	node := httptest.NewTLSServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	t.Cleanup(node.Close)
	path := filepath.Join(t.TempDir(), "notify")
	systemd, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path})
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	t.Setenv("NOTIFY_SOCKET", path)
	t.Setenv("WATCHDOG_USEC", fmt.Sprint(poll.Timeout.Microseconds()))
	t.Setenv("WATCHDOG_PID", "")
	go runWatchdog(t.Context(), node.URL)
	systemd.SetDeadline(time.Now().Add(poll.Timeout))
	message := make([]byte, 100)
	if n, err := systemd.Read(message); string(message[:n]) != "WATCHDOG=1" {
		t.Errorf("got %q, %v; want a keep-alive", message[:n], err)
	}
}

// TestBalancerRequiresTokens checks that quipu balancer exposes no node without tokens or TLS by accident.
func TestBalancerRequiresTokens(t *testing.T) {
	f := newSecureFiles(t)
	open, secure := startNode(t), startNodeWithFlags(t, f.serveFlags())
	tokensOnly := startNodeWithFlags(t, "--auth-file "+f.authFile)
	withTLS := " --tls-cert " + f.Cert + " --tls-key " + f.Key + " --tls-ca " + f.CA
	const loopback = " --http 127.0.0.1:80 --resp [::1]:81"
	for _, tc := range []struct {
		args string
		code int
		want string
	}{
		{"haproxy --nodes " + open, exitUsage, "does not require tokens"},
		{"nginx --watch file --nodes " + open, exitUsage, "does not require tokens"},
		{"haproxy --http 127.0.0.1:80 --nodes " + open, exitUsage, "does not require tokens"},
		{"haproxy --nodes " + open + loopback, 0, "bind 127.0.0.1:80"},
		{"haproxy --insecure --nodes " + open, 0, "bind 0.0.0.0:8080"},
		{"haproxy --nodes " + tokensOnly, exitUsage, "clear text"},
		{"haproxy --assume-tokens --http 127.0.0.1:80 --nodes " + tokensOnly, exitUsage, "clear text"},
		{"nginx --grpc :4317 --nodes " + tokensOnly + loopback, exitUsage, "clear text"},
		{"haproxy --nodes " + tokensOnly + loopback, 0, "bind 127.0.0.1:80"},
		{"haproxy --external-tls --nodes " + tokensOnly, 0, "bind 0.0.0.0:8080"},
		{"haproxy --external-tls --nodes " + open, exitUsage, "does not require tokens"},
		{"haproxy --nodes " + secure, exitUsage, "requires TLS"},
		{"haproxy --nodes " + secure + withTLS, 0, "verifyhost quipu.test"},
		{"nginx --nodes " + secure + ",127.0.0.1:1" + withTLS, exitNoServer, "cannot confirm"},
		{"nginx --nodes " + secure + " --tls-cert " + f.Cert, exitUsage, "set both"},
		{"nginx --nodes " + secure + " --tls-cert " + f.Cert + " --tls-key " + f.Key, exitUsage, "--tls-ca is required"},
		{"nginx --assume-tokens --nodes 127.0.0.1:1" + withTLS, 0, "proxy_ssl_name quipu.test"},
	} {
		expectExit(t, "balancer "+tc.args, tc.code, tc.want)
	}
}

// TestUpRejectsSecurity checks that quipu up fails if the user expects tokens or TLS, or would expose the debugger.
func TestUpRejectsSecurity(t *testing.T) {
	const up = "up --lb none --http-port 0 --resp-port 0 --peer-port 0"
	expectExit(t, up+" --debug :40000", exitUsage, "must be a loopback address")
	for _, name := range []string{"QUIPU_AUTH_FILE", "QUIPU_TLS_CERT", "QUIPU_TLS_KEY"} {
		t.Run(name, func(t *testing.T) {
			t.Setenv(name, "file")
			expectExit(t, up, exitUsage, name+" is set")
		})
	}
}

// TestTLSRemedyAfterRetries covers HAProxy, which closes a plain connection to a TLS port. The
// client then retries until its context ends, but the server has not hung.
func TestTLSRemedyAfterRetries(t *testing.T) {
	closing := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		panic(http.ErrAbortHandler)
	}))
	defer closing.Close()
	secure := httptest.NewTLSServer(nil)
	defer secure.Close()
	e := endpoint{servers: []string{secure.Listener.Addr().String()}}
	for _, kind := range []client.Kind{client.KindGet, client.KindAdd} {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		cl, err := client.New(client.Config{Servers: []string{closing.URL}, OnRetry: func(error) { cancel() }})
		if err != nil {
			t.Fatal(err)
		}
		_, err = cl.Do(ctx, client.Op{Kind: kind, Name: "hits"})
		if got := fmt.Sprint(e.explain(err)); !strings.Contains(got, "requires TLS") {
			t.Errorf("%s: got %q, want a hint about TLS", kind, got)
		}
	}
}

func TestForeignResponse(t *testing.T) {
	other := httptest.NewServer(http.NotFoundHandler())
	defer other.Close()
	secure := httptest.NewTLSServer(nil)
	defer secure.Close()
	for _, command := range []string{"get n", "add n", "items add a b"} {
		for _, want := range []string{"status 404", "not from Quipu: check --server"} {
			expectExit(t, command+" --server "+other.URL, 1, want)
		}
		expectExit(t, command+" --server "+secure.Listener.Addr().String(), 1, "requires TLS")
	}
}

// TestServerTooOld turns a request into one that the node does not know, as if it came from a later release.
func TestServerTooOld(t *testing.T) {
	node := &url.URL{Scheme: "http", Host: startNode(t)}
	const remedy = "the server is too old for this command"
	for name, change := range map[string]func(*http.Request){
		"route":     func(r *http.Request) { r.URL.Path += "-v2/later" },
		"parameter": func(r *http.Request) { r.URL.RawQuery = "later=true" },
		"field": func(r *http.Request) {
			r.Body, r.ContentLength = io.NopCloser(strings.NewReader(`{"later":true}`)), -1
		},
	} {
		t.Run(name, func(t *testing.T) {
			proxy := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
				r.SetURL(node)
				change(r.Out)
			}})
			defer proxy.Close()
			expectExit(t, "usage time-zone UTC --server "+proxy.URL, exitFailure, remedy)
		})
	}
	if out := run(t, "usage time-zone Mars/Olympus", exitFailure); strings.Contains(out, remedy) {
		t.Errorf("got %q for an invalid value, want no claim about the server's release", out)
	}
}
