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

// The handshake, within TLS if there is TLS:
//
//	dialer   → opening: magic, protocol version, 32 random bytes
//	listener → opening: the same, with its own random bytes
//	dialer   → proof
//	listener → 1 and its proof, or 0 if the dialer's proof was wrong
//
// A proof is an HMAC-SHA-256 over both openings under the token, of which each
// side has its own form: nobody can show again what he has heard, nor send a
// proof back to where it came from. The listener shows nothing to whom it does
// not know. Openings have the same form in all versions, so that each side can
// say which version the other speaks.
const (
	magic           = "quipu-peer"
	protocolVersion = 1
	openingBytes    = len(magic) + 2 + sha256.Size
)

// ErrMismatch: the other side answered, and will never be understood as both are
// set up now. Each case has its own words.
var ErrMismatch = errors.New("the other side is set up otherwise")

type mismatch string

func (m mismatch) Error() string        { return string(m) }
func (m mismatch) Is(target error) bool { return target == ErrMismatch }

const (
	errNotQuipu = mismatch("the other side speaks another protocol")
	errNotTLS   = mismatch("the other side does not use TLS")
	errUsesTLS  = mismatch("the other side uses TLS, this node does not")
	errToken    = mismatch("the other side has another peer token")
)

// session is a connection on which both sides have proved themselves.
type session struct {
	conn    net.Conn // TCP
	inner   net.Conn // conn, or the TLS connection over it
	records *records // between the two; nil without TLS
	in      frameReader
	seal    sealer // of frames sent
}

// write sends one frame, for the exchanges that begin a connection.
func (s *session) write(kind uint8, payload []byte) error {
	frame := s.seal.appendHeader(make([]byte, 0, headerBytes+len(payload)), kind, payload)
	_, err := s.inner.Write(append(frame, payload...))
	return err
}

func newOpening() []byte {
	b := make([]byte, openingBytes)
	binary.BigEndian.PutUint16(b[copy(b, magic):], protocolVersion)
	rand.Read(b[len(magic)+2:]) // never fails (crypto/rand)
	return b
}

func readOpening(r io.Reader) ([]byte, error) {
	b := make([]byte, openingBytes)
	// The magic alone first: who speaks another protocol may send less than an
	// opening and wait.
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

// tlsHandshake begins a TLS connection; tlsAlert ends one that failed.
const (
	tlsHandshake = 0x16
	tlsAlert     = "\x15\x03\x03\x00\x02\x02\x28"
)

// startTLS finds out whether the other side uses TLS at all, and tells it in
// plain words if it does not.
func startTLS(c *tls.Conn) (net.Conn, error) {
	err := c.Handshake()
	var record tls.RecordHeaderError
	if errors.As(err, &record) {
		io.WriteString(c.NetConn(), tlsAlert)
		return nil, errNotTLS
	}
	return c, judgeCertificate(err)
}

// alertExpired is what the other side answers to a certificate that is not valid at
// its time (RFC 8446, 6.2).
const alertExpired = tls.AlertError(45)

// judgeCertificate makes a mismatch of an error that says that one side does not
// accept the other's certificate. It is none where waiting may help: a certificate
// that is not valid yet, by either clock.
func judgeCertificate(err error) error {
	var verification *tls.CertificateVerificationError
	var invalid x509.CertificateInvalidError
	var op *net.OpError
	switch {
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired && time.Now().Before(invalid.Cert.NotBefore):
		return fmt.Errorf("the other side's certificate is not valid yet, or this node's clock is wrong: %w", err)
	case errors.As(err, &verification):
		return mismatch("this node does not accept the other side's certificate: " + err.Error())
	case !errors.As(err, &op) || op.Op != "remote error":
		return err
	case op.Err.Error() == alertExpired.Error():
		return fmt.Errorf("by the other side's clock this node's certificate is not valid: %w", err)
	}
	return mismatch("the other side does not accept this node's certificate: " + op.Err.Error())
}

func judgeVersion(opening []byte) error {
	if v := binary.BigEndian.Uint16(opening[len(magic):]); v != protocolVersion {
		return mismatch(fmt.Sprintf("the other side speaks version %d of the peer protocol, this node version %d", v, protocolVersion))
	}
	return nil
}

// secrets of a connection, made from the token and both openings.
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

func dialerHandshake(inner net.Conn, token string) (*session, error) {
	mine := newOpening()
	if _, err := inner.Write(mine); err != nil {
		return nil, err
	}
	theirs, err := readOpening(inner)
	if err != nil {
		// With TLS 1.3 the listener judges the dialer's certificate after the dialer's
		// part of that handshake has ended.
		return nil, judgeCertificate(err)
	}
	if err := judgeVersion(theirs); err != nil {
		return nil, err
	}
	s := newSecrets(token, mine, theirs)
	if _, err := inner.Write(s.dialerProof); err != nil {
		return nil, err
	}
	var answer [1 + sha256.Size]byte
	if _, err := io.ReadFull(inner, answer[:1]); err != nil {
		return nil, err
	}
	if answer[0] != 1 {
		return nil, errToken
	}
	if _, err := io.ReadFull(inner, answer[1:]); err != nil {
		return nil, err
	}
	if !hmac.Equal(answer[1:], s.listenerProof) {
		return nil, errToken
	}
	return newSession(inner, s.dialerKey, s.listenerKey), nil
}

func listenerHandshake(inner net.Conn, token string) (*session, error) {
	theirs, err := readOpening(inner)
	if err != nil {
		if errors.Is(err, errUsesTLS) {
			io.WriteString(inner, magic) // this tells it that this node does not
		}
		return nil, err
	}
	mine := newOpening()
	if _, err := inner.Write(mine); err != nil {
		return nil, err
	}
	if err := judgeVersion(theirs); err != nil {
		return nil, err
	}
	s := newSecrets(token, theirs, mine)
	var proof [sha256.Size]byte
	if _, err := io.ReadFull(inner, proof[:]); err != nil {
		return nil, err
	}
	if !hmac.Equal(proof[:], s.dialerProof) {
		inner.Write([]byte{0})
		return nil, errToken
	}
	if _, err := inner.Write(append([]byte{1}, s.listenerProof...)); err != nil {
		return nil, err
	}
	return newSession(inner, s.listenerKey, s.dialerKey), nil
}

func newSession(inner net.Conn, sendKey, receiveKey []byte) *session {
	s := &session{
		conn: inner, inner: inner, seal: newSealer(sendKey),
		in: frameReader{r: bufio.NewReaderSize(inner, readBufferBytes), seal: newSealer(receiveKey)},
	}
	if t, ok := inner.(*tls.Conn); ok {
		s.records = t.NetConn().(*records)
		s.conn = s.records.Conn
	}
	return s
}

// noDeadline ends the time limit of the handshake.
func (s *session) noDeadline() { s.conn.SetDeadline(time.Time{}) }
