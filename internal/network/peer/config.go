package peer

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"syscall"
	"time"

	"github.com/quipudb/quipu/internal/network/tlsconfig"
)

// Config configures a Transport. Nodes authenticate with mutual TLS, a shared token, or both. Without
// authentication, only loopback addresses are allowed.
type Config struct {
	// Listen is the address on which to accept peers. The Call function does not need it.
	Listen string

	// CA, Certificate and Key are PEM data that enable mutual TLS. Set all three or none. Use a CA
	// dedicated to the cluster, because any certificate it signs grants access. The certificate must
	// allow both client and server authentication, and must name the address that peers dial.
	CA, Certificate, Key []byte
	// Token is a secret of at least 16 bytes that all nodes share. It is never transmitted. It
	// authenticates both sides and protects messages from tampering, but does not encrypt them. Use
	// TLS if the network may be eavesdropped.
	Token string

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
	// minTokenBytes guards against offline brute force by an attacker who records a handshake.
	minTokenBytes = 16
)

// Validate reports all invalid or unsafe settings.
func (c Config) Validate() error {
	_, err := c.resolve()
	return err
}

// settings is a validated Config with defaults applied.
type settings struct {
	Config
	serverTLS, clientTLS *tls.Config // nil without TLS
}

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
	if n := len(c.Token); n > 0 && n < minTokenBytes {
		errs = append(errs, fmt.Errorf("peer secret is too short: got %d bytes, use at least %d random bytes", n, minTokenBytes))
	}
	s := settings{Config: c}
	var err error
	hasCA, hasCert, hasKey := len(c.CA) > 0, len(c.Certificate) > 0, len(c.Key) > 0
	switch {
	case !hasCA && !hasCert && !hasKey:
		if c.Token == "" && c.Listen != "" && !isLoopback(c.Listen) {
			errs = append(errs, fmt.Errorf("peer address %s would accept unauthenticated writes: "+
				"set a peer secret, or a certificate, key and CA, or listen on 127.0.0.1", c.Listen))
		}
	case hasCA && hasCert && hasKey:
		if s.serverTLS, s.clientTLS, err = c.tlsConfigs(); err != nil {
			errs = append(errs, err)
		}
	default:
		errs = append(errs, errors.New("peer TLS: certificate, key and CA must be set together"))
	}
	return s, errors.Join(errs...)
}

func (c Config) tlsConfigs() (server, client *tls.Config, err error) {
	client, err = tlsconfig.Client(c.CA, c.Certificate, c.Key)
	if err != nil {
		return nil, nil, fmt.Errorf("peer TLS: %w", err)
	}
	if expiry := client.Certificates[0].Leaf.NotAfter; time.Now().After(expiry) {
		return nil, nil, fmt.Errorf("peer certificate expired at %s", expiry.Format(time.RFC3339))
	}
	client.MinVersion = tls.VersionTLS13
	// Small initial records help browsers, but here they only add per-record overhead.
	client.DynamicRecordSizingDisabled = true
	server = &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: client.Certificates,
		ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: client.RootCAs, SessionTicketsDisabled: true,
	}
	return server, client, nil
}

// authDisabled reports whether neither a token nor TLS is configured.
func (s *settings) authDisabled() bool { return s.Token == "" && s.clientTLS == nil }

// isLoopback reports whether addr names localhost or a loopback IP address. It does not resolve other
// names, because their addresses can change.
func isLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return false
	}
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

// dialTimeout is short because connecting takes one round trip. If the SYN is lost, a new attempt is
// faster than waiting for retransmissions.
const dialTimeout = time.Second

// dial connects to addr and authenticates. The handshake deadline is still set on return.
func (s *settings) dial(ctx context.Context, addr string) (*session, error) {
	dialer := net.Dialer{Timeout: dialTimeout, KeepAliveConfig: s.keepAlive()}
	dialer.ControlContext = func(_ context.Context, _, resolved string, _ syscall.RawConn) error {
		if s.authDisabled() && !isLoopback(resolved) {
			return errors.New("only loopback addresses are allowed without a peer secret or TLS")
		}
		return nil
	}
	conn, err := dialer.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	sess, err := s.authenticateOutbound(conn, addr)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("handshake with %s: %w", addr, err)
	}
	return sess, nil
}

func (s *settings) authenticateOutbound(conn net.Conn, addr string) (*session, error) {
	conn.SetDeadline(time.Now().Add(s.HandshakeTimeout))
	tuneSocket(conn, s.WriteTimeout)
	if s.clientTLS != nil {
		config := s.clientTLS.Clone()
		config.ServerName, _, _ = net.SplitHostPort(addr) // cannot fail after a successful dial
		var err error
		if conn, err = startTLS(tls.Client(&tlsBuffer{Conn: conn}, config)); err != nil {
			return nil, err
		}
	}
	return dialerHandshake(conn, s.Token)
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
