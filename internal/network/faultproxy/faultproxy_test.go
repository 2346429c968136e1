package faultproxy

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fixture is a proxy in front of a listener. Tests act as both the client and the server.
type fixture struct {
	t      *testing.T
	proxy  *Proxy
	server net.Listener
}

func newFixture(t *testing.T, drop DropFunc) *fixture {
	t.Helper()
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })
	proxy, err := Listen(server.Addr().String(), drop)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(proxy.Close)
	return &fixture{t, proxy, server}
}

// mustConn fails the test on an error, and otherwise closes conn when the test ends.
func (f *fixture) mustConn(conn net.Conn, err error) net.Conn {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() { conn.Close() })
	return conn
}

func (f *fixture) dial() net.Conn { return f.mustConn(net.Dial("tcp", f.proxy.Addr())) }

// connect returns both ends of a new connection through the proxy.
func (f *fixture) connect() (client, server net.Conn) { return f.dial(), f.mustConn(f.server.Accept()) }

func expectData(t *testing.T, conn net.Conn, want string) {
	t.Helper()
	conn.SetReadDeadline(time.Now().Add(time.Minute))
	got := make([]byte, len(want))
	if _, err := io.ReadFull(conn, got); err != nil || string(got) != want {
		t.Fatalf("read: got %.40q, %v, want %.40q", got, err, want)
	}
}

func expectClosed(t *testing.T, conn net.Conn) {
	t.Helper()
	conn.SetReadDeadline(time.Now().Add(time.Minute))
	if n, err := conn.Read(make([]byte, 1)); n > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("read: got %d bytes, %v, want a closed connection", n, err)
	}
}

func expectStalled(t *testing.T, conn net.Conn) {
	t.Helper()
	conn.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
	if n, err := conn.Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("read: got %d bytes, %v, want a timeout", n, err)
	}
}

// TestForward checks that data crosses in both directions, and that a response larger than the
// proxy's buffer arrives completely before the server's close does.
func TestForward(t *testing.T) {
	client, server := newFixture(t, nil).connect()
	io.WriteString(client, "request")
	expectData(t, server, "request")
	response := bytes.Repeat([]byte("0123456789"), 100_000)
	go func() {
		server.Write(response)
		server.Close()
	}()
	expectData(t, client, string(response))
	expectClosed(t, client)
}

// TestCut checks that Cut closes existing and new connections until the proxy is Open again.
func TestCut(t *testing.T) {
	f := newFixture(t, nil)
	client, server := f.connect()
	f.proxy.Set(Cut)
	expectClosed(t, client)
	expectClosed(t, server)
	expectClosed(t, f.dial())

	f.proxy.Set(Open)
	client, server = f.connect()
	io.WriteString(client, "request")
	expectData(t, server, "request")
}

// TestStalled checks that a Stalled proxy holds data in both directions and delivers it once Open.
func TestStalled(t *testing.T) {
	f := newFixture(t, nil)
	client, server := f.connect()
	f.proxy.Set(Stalled)
	io.WriteString(client, "request")
	io.WriteString(server, "response")
	expectStalled(t, server)
	expectStalled(t, client)
	f.proxy.Set(Open)
	expectData(t, server, "request")
	expectData(t, client, "response")
}

// TestDropRequest checks that a dropped request never reaches the server, and that the DropFunc
// receives the client's address.
func TestDropRequest(t *testing.T) {
	addrs := make(chan net.Addr, 1)
	client, server := newFixture(t, func(addr net.Addr, direction Direction) bool {
		addrs <- addr
		return direction == ToServer
	}).connect()
	io.WriteString(client, "request")
	expectClosed(t, server)
	expectClosed(t, client)
	if got, want := <-addrs, client.LocalAddr(); got.String() != want.String() {
		t.Errorf("client address: got %v, want %v", got, want)
	}
}

// TestDropResponse checks that a request is delivered although its response is dropped.
func TestDropResponse(t *testing.T) {
	client, server := newFixture(t, func(_ net.Addr, direction Direction) bool { return direction == ToClient }).connect()
	io.WriteString(client, "request")
	expectData(t, server, "request")
	io.WriteString(server, "response")
	expectClosed(t, client)
}

// TestServerDown checks that the client's connection is closed if the server is unreachable.
func TestServerDown(t *testing.T) {
	f := newFixture(t, nil)
	f.server.Close()
	expectClosed(t, f.dial())
}

// TestCloseWhileStalled checks that Close returns, discards held data and closes both sides.
func TestCloseWhileStalled(t *testing.T) {
	f := newFixture(t, nil)
	client, server := f.connect()
	f.proxy.Set(Stalled)
	io.WriteString(client, "request")
	expectStalled(t, server)
	f.proxy.Close()
	expectClosed(t, client)
	expectClosed(t, server)
}
