package peer

import (
	"bufio"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"
)

// The handshake is a mutual challenge-response exchange. It runs inside TLS if TLS is enabled.
//
//	dialer   → preamble: magic, protocol version, 32-byte nonce
//	listener → preamble with its own nonce
//	dialer   → proof
//	listener → proofAccepted and its own proof, or proofRejected
//
// A proof is derived from the token and both preambles with HMAC-SHA-256. The nonces prevent replay,
// and a different label for each side prevents reflection. The listener sends its proof only to an
// authenticated dialer. The preamble has the same layout in all protocol versions, so that each side
// can report the other's version.
const (
	magic           = "quipu-peer"
	protocolVersion = 1
	versionBytes    = 2
	nonceBytes      = 32
	preambleBytes   = len(magic) + versionBytes + nonceBytes

	proofRejected = 0
	proofAccepted = 1
)

// ErrMismatch matches errors caused by an incompatible protocol, token or TLS configuration. Retrying
// does not help until one side is reconfigured.
var ErrMismatch = errors.New("peer configuration mismatch")

// mismatchError describes a specific case of ErrMismatch.
type mismatchError string

func (m mismatchError) Error() string        { return string(m) }
func (m mismatchError) Is(target error) bool { return target == ErrMismatch }

const (
	errNotQuipu = mismatchError("remote address does not speak the Quipu peer protocol")
	errNotTLS   = mismatchError("this node uses TLS, but the peer does not")
	errUsesTLS  = mismatchError("the peer uses TLS, but this node does not")
	errToken    = mismatchError("peer secret mismatch")
)

// session is an authenticated connection.
type session struct {
	conn      net.Conn   // TCP
	stream    net.Conn   // conn, or the TLS connection over it
	tlsBuffer *tlsBuffer // between stream and conn; nil without TLS
	in        frameReader
	tagger    tagger // for outgoing frames
}

// write sends one frame synchronously. It is used for hellos, calls and their responses.
func (s *session) write(kind uint8, payload []byte) error {
	frame := s.tagger.appendHeader(make([]byte, 0, headerBytes+len(payload)), kind, payload)
	_, err := s.stream.Write(append(frame, payload...))
	return err
}

func newPreamble() []byte {
	b := make([]byte, preambleBytes)
	copy(b, magic)
	binary.BigEndian.PutUint16(b[len(magic):], protocolVersion)
	rand.Read(b[len(magic)+versionBytes:]) // never fails (crypto/rand)
	return b
}

func readPreamble(r io.Reader) ([]byte, error) {
	b := make([]byte, preambleBytes)
	// Read the magic separately, because a client of another protocol may send less than a full
	// preamble and then wait.
	n, err := io.ReadFull(r, b[:len(magic)])
	switch {
	case n > 0 && (b[0] == tlsAlert[0] || b[0] == tlsHandshake):
		return nil, errUsesTLS
	case err != nil:
		return nil, err
	case string(b[:n]) != magic:
		return nil, errNotQuipu
	}
	_, err = io.ReadFull(r, b[n:])
	return b, err
}

// tlsHandshake is the first byte of a TLS connection. tlsAlert is a complete handshake_failure alert.
const (
	tlsHandshake = 0x16
	tlsAlert     = "\x15\x03\x03\x00\x02\x02\x28"
)

// startTLS runs the TLS handshake. If the peer does not speak TLS, startTLS sends it an alert so that
// both sides can report the mismatch.
func startTLS(c *tls.Conn) (net.Conn, error) {
	err := c.Handshake()
	var record tls.RecordHeaderError
	if errors.As(err, &record) {
		io.WriteString(c.NetConn(), tlsAlert)
		return nil, errNotTLS
	}
	return c, classifyTLSError(err)
}

// alertExpired is certificate_expired (RFC 8446, section 6.2). A peer also sends it for a certificate
// that is not yet valid.
const alertExpired = tls.AlertError(45)

