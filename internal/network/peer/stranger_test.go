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

	"github.com/quipudb/quipu/internal/testutil/testcert"
)

// TestStrangers has a node connect to one that knows it not: neither gets a
// message through, and both can say why.
func TestStrangers(t *testing.T) {
	ca := testcert.NewAuthority(t)
	good, other := certified(t, ca), certified(t, testcert.NewAuthority(t))
	token := func(c Config, token string) Config { c.Token = token; return c }
	serverOnly := func(c *x509.Certificate) { c.ExtKeyUsage = c.ExtKeyUsage[:1] }
	elsewhere := func(c *x509.Certificate) { c.IPAddresses = []net.IP{{127, 0, 0, 2}} }
	tomorrow := func(c *x509.Certificate) {
		c.NotBefore, c.NotAfter = time.Now().Add(24*time.Hour), time.Now().Add(48*time.Hour)
	}
	const secret = "a token of 16 bytes or more"
	cases := []struct {
		name             string
		dialer, listener Config
		want             string // of the dialer
		passing          bool   // waiting may help
	}{
		{name: "another token", dialer: Config{Token: secret + "!"}, listener: Config{Token: secret}, want: "another peer token"},
		{name: "no token", listener: Config{Token: secret}, want: "another peer token"},
		{name: "token for nothing", dialer: Config{Token: secret}, want: "another peer token"},
		{name: "TLS and another token", dialer: token(good, secret+"!"), listener: token(good, secret), want: "another peer token"},
		{name: "dialer of another CA", dialer: func() Config { c := other; c.CA = good.CA; return c }(), listener: good, want: "does not accept this node's certificate"},
		{name: "dialer's certificate for servers only", dialer: certified(t, ca, serverOnly), listener: good, want: "does not accept this node's certificate"},
		{name: "dialer's certificate of tomorrow", dialer: certified(t, ca, tomorrow), listener: good, want: "this node's certificate is not valid", passing: true},
		{name: "listener of another CA", dialer: good, listener: other, want: "unknown authority"},
		{name: "listener's certificate for another address", dialer: good, listener: certified(t, ca, elsewhere), want: "127.0.0.2"},
		{name: "listener's certificate of tomorrow", dialer: good, listener: certified(t, ca, tomorrow), want: "not valid yet", passing: true},
		{name: "TLS to none", dialer: good, want: "does not use TLS"},
		{name: "none to TLS", listener: good, want: "uses TLS"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			var log buffer
			c.listener.Logger = slog.New(slog.NewTextHandler(&log, nil))
			a, b := listen(t, 1, c.dialer).serve(), listen(t, 2, c.listener).serve()
			a.SetPeers(map[uint64]string{2: b.Addr()})
			until(t, "a failure", func() bool { return a.Stats()[0].Failure != "" })
			if s := a.Stats()[0]; s.Connected || s.Refusal != "" || !strings.Contains(s.Failure, c.want) {
				t.Errorf("want a failure with %q: %+v", c.want, s)
			}
			until(t, "a line in the log", func() bool { return strings.Contains(log.String(), "peer port") })
			_, err := a.Call(context.Background(), b.Addr(), nil)
			if !errors.Is(err, ErrNotSent) || !strings.Contains(err.Error(), c.want) || errors.Is(err, ErrMismatch) == c.passing {
				t.Errorf("call: %v", err)
			}
		})
	}
}

// buffer is a log that can be read while it is written.
type buffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (b *buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.Write(p)
}

func (b *buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.b.String()
}

func TestOtherVersion(t *testing.T) {
	newer := func() []byte {
		o := newOpening()
		binary.BigEndian.PutUint16(o[len(magic):], protocolVersion+1)
		return o
	}
	t.Run("dialer", func(t *testing.T) {
		var log buffer
		n := listen(t, 1, Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}).serve()
		conn := dial(t, n)
		conn.Write(newer())
		answer, err := io.ReadAll(conn)
		if err != nil || len(answer) != openingBytes || judgeVersion(answer) != nil {
			t.Errorf("answered %q, %v", answer, err)
		}
		until(t, "a line in the log", func() bool { return strings.Contains(log.String(), "speaks version 2") })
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
			io.ReadFull(conn, make([]byte, openingBytes))
			conn.Write(newer())
		})
		_, err = Call(context.Background(), Config{}, l.Addr().String(), nil)
		if !errors.Is(err, ErrNotSent) || !strings.Contains(err.Error(), "speaks version 2") {
			t.Errorf("call: %v", err)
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
	conn.SetDeadline(time.Now().Add(patience))
	return conn
}

// TestGarbage sends what is no handshake, before it and in place of frames: the
// connection is closed, others are not disturbed, and the log has one line.
func TestGarbage(t *testing.T) {
	for name, cfg := range securities(t) {
		t.Run(name, func(t *testing.T) {
			var log buffer
			logged := cfg
			logged.Logger = slog.New(slog.NewTextHandler(&log, nil))
			a, b := listen(t, 1, cfg).serve(), listen(t, 2, logged).serve()
			introduce(t, a, b)
			for _, text := range []string{
				"GET / HTTP/1.1\r\nHost: quipu\r\n\r\n", "*1\r\n$4\r\nPING\r\n", strings.Repeat("\x00", 1000), strings.Repeat("\xff", 100_000),
				magic + strings.Repeat("x", 1000), string(newOpening()) + strings.Repeat("x", 1000), "\x16\x03\x01\x02\x00\x01",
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
				io.WriteString(s.inner, text)
				if _, _, err := s.in.next(100); err == nil {
					t.Error("garbage was answered")
				}
				s.conn.Close()
			}
			a.say(2, 7, "still here")
			if l := next(t, "a message", b.got); l.kind != 7 {
				t.Errorf("got %+v", l)
			}
			if n := strings.Count(log.String(), "peer port"); n != 1 {
				t.Errorf("%d lines in the log:\n%s", n, log.String())
			}
		})
	}
}

// TestSlowHandshakes opens many connections that say nothing or little: a peer
// still gets through, and they are closed.
func TestSlowHandshakes(t *testing.T) {
	a := listen(t, 1, Config{HandshakeTimeout: patience}).serve()
	var conns []net.Conn
	for i := range 3 * maxHandshakes {
		conn := dial(t, a)
		io.WriteString(conn, magic[:i%len(magic)])
		conns = append(conns, conn)
	}
	b := listen(t, 2, Config{}).serve()
	introduce(t, b, a)
	b.say(1, 7, "through")
	next(t, "a message", a.got)
	for _, conn := range conns[:maxHandshakes] { // the oldest gave way
		if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("read: %v", err)
		}
	}

	c := listen(t, 3, Config{HandshakeTimeout: 10 * time.Millisecond}).serve()
	if _, err := dial(t, c).Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("a silent connection ended with %v", err)
	}
}
