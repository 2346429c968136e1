package transport

import (
	"bytes"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// maxQuotedBytes limits how much of an unrecognized response an error message includes.
const maxQuotedBytes = 200

// ErrNoServer is wrapped by the error of a call that could not connect to a server. That includes a failed TLS handshake.
var ErrNoServer = errors.New("no server")

// Malformed returns the error for a response that is not understood. It may come from a proxy, so the outcome is unknown.
func Malformed(payload []byte) error {
	return unknown(fmt.Sprintf("unexpected response %.*q", maxQuotedBytes, payload), nil)
}

func unknown(message string, cause error) error {
	return &quipu.Error{Code: quipu.CodeUnknown, Message: message, Cause: cause}
}

func notSent(cause error) error {
	return &quipu.Error{Code: quipu.CodeNotReady, Message: "not applied", Cause: cause}
}

// interruptedError is the last failure of a call that ended with its context. It matches both errors.
type interruptedError struct{ last, interruption error }

func (e *interruptedError) Error() string   { return e.last.Error() }
func (e *interruptedError) Unwrap() []error { return []error{e.last, e.interruption} }

func isTemporary(err error) bool {
	var e *quipu.Error
	return errors.As(err, &e) && e.Retryable()
}

// isTLSMismatch reports whether a server has no TLS, or an untrusted certificate.
func isTLSMismatch(err error) bool {
	return errors.Is(err, http.ErrSchemeMismatch) || errors.As(err, new(*tls.CertificateVerificationError))
}

// statusError converts an unsuccessful response to an error. It classifies Quipu's errors by problem type, and other
// responses by HTTP status.
func statusError(status int, payload []byte) error {
	var p quipu.Problem
	if json.Unmarshal(payload, &p) == nil && strings.HasPrefix(p.Type, quipu.ProblemPrefix) {
		return p.Err()
	}
	e := &quipu.Error{Message: fmt.Sprintf("status %d: %.*s", status, maxQuotedBytes, bytes.TrimSpace(payload))}
	switch {
	case status == http.StatusUnauthorized:
		e.Code = quipu.CodeUnauthenticated
	case status == http.StatusForbidden:
		e.Code = quipu.CodeForbidden
	case status == http.StatusRequestEntityTooLarge:
		e.Code = quipu.CodeTooLarge
	case status == http.StatusTooManyRequests:
		e.Code = quipu.CodeBusy
	case status < 300, status == http.StatusRequestTimeout, status >= 500:
		e.Code = quipu.CodeUnknown // a proxy may or may not have forwarded the request
	default:
		e.Code = quipu.CodeInvalid
	}
	return e
}