// classifyTLSError converts a certificate rejection by either side into a mismatchError. It makes an
// exception for a certificate that may be not yet valid, because a later retry can succeed.
func classifyTLSError(err error) error {
	var verification *tls.CertificateVerificationError
	var invalid x509.CertificateInvalidError
	var op *net.OpError
	switch {
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired && time.Now().Before(invalid.Cert.NotBefore):
		return fmt.Errorf("peer's certificate is not valid yet, or this node's clock is wrong: %w", err)
	case errors.As(err, &verification):
		return mismatchError("this node rejected the peer's certificate: " + err.Error())
	case !errors.As(err, &op) || op.Op != "remote error":
		return err
	case op.Err.Error() == alertExpired.Error():
		return fmt.Errorf("this node's certificate is not valid according to the peer's clock: %w", err)
	}
	return mismatchError("peer rejected this node's certificate: " + op.Err.Error())
}

func checkVersion(preamble []byte) error {
	if v := binary.BigEndian.Uint16(preamble[len(magic):]); v != protocolVersion {
		return mismatchError(fmt.Sprintf("peer uses protocol version %d, but this node uses version %d", v, protocolVersion))
	}
	return nil
}

// secrets holds a connection's proofs and frame keys, derived from the token and both preambles.
type secrets struct{ dialerProof, listenerProof, dialerKey, listenerKey []byte }

func newSecrets(token string, dialer, listener []byte) secrets {
	derive := func(key []byte, parts ...[]byte) []byte {
		h := hmac.New(sha256.New, key)
		for _, p := range parts {
			h.Write(p)
		}
		return h.Sum(nil)
	}
	master := derive([]byte(token), dialer, listener)
	s := secrets{
		dialerProof:   derive(master, []byte("dialer's proof")),
		listenerProof: derive(master, []byte("listener's proof")),
	}
	if token != "" {
		s.dialerKey = derive(master, []byte("dialer's frames"))
		s.listenerKey = derive(master, []byte("listener's frames"))
	}
	return s
}

func dialerHandshake(stream net.Conn, token string) (*session, error) {
	local := newPreamble()
	if _, err := stream.Write(local); err != nil {
		return nil, err
	}
	remote, err := readPreamble(stream)
	if err != nil {
		// In TLS 1.3 the server verifies the client's certificate after the client has finished its
		// handshake, so a rejection surfaces on this first read.
		return nil, classifyTLSError(err)
	}
	if err := checkVersion(remote); err != nil {
		return nil, err
	}
	s := newSecrets(token, local, remote)
	if _, err := stream.Write(s.dialerProof); err != nil {
		return nil, err
	}
	var response [1 + sha256.Size]byte
	if _, err := io.ReadFull(stream, response[:1]); err != nil {
		return nil, err
	}
	if response[0] != proofAccepted {
		return nil, errToken
	}
	if _, err := io.ReadFull(stream, response[1:]); err != nil {
		return nil, err
	}
	if !hmac.Equal(response[1:], s.listenerProof) {
		return nil, errToken
	}
	return newSession(stream, s.dialerKey, s.listenerKey), nil
}

func listenerHandshake(stream net.Conn, token string) (*session, error) {
	remote, err := readPreamble(stream)
	if err != nil {
		if errors.Is(err, errUsesTLS) {
			io.WriteString(stream, magic) // lets the dialer detect that this node does not use TLS
		}
		return nil, err
	}
	local := newPreamble()
	if _, err := stream.Write(local); err != nil {
		return nil, err
	}
	if err := checkVersion(remote); err != nil {
		return nil, err
	}
	s := newSecrets(token, remote, local)
	var proof [sha256.Size]byte
	if _, err := io.ReadFull(stream, proof[:]); err != nil {
		return nil, err
	}
	if !hmac.Equal(proof[:], s.dialerProof) {
		stream.Write([]byte{proofRejected})
		return nil, errToken
	}
	if _, err := stream.Write(append([]byte{proofAccepted}, s.listenerProof...)); err != nil {
		return nil, err
	}
	return newSession(stream, s.listenerKey, s.dialerKey), nil
}

func newSession(stream net.Conn, sendKey, receiveKey []byte) *session {
	s := &session{
		conn: stream, stream: stream, tagger: newTagger(sendKey),
		in: frameReader{r: bufio.NewReaderSize(stream, readBufferBytes), tagger: newTagger(receiveKey)},
	}
	if t, ok := stream.(*tls.Conn); ok {
		s.tlsBuffer = t.NetConn().(*tlsBuffer)
		s.conn = s.tlsBuffer.Conn
	}
	return s
}

// clearDeadline removes the handshake deadline.
func (s *session) clearDeadline() { s.conn.SetDeadline(time.Time{}) }
