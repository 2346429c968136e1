package client

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// newHTTPClient returns the HTTP client for config. It never follows a redirect, which could take the
// token to another host.
func newHTTPClient(config *Config) *http.Client {
	var client http.Client
	if config.HTTPClient != nil {
		client = *config.HTTPClient
	} else {
		client.Transport = &http.Transport{
			Proxy:               proxyFunc(config.Token != "", http.ProxyFromEnvironment),
			DialContext:         (&net.Dialer{Timeout: 2 * time.Second, KeepAlive: 15 * time.Second}).DialContext,
			TLSClientConfig:     config.TLS.Clone(),
			TLSHandshakeTimeout: 5 * time.Second,
			MaxIdleConnsPerHost: 1024,
			IdleConnTimeout:     60 * time.Second,
			DisableCompression:  true,
		}
	}
	client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &client
}

// proxyFunc wraps proxy so that it skips the requests in which a proxy could read the token.
func proxyFunc(hasToken bool, proxy func(*http.Request) (*url.URL, error)) func(*http.Request) (*url.URL, error) {
	return func(req *http.Request) (*url.URL, error) {
		if hasToken && req.URL.Scheme != "https" {
			return nil, nil
		}
		return proxy(req)
	}
}

// validateSecurity checks Token and TLS. Its errors never include the token.
func (c *Config) validateSecurity() error {
	if strings.ContainsFunc(c.Token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return quipu.Invalid("token", "must contain only visible ASCII characters, without spaces or line breaks")
	}
	if c.TLS != nil && c.HTTPClient != nil {
		return quipu.Invalid("TLS", "cannot be combined with HTTPClient: set TLSClientConfig in its transport instead")
	}
	return nil
}

// roundTrip sends req with the client's token. If it gets no response, it returns an *attemptError.
func (c *Client) roundTrip(server string, req *http.Request) (*http.Response, error) {
	if c.authorization != nil {
		req.Header.Set("Authorization", *c.authorization)
	}
	// A failed TLS handshake has no error type of its own, so observe whether the transport got as far
	// as a connection. A custom transport may report nothing, and the outcome is then unknown.
	var connecting, connected atomic.Bool
	resp, err := c.http.Do(req.WithContext(httptrace.WithClientTrace(req.Context(), &httptrace.ClientTrace{
		GetConn: func(string) { connecting.Store(true) },
		GotConn: func(httptrace.GotConnInfo) { connected.Store(true) },
	})))
	if err == nil {
		return resp, nil
	}
	if u, ok := errors.AsType[*url.Error](err); ok {
		err = u.Err // the wrapper only repeats the method and URL
	}
	op, isOpError := errors.AsType[*net.OpError](err)
	if connected.Load() || !connecting.Load() && (!isOpError || op.Op != "dial") {
		return nil, &attemptError{err: fmt.Errorf("no response from %s: %w", server, err), unknown: true}
	}
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	return nil, &attemptError{
		err: fmt.Errorf("%w at %s: %w", ErrNoServer, server, err), dialFailed: true,
		tlsMismatch: untrusted || errors.Is(err, http.ErrSchemeMismatch),
	}
}

// Send makes a request without a body to a route that has no method in this package, such as
// GET /v1/backup. It returns the first response, whose body the caller must close. The statuses 401
// and 403 are returned as errors, like those of other calls.
//
// Send tries each server once, but sends a request other than GET to at most one server. It ignores
// Config.Timeout and Config.AttemptTimeout.
func (c *Client) Send(ctx context.Context, method, path string) (*http.Response, error) {
	if !strings.HasPrefix(path, "/") { // otherwise path could change the host
		return nil, quipu.Invalid("path", "must start with a slash")
	}
	var errs []error
	for _, server := range c.servers {
		req, err := http.NewRequestWithContext(ctx, method, server+path, nil)
		if err != nil {
			return nil, quipu.Invalid("request", "cannot be created: %v", err)
		}
		resp, err := c.roundTrip(server, req)
		if failure, ok := errors.AsType[*attemptError](err); ok {
			if failure.unknown && method != http.MethodGet {
				message := "the outcome is unknown"
				return nil, &quipu.Error{Code: quipu.CodeUnknown, Message: message, Cause: failure.err}
			}
			errs = append(errs, failure.err)
			continue
		}
		if resp.StatusCode != http.StatusUnauthorized && resp.StatusCode != http.StatusForbidden {
			return resp, nil
		}
		defer resp.Body.Close()
		payload, _ := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes)) // the status is enough
		return nil, statusError(resp.StatusCode, payload, nil)
	}
	return nil, c.finalError(errors.Join(errs...), false /* maybeApplied */)
}
