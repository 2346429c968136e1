package peer

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"
)

// protocolName identifies the protocol and its version in the TLS handshake (ALPN, RFC 7301).
const protocolName = "quipu-peer/3"

// ErrMismatch matches errors caused by an incompatible protocol, secret or certificate. Retrying does
// not help until one side is reconfigured.
var ErrMismatch = errors.New("peer configuration mismatch")

// mismatchError describes a specific case of ErrMismatch.
type mismatchError string

func (m mismatchError) Error() string        { return string(m) }
func (m mismatchError) Is(target error) bool { return target == ErrMismatch }

const (
	errNotQuipu = mismatchError("remote address does not speak the Quipu peer protocol: " +
		"check that it is a peer address")
	errOtherProtocol = mismatchError("remote address uses TLS, but not " + protocolName +
		": check that it is the peer address of a compatible release")
	errSecret = mismatchError("peer secret mismatch: all nodes need the same secret")
)

// session is an authenticated connection.
type session struct {
	conn      net.Conn   // TCP
	tlsBuffer *tlsBuffer // between stream and conn
	stream    *tls.Conn
	in        frameReader
}

// write sends one frame synchronously. It is used for hellos, calls and their responses.
func (s *session) write(kind uint8, payload []byte) error {
	frame := appendHeader(make([]byte, 0, headerBytes+len(payload)), kind, len(payload))
	_, err := s.stream.Write(append(frame, payload...))
	return err
}

// frameArrived reports whether the next frame can be read without a system call.
func (s *session) frameArrived() bool {
	s.tlsBuffer.bufferedOnly = true
	defer func() { s.tlsBuffer.bufferedOnly = false }()
	return s.in.peekFrame()
}

// clearDeadline removes the handshake deadline.
func (s *session) clearDeadline() { s.conn.SetDeadline(time.Time{}) }

// dialerHandshake authenticates a connection to host, and waits until the listener accepts it.
//
// In TLS 1.3, the client finishes its handshake before the server verifies the client's certificate.
// Without the wait, a rejected Call would look like a request whose response was lost.
func (id *identity) dialerHandshake(conn net.Conn, host string) (*session, error) {
	config := id.config
	if config.ServerName == "" {
		config = config.Clone()
		config.ServerName = host
	}
	s, err := id.handshake(conn, tls.Client, config)
	if err != nil {
		return nil, err
	}
	if _, _, err := s.in.next(0); err != nil {
		return nil, id.explain(err, s.stream)
	}
	return s, nil
}

// listenerHandshake authenticates an inbound connection. The caller must then send an empty frame, for
// which dialerHandshake waits.
func (id *identity) listenerHandshake(conn net.Conn) (*session, error) {
	return id.handshake(conn, tls.Server, id.config)
}

func (id *identity) handshake(
	conn net.Conn, side func(net.Conn, *tls.Config) *tls.Conn, config *tls.Config,
) (*session, error) {
	buffer := &tlsBuffer{Conn: conn}
	stream := side(buffer, config)
	if err := stream.Handshake(); err != nil {
		return nil, id.explain(err, stream)
	}
	if !negotiatedProtocol(stream) {
		return nil, errOtherProtocol
	}
	// Allocate the read buffers only now, to keep unauthenticated connections small.
	buffer.startReadAhead()
	in := frameReader{bufio.NewReaderSize(stream, readBufferBytes)}
	return &session{conn: conn, tlsBuffer: buffer, stream: stream, in: in}, nil
}

func negotiatedProtocol(stream *tls.Conn) bool {
	return stream.ConnectionState().NegotiatedProtocol == protocolName
}

// TLS alerts (RFC 8446, section 6.2).
var (
	// handshake_failure, protocol_version and no_application_protocol
	protocolAlerts = []tls.AlertError{40, 70, 120}
	// bad_certificate, unsupported_certificate, certificate_unknown, unknown_ca and certificate_required
	certificateAlerts = []tls.AlertError{42, 43, 46, 48, 116}
	// certificate_expired, which is also sent for a certificate that is not yet valid
	expiryAlerts = []tls.AlertError{45}
)

// isAlert reports whether err is one of the given alerts from the other side.
func isAlert(err error, alerts []tls.AlertError) bool {
	op, ok := errors.AsType[*net.OpError](err)
	// crypto/tls reports a received alert with an unexported type, so only its text can be compared.
	return ok && op.Op == "remote error" &&
		slices.ContainsFunc(alerts, func(a tls.AlertError) bool { return a.Error() == op.Err.Error() })
}

// explain converts a handshake error into a mismatchError if a retry would fail in the same way.
func (id *identity) explain(err error, stream *tls.Conn) error {
	if record, ok := errors.AsType[tls.RecordHeaderError](err); ok && record.Conn != nil { // not TLS at all
		return errNotQuipu
	}
	verification, rejectedPeer := errors.AsType[*tls.CertificateVerificationError](err)
	rejectedByPeer := isAlert(err, certificateAlerts)
	switch {
	case isAlert(err, protocolAlerts), (rejectedPeer || rejectedByPeer) && !negotiatedProtocol(stream):
		return errOtherProtocol
	case rejectedPeer:
		return id.explainRejection(verification)
	case rejectedByPeer && id.derivedCA != "":
		return errSecret
	case rejectedByPeer:
		return mismatchError("peer rejected this node's certificate: " + err.Error())
	case isAlert(err, expiryAlerts):
		return fmt.Errorf("this node's certificate is not valid according to the peer's clock: %w", err)
	}
	return err
}

// explainRejection returns the reason why this node rejected a peer's certificate.
func (id *identity) explainRejection(err *tls.CertificateVerificationError) error {
	local := describeCredentials(id.derivedCA)
	remote := describeCredentials(err.UnverifiedCertificates[0].Issuer.CommonName)
	invalid, _ := errors.AsType[x509.CertificateInvalidError](err)
	switch {
	case local != remote:
		return mismatchError(fmt.Sprintf("the peer uses %s, but this node uses %s", remote, local))
	case id.derivedCA != "":
		return errSecret
	case invalid.Reason == x509.Expired && time.Now().Before(invalid.Cert.NotBefore): // a later retry can succeed
		return fmt.Errorf("peer's certificate is not valid yet, or this node's clock is wrong: %w", err)
	}
	return mismatchError("this node rejected the peer's certificate: " + err.Error())
}

// describeCredentials names the kind of credentials that belongs to a CA name.
func describeCredentials(caName string) string {
	switch caName {
	case caNameSecret:
		return "a peer secret"
	case caNameAnonymous:
		return "no peer credentials"
	}
	return "peer certificates"
}
