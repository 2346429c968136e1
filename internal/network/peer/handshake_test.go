package peer

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/testutil/testcert"
)

// TestAuthenticationFailures checks that nodes with mismatched credentials do not connect, and that
// both sides report the failure.
func TestAuthenticationFailures(t *testing.T) {
	ca := testcert.NewAuthority(t)
	good, other := configWithCert(t, ca), configWithCert(t, testcert.NewAuthority(t))
	serverOnly := func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth} }
	wrongAddress := func(c *x509.Certificate) { c.IPAddresses = []net.IP{{127, 0, 0, 2}} }
	notYetValid := func(c *x509.Certificate) {
		c.NotBefore, c.NotAfter = time.Now().Add(24*time.Hour), time.Now().Add(48*time.Hour)
	}
	otherCA := testcert.NewAuthority(t)
	cert, key := otherCA.Issue(t)
	untrusted := configFromFiles(t, writeFiles(t, ca.PEM, cert, key))
	secret, otherSecret := configWithSecret(), Config{Credentials: otherTestSecret()}
	cases := []struct {
		name             string
		dialer, listener Config
		want             string // substring of the dialer's error
		transient        bool   // a retry may succeed, so the error is not ErrMismatch
	}{
		{"wrong secret", otherSecret, secret, "peer secret mismatch", false},
		{
			"dialer has no secret", Config{}, secret,
			"the peer uses a peer secret, but this node uses no peer credentials", false,
		},
		{
			"listener has no secret", secret, Config{},
			"the peer uses no peer credentials, but this node uses a peer secret", false,
		},
		{
			"dialer has the wrong secret and skips verification", skipVerification(otherSecret),
			secret, "peer secret mismatch", false,
		},
		{"dialer has no secret and skips verification", skipVerification(Config{}), secret, "peer secret mismatch", false},
		{"dialer certificate untrusted", untrusted, good, "rejected this node's certificate", false},
		{
			"dialer certificate for servers only", configWithCert(t, ca, serverOnly), good,
			"rejected this node's certificate", false,
		},
		{
			"dialer certificate not yet valid", configWithCert(t, ca, notYetValid), good,
			"this node's certificate is not valid", true,
		},
		{"listener certificate untrusted", good, other, "unknown authority", false},
		{"listener certificate for wrong address", good, configWithCert(t, ca, wrongAddress), "127.0.0.2", false},
		{"listener certificate not yet valid", good, configWithCert(t, ca, notYetValid), "not valid yet", true},
		{
			"only dialer uses certificates", good, secret,
			"the peer uses a peer secret, but this node uses peer certificates", false,
		},
		{
			"only listener uses certificates", secret, good,
			"the peer uses peer certificates, but this node uses a peer secret", false,
		},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			var log syncBuffer
			c.listener.Logger = slog.New(slog.NewTextHandler(&log, nil))
			a, b := listen(t, 1, c.dialer).serve(), listen(t, 2, c.listener).serve()
			a.SetPeers(map[uint64]string{2: b.Addr()})
			poll.Until(t, "a failure", func() bool { return a.Stats()[0].LastError != "" })
			if s := a.Stats()[0]; s.Connected || s.LastRejection != "" || !strings.Contains(s.LastError, c.want) {
				t.Errorf("got %+v, want a connection error with %q", s, c.want)
			}
			poll.Until(t, "a warning", func() bool { return strings.Contains(log.String(), "inbound peer connection failed") })
			_, err := a.Call(context.Background(), b.Addr(), nil)
			if !errors.Is(err, ErrNotSent) || !strings.Contains(err.Error(), c.want) ||
				errors.Is(err, ErrMismatch) == c.transient {
				t.Errorf("Call: got %v, want ErrNotSent with %q (ErrMismatch: %v)", err, c.want, !c.transient)
			}
		})
	}
}

