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

// servers gives the library one server after the other, by name. Its own provider
// asks for their addresses once, and fails where that fails; a name that has none now,
// or another one later, is to do no harm.
type servers struct {
	mu    sync.Mutex
	names []string
	next  int
	tried int // since the last connection
}

// Init implements zk.HostProvider.
func (s *servers) Init(names []string) error {
	s.names = names
	return nil
}

// Len implements zk.HostProvider.
func (s *servers) Len() int { return len(s.names) }

// Next implements zk.HostProvider.
func (s *servers) Next() (server string, triedAll bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	server = s.names[s.next]
	triedAll = s.tried > 0 && s.tried%len(s.names) == 0
	s.next = (s.next + 1) % len(s.names)
	s.tried++
	return server, triedAll
}

// Connected implements zk.HostProvider.
func (s *servers) Connected() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tried = 0
}

// dialer connects to servers that greet us within a time. The library would wait for
// one that says nothing almost seven times as long as a session lives.
func dialer(secure *tls.Config, greeting time.Duration) zk.Dialer {
	return func(network, addr string, timeout time.Duration) (conn net.Conn, err error) {
		d := &net.Dialer{Timeout: timeout}
		if secure != nil {
			conn, err = tls.DialWithDialer(d, network, addr, secure)
		} else {
			conn, err = d.Dial(network, addr)
		}
		if err != nil {
			return nil, err
		}
		return &ungreeted{Conn: conn, by: time.Now().Add(greeting)}, nil
	}
}

// ungreeted is a connection whose first read deadline comes at the latest by then.
type ungreeted struct {
	net.Conn
	by time.Time // zero after the first one
}

// SetReadDeadline is called by one goroutine at a time.
func (c *ungreeted) SetReadDeadline(t time.Time) error {
	if !c.by.IsZero() && t.After(c.by) {
		t = c.by
	}
	c.by = time.Time{}
	return c.Conn.SetReadDeadline(t)
}

// debug passes on what the library says of each attempt; we tell when ZooKeeper goes
// and comes.
type debug struct{ *slog.Logger }

// Printf implements zk.Logger.
func (d debug) Printf(format string, args ...any) { d.Debug(fmt.Sprintf(format, args...)) }
