package peer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"syscall"
	"time"
)

// Config configures a Transport.
type Config struct {
	// Listen is the address on which to accept peers.
	Listen string
	// Credentials authenticate the nodes. If nil, any local process can act as a peer, so the transport
	// listens on and dials only loopback addresses.
	Credentials *Credentials

	// QueueBytes and QueueMessages limit each peer's send queue. The defaults are 64 MiB and 10,000.
	QueueBytes, QueueMessages int
	// HandshakeTimeout limits the time to authenticate and exchange the first frame. The default is
	// 5s.
	HandshakeTimeout time.Duration
	// WriteTimeout is how long a write may block before the connection is closed. A write gets one
	// extra second per MiB. The default is 5s.
	WriteTimeout time.Duration

	Logger *slog.Logger
}

const (
	defaultQueueBytes       = 64 << 20
	defaultQueueMessages    = 10_000
	defaultHandshakeTimeout = 5 * time.Second
	defaultWriteTimeout     = 5 * time.Second
)

// Validate reports all invalid or unsafe settings.
func (c Config) Validate() error {
	_, err := c.resolve()
	return err
}

// settings is a validated Config with defaults applied.
type settings struct{ Config }

func (c Config) resolve() (settings, error) {
	var errs []error
	if c.QueueBytes == 0 {
		c.QueueBytes = defaultQueueBytes
	}
	if c.QueueMessages == 0 {
		c.QueueMessages = defaultQueueMessages
	}
	if c.HandshakeTimeout == 0 {
		c.HandshakeTimeout = defaultHandshakeTimeout
	}
	if c.WriteTimeout == 0 {
		c.WriteTimeout = defaultWriteTimeout
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.QueueBytes < 0 || c.QueueMessages < 0 || c.HandshakeTimeout < 0 || c.WriteTimeout < 0 {
		errs = append(errs, errors.New("peer: queue limits and timeouts must not be negative"))
	}
	if c.Credentials == nil && c.Listen != "" && !isLoopback(c.Listen) {
		errs = append(errs, fmt.Errorf("peer address %s would accept unauthenticated writes: "+
			"set a peer secret, or a certificate, key and CA, or listen on 127.0.0.1", c.Listen))
	}
	return settings{c}, errors.Join(errs...)
}

// isLoopback reports whether addr names localhost or a loopback IP address. It does not resolve other
// names, because their addresses can change.
func isLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return false
	}
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

// ErrNoCredentials means that a Transport without credentials refused to dial another machine.
var ErrNoCredentials = errors.New("only loopback addresses are allowed without a peer secret or certificates")

// dialTimeout is short because connecting takes one round trip. If the SYN is lost, a new attempt is
// faster than waiting for retransmissions.
const dialTimeout = time.Second

// dial connects to addr and authenticates. It resolves addr on every call, so a peer's IP address may
// change. The handshake deadline is still set on return.
func (s *settings) dial(ctx context.Context, addr string) (*session, error) {
	return s.dialVia(ctx, addr, addr)
}

// dialVia is like dial, but connects to via. The peer's certificate must still be valid for addr.
func (s *settings) dialVia(ctx context.Context, addr, via string) (*session, error) {
	dialer := net.Dialer{Timeout: dialTimeout, KeepAliveConfig: s.keepAlive()}
	dialer.ControlContext = func(_ context.Context, _, resolved string, _ syscall.RawConn) error {
		if s.Credentials == nil && !isLoopback(resolved) {
			return ErrNoCredentials
		}
		return nil
	}
	conn, err := dialer.DialContext(ctx, "tcp", via)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	conn.SetDeadline(time.Now().Add(s.HandshakeTimeout))
	tuneSocket(conn, s.WriteTimeout)
	host, _, _ := net.SplitHostPort(addr) // cannot fail after a successful dial
	sess, err := s.Credentials.identity().dialerHandshake(conn, host)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("handshake with %s: %w", addr, err)
	}
	return sess, nil
}

// writeDeadline returns the deadline for a write of the given size that starts now.
func (s *settings) writeDeadline(bytes int) time.Time {
	const bytesPerExtraSecond = 1 << 20
	return time.Now().Add(s.WriteTimeout + time.Duration(bytes)*time.Second/bytesPerExtraSecond)
}

// keepAlive returns the TCP keepalive settings that detect a dead peer on an idle connection.
func (s *settings) keepAlive() net.KeepAliveConfig {
	return net.KeepAliveConfig{Enable: true, Idle: s.WriteTimeout, Interval: time.Second, Count: 5}
}
