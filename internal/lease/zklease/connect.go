package zklease

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"
)

// hostProvider returns unresolved server names in round-robin order. The library's default provider
// resolves names only once, so it fails if a name does not resolve yet and misses later address
// changes.
type hostProvider struct {
	mu       sync.Mutex
	names    []string
	next     int
	attempts int // attempts since the last successful connection
}

// Init implements zk.HostProvider.
func (s *hostProvider) Init(names []string) error {
	s.names = names
	return nil
}

// Len implements zk.HostProvider.
func (s *hostProvider) Len() int { return len(s.names) }

// Next implements zk.HostProvider.
func (s *hostProvider) Next() (server string, triedAll bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	server = s.names[s.next]
	triedAll = s.attempts > 0 && s.attempts%len(s.names) == 0
	s.next = (s.next + 1) % len(s.names)
	s.attempts++
	return server, triedAll
}

// Connected implements zk.HostProvider.
func (s *hostProvider) Connected() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.attempts = 0
}

// dialer returns a zk.Dialer that limits the wait for the server's handshake. By default the library
// waits almost seven session timeouts for an unresponsive server.
func dialer(tlsConfig *tls.Config, handshakeTimeout time.Duration) zk.Dialer {
	return func(network, addr string, timeout time.Duration) (conn net.Conn, err error) {
		d := &net.Dialer{Timeout: timeout}
		if tlsConfig != nil {
			conn, err = tls.DialWithDialer(d, network, addr, tlsConfig)
		} else {
			conn, err = d.Dial(network, addr)
		}
		if err != nil {
			return nil, err
		}
		return &handshakeConn{Conn: conn, deadline: time.Now().Add(handshakeTimeout)}, nil
	}
}

// handshakeConn caps the first read deadline set on a connection, which is the handshake's.
type handshakeConn struct {
	net.Conn
	deadline time.Time // zero after the first SetReadDeadline
}

// SetReadDeadline implements net.Conn. The library never calls it concurrently.
func (c *handshakeConn) SetReadDeadline(t time.Time) error {
	if !c.deadline.IsZero() && t.After(c.deadline) {
		t = c.deadline
	}
	c.deadline = time.Time{}
	return c.Conn.SetReadDeadline(t)
}

// debugLogger logs the library's messages at debug level. The library logs every retry, whereas
// lease.Availability logs each outage once.
type debugLogger struct{ *slog.Logger }

// Printf implements zk.Logger.
func (d debugLogger) Printf(format string, args ...any) { d.Debug(fmt.Sprintf(format, args...)) }