// TestForgedCertificates checks that an attacker without the CA key is rejected as a dialer and as a
// listener, even if it has a node's certificate, or the key of that certificate for signing others.
func TestForgedCertificates(t *testing.T) {
	genuine := testSecret().identity().config.Certificates[0]
	_, key, _ := ed25519.GenerateKey(nil)
	forge := func(issuer x509.Certificate, issuerKey ed25519.PrivateKey) []byte {
		issuer.PublicKey = issuerKey.Public()
		cert, err := createCertificate(genuine.Leaf, key, &issuer, issuerKey)
		if err != nil {
			t.Fatal(err)
		}
		return cert.Raw
	}
	for name, chain := range map[string][][]byte{
		"no certificate":          nil,
		"self-signed":             {forge(*genuine.Leaf, key)},
		"same CA name":            {forge(x509.Certificate{Subject: genuine.Leaf.Issuer}, key)},
		"signed by a node":        {forge(*genuine.Leaf, genuine.PrivateKey.(ed25519.PrivateKey)), genuine.Leaf.Raw},
		"certificate without key": genuine.Certificate,
	} {
		t.Run(name, func(t *testing.T) {
			cfg := skipVerification(configWithSecret())
			config := cfg.Credentials.fixed.config
			config.Certificates, config.ClientAuth = []tls.Certificate{{Certificate: chain, PrivateKey: key}}, tls.NoClientCert
			attacker, victim := listen(t, 1, cfg), listen(t, 2, configWithSecret())
			for _, n := range []*node{attacker, victim} {
				n.onCall = func(context.Context, []byte) ([]byte, error) { return nil, nil }
				n.serve()
			}
			_, inbound := attacker.Call(t.Context(), victim.Addr(), nil)
			_, outbound := victim.Call(t.Context(), attacker.Addr(), nil)
			if !errors.Is(inbound, ErrNotSent) || !errors.Is(outbound, ErrNotSent) {
				t.Errorf("calls to and from the node: got %v and %v, want ErrNotSent", inbound, outbound)
			}
		})
	}
}

// skipVerification returns the Config of an attacker, which accepts any listener and always presents its
// certificate.
func skipVerification(cfg Config) Config {
	id := *cfg.Credentials.identity()
	id.config = id.config.Clone()
	id.config.InsecureSkipVerify = true
	id.config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return &id.config.Certificates[0], nil
	}
	return Config{Credentials: &Credentials{fixed: &id}}
}

// syncBuffer is a bytes.Buffer that is safe for concurrent use.
type syncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.Write(p)
}

func (b *syncBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.String()
}

// withProtocols returns the TLS configuration of a node without credentials, with other ALPN protocols.
func withProtocols(names ...string) *tls.Config {
	config := anonymousIdentity().config.Clone()
	config.NextProtos = names
	return config
}

// TestListenerUsesOtherProtocol checks the dialer's error for each kind of incompatible server.
func TestListenerUsesOtherProtocol(t *testing.T) {
	reply := func(text string) func(net.Conn) { return func(conn net.Conn) { io.WriteString(conn, text) } }
	serveTLS := func(config *tls.Config) func(net.Conn) {
		return func(conn net.Conn) { tls.Server(conn, config).Handshake() }
	}
	webServer := &tls.Config{
		Certificates: configWithCert(t, testcert.NewAuthority(t)).Credentials.identity().config.Certificates,
	}
	tls12 := withProtocols(protocolName)
	tls12.MinVersion, tls12.MaxVersion = tls.VersionTLS12, tls.VersionTLS12
	for _, c := range []struct {
		name  string
		serve func(net.Conn)
		want  error
	}{
		{"HTTP", reply("HTTP/1.1 400 Bad Request\r\n\r\n"), errNotQuipu},
		{"Redis", reply("-ERR unknown command\r\n"), errNotQuipu},
		{"other version", serveTLS(withProtocols("quipu-peer/2")), errOtherProtocol},
		{"trusted, without ALPN", serveTLS(withProtocols()), errOtherProtocol},
		{"HTTPS", serveTLS(webServer), errOtherProtocol},
		{"TLS 1.2", serveTLS(tls12), errOtherProtocol},
	} {
		t.Run(c.name, func(t *testing.T) {
			l, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			var served sync.WaitGroup
			defer served.Wait()
			defer l.Close()
			served.Go(func() {
				if conn, err := l.Accept(); err == nil {
					defer conn.Close()
					c.serve(conn)
					io.Copy(io.Discard, conn)
				}
			})
			_, err = callFrom(context.Background(), Config{}, l.Addr().String(), nil)
			if !errors.Is(err, ErrNotSent) || !errors.Is(err, c.want) {
				t.Errorf("Call: got %v, want ErrNotSent and %q", err, c.want)
			}
		})
	}
}

// TestDialerUsesOtherProtocol checks the listener's warning for each kind of incompatible client.
func TestDialerUsesOtherProtocol(t *testing.T) {
	send := func(text string) func(net.Conn) { return func(conn net.Conn) { io.WriteString(conn, text) } }
	dialTLS := func(config *tls.Config) func(net.Conn) {
		return func(conn net.Conn) { tls.Client(conn, config).Handshake() }
	}
	noCertificate := withProtocols(protocolName)
	noCertificate.Certificates = nil
	// A handshake record with the start of a ClientHello whose declared length is 16 MiB.
	const oversizedHello = "\x16\x03\x01\x00\x04\x01\xff\xff\xff"
	for _, c := range []struct {
		name    string
		connect func(net.Conn)
		want    string
	}{
		{"HTTP", send("GET / HTTP/1.1\r\n\r\n"), errNotQuipu.Error()},
		{"other version", dialTLS(withProtocols("quipu-peer/2")), "quipu-peer/2"},
		{"without ALPN", dialTLS(withProtocols()), errOtherProtocol.Error()},
		{"without a certificate", dialTLS(noCertificate), "provide a certificate"},
		{"oversized handshake", send(oversizedHello), "exceeds maximum"},
	} {
		t.Run(c.name, func(t *testing.T) {
			var log syncBuffer
			conn := dial(t, listen(t, 1, Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}).serve())
			c.connect(conn)
			poll.Until(t, "a warning", func() bool { return log.String() != "" })
			if !strings.Contains(log.String(), c.want) {
				t.Errorf("got %q, want a warning with %q", log.String(), c.want)
			}
		})
	}
}

