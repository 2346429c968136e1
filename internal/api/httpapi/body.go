package httpapi

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"

	"github.com/klauspost/compress/gzip"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpconn"
	"github.com/quipudb/quipu/internal/limit"
)

// This file reads the bodies of requests, within the memory budget.

// errBodyIncomplete means that the body did not arrive within Config.ReadTimeout, or that the connection ended first.
// The client may retry.
var errBodyIncomplete = &quipu.Error{
	Code:    quipu.CodeDeadline,
	Field:   "body",
	Message: "the body timed out or was cut off; nothing was applied",
}

// errAbandoned means that the client gave up before the node read its request. Only a client that has closed just the
// sending side of its connection can still receive it.
var errAbandoned = &quipu.Error{
	Code:    quipu.CodeDeadline,
	Message: "the client closed the connection; nothing was applied; keep it open until the response arrives",
}

var errBodyTooLarge = &quipu.Error{
	Code: quipu.CodeTooLarge, Field: "body", Message: fmt.Sprintf("body is larger than %d bytes", limit.BodyBytes),
}

var errContentTooLarge = &quipu.Error{
	Code: quipu.CodeTooLarge, Field: "body", Message: errBodyTooLarge.Message + " after decompression",
}

// byteOrderMark starts the UTF-8 of many Windows programs. RFC 8259 allows a JSON parser to ignore it.
var byteOrderMark = []byte("\uFEFF")

// readBody reads a JSON body, and reserves the memory to decode and execute it.
func readBody(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	body, err := readContent(w, r)
	if err != nil {
		return nil, err
	}
	return bytes.TrimPrefix(body, byteOrderMark), httpconn.AccountOf(r).Reserve(decodedBytes(body))
}

// readContent reads a body in any format, and undoes its Content-Encoding.
func readContent(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	encoding := strings.ToLower(strings.Join(r.Header["Content-Encoding"], ","))
	if encoding != "" && encoding != "identity" && encoding != "gzip" {
		w.Header().Set("Accept-Encoding", "gzip") // RFC 9110, section 12.5.3
		return nil, unsupportedMedia("Content-Encoding must be gzip or absent, not %.64q", encoding)
	}
	body, err := readRawBody(w, r, r.ContentLength)
	if err != nil || encoding != "gzip" || len(body) == 0 {
		return body, err
	}
	return gunzip(httpconn.AccountOf(r), body)
}

// readRawBody reads a body as it was sent, and fails if the client has given up. See readAll for length.
func readRawBody(w http.ResponseWriter, r *http.Request, length int64) ([]byte, error) {
	account := httpconn.AccountOf(r)
	account.Stalled()
	body, err := readAll(account, http.MaxBytesReader(w, r.Body, limit.BodyBytes), length)
	account.Working()
	if out, ok := w.(*httpconn.ResponseWriter); ok {
		out.RecordRequestBody(len(body))
	}
	if err == nil {
		account.BodyRead(len(body))
	}
	// net/http cancels the request if reading from the connection fails. Its error may not show that: a timeout at the
	// end of a chunked body looks like a malformed trailer.
	if errors.Is(err, quipu.ErrInvalid) && r.Context().Err() != nil {
		return body, errBodyIncomplete
	}
	// The end of a connection arrives after its data, so it may not have been visible before the body was read.
	if err == nil && httpconn.Abandoned(r) {
		return body, errAbandoned
	}
	return body, err
}

// readAll reads a body of the given length, which is negative if unknown. The buffer doubles as data arrives,
// so that a header alone reserves little. Beyond smallBodyBytes, a body of known length is reserved at once.
// Concurrent uploads then wait their turn, instead of each holding a part of the memory. If the body is longer
// than length, the result has one extra byte.
func readAll(account httpconn.Account, in io.Reader, length int64) ([]byte, error) {
	const firstBytes, smallBodyBytes = 4 << 10, 32 << 10
	maxSize := limit.BodyBytes + 1 // the extra byte reveals the end, or an oversized body
	if length >= 0 {
		maxSize = int(min(length, limit.BodyBytes)) + 1
	}
	var body []byte
	for len(body) < maxSize {
		if len(body) == cap(body) {
			size := max(2*cap(body), firstBytes)
			if size >= maxSize-1 || size > smallBodyBytes && length >= 0 {
				size = maxSize
			}
			if err := account.Reserve((size - cap(body)) * bodyFactor); err != nil {
				return nil, err
			}
			body = append(make([]byte, 0, size), body...)
		}
		n, err := in.Read(body[len(body):cap(body)])
		body = body[:len(body)+n]
		if err != nil {
			return body, bodyError(err)
		}
	}
	return body, nil
}

// bodyError converts an error from reading a request body to an API error. It returns nil for io.EOF.
func bodyError(err error) error {
	var tooLarge *http.MaxBytesError
	switch {
	case errors.Is(err, io.EOF):
		return nil
	case errors.As(err, &tooLarge):
		return errBodyTooLarge
	case errors.Is(err, os.ErrDeadlineExceeded):
		return errBodyIncomplete
	default:
		return quipu.Invalid("body", "cannot be read: %v", err)
	}
}

// gunzip decompresses a body, up to the same limit as for an uncompressed body.
func gunzip(account httpconn.Account, compressed []byte) ([]byte, error) {
	const decompressorBytes = 64 << 10
	if err := account.Reserve(decompressorBytes); err != nil {
		return nil, err
	}
	in, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		return nil, quipu.Invalid("body", "is not gzip: %v", err)
	}
	body, err := readAll(account, http.MaxBytesReader(nil, in, limit.BodyBytes), -1)
	if errors.Is(err, quipu.ErrTooLarge) {
		return nil, errContentTooLarge
	}
	return body, err
}
