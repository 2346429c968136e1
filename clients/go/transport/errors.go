package transport

import (
	"cmp"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"unicode"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// maxQuotedBytes limits how much of an unrecognized response an error message includes.
const maxQuotedBytes = 200

// ErrNoServer is wrapped by the error of a call that could not connect to a server. That includes a
// failed TLS handshake.
var ErrNoServer = errors.New("no server")

// ErrMalformed is returned by Entry.Decode for a result that it does not understand.
var ErrMalformed = errors.New("malformed result")

// ForeignError describes a complete response without Quipu's body, such as a proxy's error page.
// Whatever its status, the proxy may have forwarded the request. It is the cause of a [*quipu.Error].
type ForeignError struct {
	Status int
	// Text is the start of the body, as one line.
	Text string
}

func (e *ForeignError) Error() string { return cmp.Or(e.Text, "empty response") }

// Retryable reports whether the status is 408, 429 or 5xx.
func (e *ForeignError) Retryable() bool {
	return e.Status == http.StatusRequestTimeout || e.Status == http.StatusTooManyRequests || e.Status >= 500
}

func isForeign(err error) bool { return errors.As(err, new(*ForeignError)) }

func unknown(message string, cause error) error {
	return &quipu.Error{Code: quipu.CodeUnknown, Message: message, Cause: cause}
}

func notSent(cause error) error {
	return &quipu.Error{Code: quipu.CodeNotReady, Message: "not applied", Cause: cause}
}

// neverSent is the error of a call that ended before its first turn. failure may be nil. It
// belongs to another call, so the error only quotes it.
func neverSent(interruption, failure error) error {
	if failure == nil {
		return notSent(interruption)
	}
	return notSent(fmt.Errorf("%w while the client was backing off, after another call got: %v", interruption, failure))
}

// interruptedError is the last failure of a call that ended with its context. It matches both errors.
type interruptedError struct{ last, interruption error }

func (e *interruptedError) Error() string   { return e.last.Error() }
func (e *interruptedError) Unwrap() []error { return []error{e.last, e.interruption} }

func isTemporary(err error) bool {
	var foreign *ForeignError
	if errors.As(err, &foreign) {
		return foreign.Retryable()
	}
	var e *quipu.Error
	return errors.As(err, &e) && e.Retryable()
}

// isTLSMismatch reports whether a server has no TLS, or an untrusted certificate.
func isTLSMismatch(err error) bool {
	return errors.Is(err, http.ErrSchemeMismatch) || errors.As(err, new(*tls.CertificateVerificationError))
}

// statusError converts an unsuccessful response to an error.
//
// A problem with another status than the response's does not describe this request. For example,
// NGINX can request its page for 502 from Quipu, and send the resulting 404 problem as that page.
func statusError(status int, payload []byte) error {
	var p quipu.Problem
	if json.Unmarshal(payload, &p) == nil && p.IsQuipu() && int(p.Status) == status {
		return p.Err()
	}
	return foreignError(status, payload)
}

// foreignError returns the error for a response without Quipu's body.
func foreignError(status int, payload []byte) error {
	start := fmt.Sprintf("%.*s", maxQuotedBytes, payload)
	words := strings.FieldsFunc(start, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) })
	e := &quipu.Error{
		Message: fmt.Sprintf("status %d", status),
		Cause:   &ForeignError{Status: status, Text: strings.Join(words, " ")},
	}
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
		e.Code = quipu.CodeUnknown
	default:
		e.Code = quipu.CodeInvalid
	}
	return e
}
