package respapi

import (
	"crypto/tls"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/testutil/testcert"
)

// startTLSServer is like startServer with TLS. It also returns a function that connects to the server.
func startTLSServer(t *testing.T, configure func(*Config)) (addr string, s *Server, dialTLS func() *tls.Conn) {
	ca := testcert.NewAuthority(t)
	addr, s = startServer(t, false /* portable */, func(cfg *Config) {
		cfg.TLS, cfg.HandshakeTimeout = ca.ServerConfig(t), time.Hour
		configure(cfg)
	})
	config := ca.ClientConfig()
	config.ServerName = "127.0.0.1"
	return addr, s, func() *tls.Conn { return tls.Client(dial(t, addr), config) }
}

// TestTLS checks a pipeline that spans many TLS records, and that a plaintext command is not executed.
func TestTLS(t *testing.T) {
	addr, _, dialTLS := startTLSServer(t, func(*Config) {})
	plain := dial(t, addr)
	io.WriteString(plain, "INCR hits\r\n")
	if reply, _ := io.ReadAll(plain); !strings.HasPrefix(string(reply), "-ERR this port requires TLS") {
		t.Errorf("plaintext command: got %q, want an error about TLS", reply)
	}

	c := dialTLS()
	got := roundTrip(t, c, strings.Repeat("INCR hits\r\n", 5000)+"GET hits")
	if !strings.HasSuffix(got, ":5000 $4 5000 ") {
		t.Errorf("got replies that end in %q, want 5000", got[max(0, len(got)-30):])
	}
	io.WriteString(c, "QUIT\r\n")
	if reply, err := io.ReadAll(c); string(reply) != "+OK\r\n" || err != nil {
		t.Errorf("QUIT: got %q, %v; want OK and a clean close", reply, err)
	}
}

func TestTLSHandshakeTimeout(t *testing.T) {
	addr, _, _ := startTLSServer(t, func(cfg *Config) { cfg.HandshakeTimeout = 10 * time.Millisecond })
	if _, err := io.ReadAll(dial(t, addr)); err != nil {
		t.Errorf("got %v, want the server to close a silent connection", err)
	}
}

// TestTLSSilentClients checks that clients that never start a handshake block neither the accept loop
// at the connection limit, nor a shutdown.
func TestTLSSilentClients(t *testing.T) {
	t.Parallel()
	addr, s, dialTLS := startTLSServer(t, func(cfg *Config) { cfg.MaxConnections = 2 })
	roundTrip(t, dialTLS(), "PING")
	for range 4 {
		dial(t, addr)
	}
	poll.Until(t, "three evicted connections", func() bool { return s.cfg.Memory.Stats().Evictions == 3 })
	if err := s.Shutdown(t.Context()); err != nil {
		t.Error(err)
	}
}
