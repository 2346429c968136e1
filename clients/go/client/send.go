package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/cenkalti/backoff/v5"

	"github.com/quipudb/quipu/clients/go/quipu"
)

const (
	initialBackoff = 10 * time.Millisecond
	maxBackoff     = time.Second
	// maxResponseBytes limits the response body. The response to a full batch is under 4 MiB.
	maxResponseBytes = 64 << 20
	// maxQuotedBytes limits how much of an unrecognized response body an error message includes.
	maxQuotedBytes = 200
)

// request is one call, which may take several attempts.
type request struct {
	method, path string
	body         []byte
	key          string // Idempotency-Key header, if not empty
	// stale is true for a stale read, whose Age header must be checked.
	stale bool
	// readOnly is true if the request contains no writes.
	readOnly bool
	// idempotent is true if the request is safe to deliver twice, for example because each write has a
	// request ID.
	idempotent bool
	// deduplicated is true if the server recognizes a repeated write by its content. Like a key, that allows a load
	// balancer to retry the request.
	deduplicated bool
	// handleResponse returns nil on success, an *attemptError if a retry may succeed, or any other
	// error to fail the call. maybeApplied is true if an earlier attempt has an unknown outcome.
	handleResponse func(status int, payload []byte, maybeApplied bool) error
}

// attemptError is a failure of one attempt, after which the call may be retried.
type attemptError struct {
	err error
	// unknown is true if the attempt may have been applied.
	unknown bool
	// dialFailed is true if no connection was established.
	dialFailed bool
	// tlsMismatch is true if the server has no TLS or an untrusted certificate. It implies dialFailed.
	tlsMismatch bool
	// retryAfter is the delay from the Retry-After header, or 0.
	retryAfter time.Duration
}

func (e *attemptError) Error() string { return e.err.Error() }
func (e *attemptError) Unwrap() error { return e.err }

// send tries each server in turn until it gets a final response, a retry would be unsafe, or the call
// times out. It backs off after each full round of servers.
func (c *Client) send(ctx context.Context, r *request) error {
	ctx, cancel := context.WithTimeout(ctx, c.config.Timeout)
	defer cancel()
	maybeApplied := false
	dialFailures, tlsMismatches := 0, 0 // consecutive
	var cause error                     // the attempt error to report
	delays := backoff.ExponentialBackOff{
		InitialInterval: initialBackoff, MaxInterval: maxBackoff, Multiplier: 2, RandomizationFactor: 0.5,
	}
	for attempt := 1; ; attempt++ {
		index := c.current.Load()
		err := c.attempt(ctx, c.servers[int(index)%len(c.servers)], r, &maybeApplied)
		var attemptErr *attemptError
		if !errors.As(err, &attemptErr) {
			if e := (*quipu.Error)(nil); maybeApplied && errors.As(err, &e) {
				return c.finalError(err, maybeApplied) // err does not cover the earlier attempts
			}
			return err
		}

		// The attempt failed temporarily. Decide whether to retry.
		maybeApplied = maybeApplied || attemptErr.unknown && !r.readOnly
		dialFailures = countStreak(dialFailures, attemptErr.dialFailed)
		tlsMismatches = countStreak(tlsMismatches, attemptErr.tlsMismatch)
		// Prefer the error from a reachable server, unless every server has since become unreachable.
		if cause == nil || !attemptErr.dialFailed || dialFailures >= len(c.servers) {
			cause = attemptErr.err
		}
		finalErr := c.finalError(cause, maybeApplied)
		switch {
		case attemptErr.unknown && !r.idempotent:
			return finalErr
		case dialFailures >= len(c.servers) && c.config.FailFast:
			return finalErr
		case tlsMismatches >= len(c.servers) && !maybeApplied: // waiting does not fix a configuration
			return finalErr
		}
		// Switch to the next server, unless a concurrent call already has.
		c.current.CompareAndSwap(index, index+1)
		wait := time.Duration(0)
		if attempt%len(c.servers) == 0 {
			wait = max(delays.NextBackOff(), min(attemptErr.retryAfter, maxBackoff))
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return finalErr
		}
		if c.config.OnRetry != nil {
			c.config.OnRetry(attemptErr.err)
		}
		if ctx.Err() != nil {
			return finalErr
		}
	}
}

// countStreak returns n+1 if the streak continues, and otherwise 0.
func countStreak(n int, continues bool) int {
	if continues {
		return n + 1
	}
	return 0
}

// finalError converts an attempt's error into an error with the correct outcome for the whole
// call.
func (c *Client) finalError(err error, maybeApplied bool) error {
	var e *quipu.Error
	hasCode := errors.As(err, &e)
	switch {
	case maybeApplied && (!hasCode || e.Outcome() != quipu.Unknown):
		return &quipu.Error{Code: quipu.CodeUnknown, Cause: err}
	case hasCode:
		return err
	default:
		return &quipu.Error{Code: quipu.CodeNotReady, Message: "not applied", Cause: err}
	}
}

