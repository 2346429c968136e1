package peer

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/binary"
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
	token := func(c Config, token string) Config { c.Token = token; return c }
	serverOnly := func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth} }
	wrongAddress := func(c *x509.Certificate) { c.IPAddresses = []net.IP{{127, 0, 0, 2}} }
	notYetValid := func(c *x509.Certificate) {
		c.NotBefore, c.NotAfter = time.Now().Add(24*time.Hour), time.Now().Add(48*time.Hour)
	}
	const secret = "a token of 16 bytes or more"
	untrusted := other
	untrusted.CA = good.CA
	cases := []struct {
		name             string
		dialer, listener Config
		want             string // substring of the dialer's error
		transient        bool   // a retry may succeed, so the error is not ErrMismatch
	}{
		{"wrong token", Config{Token: secret + "!"}, Config{Token: secret}, "secret mismatch", false},
		{"dialer has no token", Config{}, Config{Token: secret}, "secret mismatch", false},
		{"listener has no token", Config{Token: secret}, Config{}, "secret mismatch", false},
		{"TLS with wrong token", token(good, secret+"!"), token(good, secret), "secret mismatch", false},
		{"dialer certificate untrusted", untrusted, good, "rejected this node's certificate", false},
		{"dialer certificate for servers only", configWithCert(t, ca, serverOnly), good, "rejected this node's certificate", false},
		{"dialer certificate not yet valid", configWithCert(t, ca, notYetValid), good, "this node's certificate is not valid", true},
		{"listener certificate untrusted", good, other, "unknown authority", false},
		{"listener certificate for wrong address", good, configWithCert(t, ca, wrongAddress), "127.0.0.2", false},
		{"listener certificate not yet valid", good, configWithCert(t, ca, notYetValid), "not valid yet", true},
		{"only dialer uses TLS", good, Config{}, "this node uses TLS", false},
		{"only listener uses TLS", Config{}, good, "the peer uses TLS", false},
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
			if !errors.Is(err, ErrNotSent) || !strings.Contains(err.Error(), c.want) || errors.Is(err, ErrMismatch) == c.transient {
				t.Errorf("Call: got %v, want ErrNotSent with %q (ErrMismatch: %v)", err, c.want, !c.transient)
			}
		})
	}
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

func TestVersionMismatch(t *testing.T) {
	newer := func() []byte {
		o := newPreamble()
		binary.BigEndian.PutUint16(o[len(magic):], protocolVersion+1)
		return o
	}
	t.Run("dialer", func(t *testing.T) {
		var log syncBuffer
		n := listen(t, 1, Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}).serve()
		conn := dial(t, n)
		conn.Write(newer())
		response, err := io.ReadAll(conn)
		if err != nil || len(response) != preambleBytes || checkVersion(response) != nil {
			t.Errorf("got %q, %v, want a preamble with the listener's version", response, err)
		}
		poll.Until(t, "a warning", func() bool { return strings.Contains(log.String(), "protocol version 2") })
	})
	t.Run("listener", func(t *testing.T) {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		var served sync.WaitGroup
		defer served.Wait()
		served.Go(func() {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			defer conn.Close()
			io.ReadFull(conn, make([]byte, preambleBytes))
			conn.Write(newer())
		})
		_, err = Call(context.Background(), Config{}, l.Addr().String(), nil)
		if !errors.Is(err, ErrNotSent) || !strings.Contains(err.Error(), "protocol version 2") {
			t.Errorf("Call: got %v, want ErrNotSent with the peer's version", err)
		}
	})
}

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
			for _, text := range []string{
				"GET / HTTP/1.1\r\nHost: quipu\r\n\r\n", "*1\r\n$4\r\nPING\r\n", strings.Repeat("\x00", 1000), strings.Repeat("\xff", 100_000),
				magic + strings.Repeat("x", 1000), string(newPreamble()) + strings.Repeat("x", 1000), "\x16\x03\x01\x02\x00\x01",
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
			if n := strings.Count(log.String(), "inbound peer connection failed"); n != 1 {
				t.Errorf("got %d warnings, want 1:\n%s", n, log.String())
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
		io.WriteString(conn, magic[:i%len(magic)])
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