// FuzzHandshake checks that neither side accepts a peer that does not know the secret.
func FuzzHandshake(f *testing.F) {
	id := testSecret().identity()
	f.Add([]byte("GET / HTTP/1.1\r\n\r\n"))
	f.Add([]byte("\x15\x03\x03\x00\x02\x02\x2a")) // a bad_certificate alert
	f.Fuzz(func(t *testing.T, data []byte) {
		if _, err := id.listenerHandshake(&memoryConn{in: bytes.NewReader(data)}); err == nil {
			t.Fatal("listener accepted a dialer without the secret")
		}
		if _, err := id.dialerHandshake(&memoryConn{in: bytes.NewReader(data)}, "localhost"); err == nil {
			t.Fatal("dialer accepted a listener without the secret")
		}
	})
}

// memoryConn is a net.Conn that reads from in and discards writes.
type memoryConn struct {
	net.Conn
	in io.Reader
}

func (c *memoryConn) Read(p []byte) (int, error)  { return c.in.Read(p) }
func (c *memoryConn) Write(p []byte) (int, error) { return len(p), nil }

func dial(t testing.TB, n *node) net.Conn {
	t.Helper()
	conn, err := net.Dial("tcp", n.Addr())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(poll.Timeout))
	return conn
}

// TestGarbage checks that garbage sent during or after the handshake closes only that connection, and
// that the repeated failures produce a single warning.
func TestGarbage(t *testing.T) {
	for name, cfg := range authModes(t) {
		t.Run(name, func(t *testing.T) {
			var log syncBuffer
			logged := cfg
			logged.Logger = slog.New(slog.NewTextHandler(&log, nil))
			a, b := listen(t, 1, cfg).serve(), listen(t, 2, logged).serve()
			connectAll(t, a, b)
			start := time.Now()
			for _, text := range []string{
				"GET / HTTP/1.1\r\nHost: quipu\r\n\r\n", "*1\r\n$4\r\nPING\r\n",
				strings.Repeat("\x00", 1000), strings.Repeat("\xff", 100_000),
				"\x16\x03\x01\x02\x00\x01",
			} {
				conn := dial(t, b)
				io.WriteString(conn, text)
				conn.(*net.TCPConn).CloseWrite()
				io.Copy(io.Discard, conn) // returns when the node has closed it
			}
			for _, text := range []string{strings.Repeat("\x00", 100), strings.Repeat("\xff", 100)} {
				s, err := a.dial(context.Background(), b.Addr())
				if err != nil {
					t.Fatal(err)
				}
				io.WriteString(s.stream, text)
				if _, _, err := s.in.next(100); err == nil {
					t.Error("got a response to garbage, want a closed connection")
				}
				s.conn.Close()
			}
			a.sendAndFlush(2, 7, "still here")
			if msg := await(t, "a message", b.inbox); msg.kind != 7 {
				t.Errorf("got %+v, want kind 7", msg)
			}
			n := strings.Count(log.String(), "inbound peer connection failed")
			if n < 1 || n > 1+int(time.Since(start)/warningInterval) {
				t.Errorf("got %d warnings, want one per interval:\n%s", n, log.String())
			}
		})
	}
}

// TestSlowHandshakes checks that stalled handshakes are evicted or time out, and do not lock out real
// peers.
func TestSlowHandshakes(t *testing.T) {
	a := listen(t, 1, Config{HandshakeTimeout: poll.Timeout}).serve()
	var conns []net.Conn
	for i := range 3 * maxHandshakes {
		conn := dial(t, a)
		io.WriteString(conn, "\x16\x03\x01\x02\x00\x01"[:i%7])
		conns = append(conns, conn)
	}
	b := listen(t, 2, Config{}).serve()
	connectAll(t, b, a)
	b.sendAndFlush(1, 7, "hello")
	await(t, "a message", a.inbox)
	for _, conn := range conns[:maxHandshakes] { // the oldest connections were evicted
		if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("Read: got %v, want a closed connection", err)
		}
	}

	c := listen(t, 3, Config{HandshakeTimeout: 10 * time.Millisecond}).serve()
	if _, err := dial(t, c).Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("Read on an idle connection: got %v, want EOF", err)
	}
}