// attempt sends r to one server. It returns an *attemptError if a retry may succeed. It sets
// *maybeApplied if a load balancer reports an earlier attempt of its own.
func (c *Client) attempt(ctx context.Context, server string, r *request, maybeApplied *bool) error {
	ctx, cancel := context.WithTimeout(ctx, c.config.AttemptTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, r.method, server+r.path, bytes.NewReader(r.body))
	if err != nil {
		return quipu.Invalid("request", "cannot be created: %v", err)
	}
	// Stop net/http from silently retrying a request that has an Idempotency-Key, which would hide that
	// the first attempt may have been applied. It retries only if it can recreate the body.
	req.GetBody = nil
	if r.key != "" && len(r.body) == 0 {
		req.Body = io.NopCloser(http.NoBody)
	}
	if len(r.body) > 0 {
		req.Header.Set("Content-Type", "application/json")
	}
	if r.key != "" {
		key := r.key
		if key[0] == '"' {
			key = `"` + key + `"` // the server removes one pair of quotes
		}
		req.Header.Set("Idempotency-Key", key)
	}
	resp, err := c.roundTrip(server, req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	payload, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	if err != nil {
		return &attemptError{err: fmt.Errorf("incomplete response from %s: %w", server, err), unknown: true}
	}
	if age, _ := strconv.Atoi(resp.Header.Get("Age")); r.stale && time.Duration(age)*time.Second > c.maxAge {
		message := fmt.Sprintf("data from %s is up to %ds old: the limit is %v", server, age, c.maxAge)
		return &attemptError{err: &quipu.Error{Code: quipu.CodeNotReady, Message: message}}
	}
	if (r.key != "" || r.deduplicated) && resp.Header.Get("Quipu-Retried") != "" {
		*maybeApplied = true // a rejection describes only the load balancer's last attempt
	}
	err = r.handleResponse(resp.StatusCode, payload, *maybeApplied)
	if attemptErr := (*attemptError)(nil); errors.As(err, &attemptErr) {
		if n, perr := strconv.Atoi(resp.Header.Get("Retry-After")); perr == nil && n > 0 {
			attemptErr.retryAfter = time.Duration(n) * time.Second
		}
	}
	return err
}

// statusError converts an unsuccessful response to an error. It classifies Quipu's errors by problem
// type, and other responses by HTTP status. cause is the decoding error of a 200 response.
func statusError(status int, payload []byte, cause error) error {
	var p quipu.Problem
	if json.Unmarshal(payload, &p) == nil && strings.HasPrefix(p.Type, quipu.ProblemPrefix) {
		if p.Type == quipu.ProblemNotFound {
			return quipu.Invalid("path", "was not found: %s", p.Detail)
		}
		e := &quipu.Error{Code: codeOf(p.Type), Message: p.Detail, Field: p.Field}
		if p.Type == quipu.ProblemRejected {
			e.Code = quipu.CodeInvalid
		}
		if e.Retryable() {
			return &attemptError{err: e, unknown: e.Code == quipu.CodeUnknown}
		}
		return e
	}
	text := strings.TrimSpace(string(payload[:min(len(payload), maxQuotedBytes)]))
	switch {
	case status == http.StatusUnauthorized:
		return &quipu.Error{Code: quipu.CodeUnauthenticated, Message: fmt.Sprintf("status %d: %s", status, text)}
	case status == http.StatusForbidden:
		return &quipu.Error{Code: quipu.CodeForbidden, Message: fmt.Sprintf("status %d: %s", status, text)}
	case status == http.StatusTooManyRequests:
		return &attemptError{err: &quipu.Error{Code: quipu.CodeBusy, Message: text}}
	case status == http.StatusOK:
		return &attemptError{err: cause, unknown: true}
	case status >= 500:
		// The error comes from a proxy, which may or may not have forwarded the request.
		return &attemptError{err: fmt.Errorf("status %d: %s", status, text), unknown: true}
	default:
		return &quipu.Error{Code: quipu.CodeInvalid, Message: fmt.Sprintf("status %d: %s", status, text)}
	}
}

// readQuery returns the query for a route that supports stale reads.
func (c *Client) readQuery() url.Values {
	if c.stale {
		return url.Values{"consistency": {"stale"}}
	}
	return url.Values{}
}

// getJSON sends a GET request and decodes the body into response, unless response is nil.
func (c *Client) getJSON(ctx context.Context, path string, query url.Values, response any) error {
	if len(query) > 0 {
		path += "?" + query.Encode()
	}
	return c.send(ctx, &request{method: http.MethodGet, path: path, stale: query.Has("consistency"), readOnly: true, idempotent: true,
		handleResponse: func(status int, payload []byte, _ bool) error {
			return decodeResponse(path, status, payload, response)
		}})
}

// expectOK handles a response whose body is not needed.
func expectOK(status int, payload []byte, _ bool) error {
	return decodeResponse("", status, payload, nil)
}

// decodeResponse decodes a successful response into response, unless response is nil. It converts any other response
// to an error.
func decodeResponse(path string, status int, payload []byte, response any) error {
	if status != http.StatusOK {
		return statusError(status, payload, nil)
	}
	if response == nil {
		return nil
	}
	if err := json.Unmarshal(payload, response); err != nil {
		return statusError(status, nil, fmt.Errorf("decode response to %s: %w", path, err))
	}
	return nil
}
