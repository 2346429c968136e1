package peer

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"syscall"
	"time"
)

// Config says where a node listens and how nodes prove themselves to each
// other: by certificates, by a token that all of them know, by both, or, where
// everything stays on the loopback interface, by nothing.
type Config struct {
	// Listen is the address for other nodes; Call needs none.
	Listen string

	// CA, Certificate and Key are PEM texts, all three or none: mutual TLS. The
	// CA should sign for this cluster only, since whoever holds a certificate
	// of it may connect. A certificate must be good for both sides of a
	// connection and name the address at which others reach the node.
	CA, Certificate, Key []byte
	// Token is known to all nodes of the cluster and never sent. It proves each
	// side to the other and guards messages against change, but does not hide
	// them: where others can listen, use TLS.
	Token string

	// QueueBytes and QueueMessages bound what waits for one peer; 64 MiB and
	// 10,000 if 0.
	QueueBytes, QueueMessages int
	// HandshakeTimeout bounds the time from a connection's beginning until both
	// sides have proved themselves and said what they want; 5 s if 0.
	HandshakeTimeout time.Duration
	// WriteTimeout is how long a peer may take nothing before its connection is
	// given up; 5 s if 0. For a large message it has a second more for each MiB.
	WriteTimeout time.Duration

	Logger *slog.Logger
}

const (
	defaultQueueBytes       = 64 << 20
	defaultQueueMessages    = 10_000
	defaultHandshakeTimeout = 5 * time.Second
	defaultWriteTimeout     = 5 * time.Second
	// leastTokenBytes: whoever sees a handshake may try tokens at leisure.
	leastTokenBytes = 16
)

// Validate reports all that is wrong or unsafe.
func (c Config) Validate() error {
	_, err := c.complete()
	return err
}

// settings is a Config made complete.
type settings struct {
	Config
	server, client *tls.Config // nil without TLS
}

func (c Config) complete() (settings, error) {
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
		errs = append(errs, errors.New("peer: queues and times may not be negative"))
	}
	if n := len(c.Token); n > 0 && n < leastTokenBytes {
		errs = append(errs, fmt.Errorf("peer token: %d bytes can be guessed: use %d or more, all random", n, leastTokenBytes))
	}
	s := settings{Config: c}
	var err error
	switch given := [3]bool{len(c.CA) > 0, len(c.Certificate) > 0, len(c.Key) > 0}; given {
	case [3]bool{}:
		if c.Token == "" && c.Listen != "" && !isLoopback(c.Listen) {
			errs = append(errs, fmt.Errorf("peer address %s: whoever reaches it could change counters: give a peer token, or a certificate, its key and a CA, or listen on 127.0.0.1", c.Listen))
		}
	case [3]bool{true, true, true}:
		if s.server, s.client, err = c.tls(); err != nil {
			errs = append(errs, err)
		}
	default:
		errs = append(errs, errors.New("peer TLS: certificate, key and CA are needed together"))
	}
	return s, errors.Join(errs...)
}

func (c Config) tls() (server, client *tls.Config, err error) {
	cert, err := tls.X509KeyPair(c.Certificate, c.Key)
	if err != nil {
		return nil, nil, fmt.Errorf("peer certificate: %w", err)
	}
	if now := time.Now(); now.After(cert.Leaf.NotAfter) {
		return nil, nil, fmt.Errorf("peer certificate: it expired at %s", cert.Leaf.NotAfter.Format(time.RFC3339))
	}
	ca := x509.NewCertPool()
	if !ca.AppendCertsFromPEM(c.CA) {
		return nil, nil, errors.New("peer CA: no certificate in it")
	}
	server = &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{cert},
		ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: ca, SessionTicketsDisabled: true,
	}
	// Small records at first help browsers; here they would cost a seal each.
	client = &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{cert}, RootCAs: ca, DynamicRecordSizingDisabled: true,
	}
	return server, client, nil
}

// unguarded says whether nobody has to prove anything.
func (s *settings) unguarded() bool { return s.Token == "" && s.client == nil }

// isLoopback judges an address as it was written; a name other than localhost
// may come to mean anything.
func isLoopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return false
	}
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}

// dialTimeout is short, since an answer to a connection's first packet takes a
// round trip; if the packet is lost, a new attempt is quicker than its repeat.
const dialTimeout = time.Second

// dial opens a connection on which both sides have proved themselves. Its
// deadline is that of the handshake.
func (s *settings) dial(ctx context.Context, addr string) (*session, error) {
	dialer := net.Dialer{Timeout: dialTimeout, KeepAliveConfig: s.keepAlive()}
	dialer.ControlContext = func(_ context.Context, _, resolved string, _ syscall.RawConn) error {
		if s.unguarded() && !isLoopback(resolved) {
			return errors.New("without a peer token or TLS only loopback addresses are connected to")
		}
		return nil
	}
	conn, err := dialer.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	sess, err := s.prove(conn, addr)
	if err != nil {
		conn.Close()
		return nil, fmt.Errorf("handshake with %s: %w", addr, err)
	}
	return sess, nil
}

func (s *settings) prove(conn net.Conn, addr string) (*session, error) {
	conn.SetDeadline(time.Now().Add(s.HandshakeTimeout))
	tune(conn, s.WriteTimeout)
	if s.client != nil {
		config := s.client.Clone()
		config.ServerName, _, _ = net.SplitHostPort(addr) // it was good for dialling
		var err error
		if conn, err = startTLS(tls.Client(&records{Conn: conn}, config)); err != nil {
			return nil, err
		}
	}
	return dialerHandshake(conn, s.Token)
}

// writeDeadline is when so many bytes must be written.
func (s *settings) writeDeadline(bytes int) time.Time {
	return time.Now().Add(s.WriteTimeout + time.Duration(bytes)*time.Second>>20)
}

// keepAlive finds a peer that vanished without a word while nothing was sent.
func (s *settings) keepAlive() net.KeepAliveConfig {
	return net.KeepAliveConfig{Enable: true, Idle: s.WriteTimeout, Interval: time.Second, Count: 5}
}
