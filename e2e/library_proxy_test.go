//go:build integration

package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/poll"
)

// requestFault is what a scriptedProxy does to one request.
type requestFault string

// These faults do not forward the request.
const (
	lostRequest  requestFault = "lost request"
	lateRequest  requestFault = "late request" // seems lost, but scriptedProxy.finish delivers it
	proxyRefusal requestFault = "refusal"      // status 403
)

// These faults occur after the cluster has run the request.
const (
	lostResponse      requestFault = "lost response"
	truncatedResponse requestFault = "truncated response"
	gatewayTimeout    requestFault = "gateway timeout"
	refusedRetry      requestFault = "refused retry" // a load balancer lost the response, and its retry got status 403
	shortPage         requestFault = "short page"    // a page of a listing has only two elements
)

// scriptedProxy is an HTTP proxy that applies a list of faults to consecutive requests, and forwards all others.
// Unlike a faultproxy.Proxy, it knows where a request ends, so a scenario decides exactly which attempts fail.
type scriptedProxy struct {
	t           *testing.T
	url, target string
	transport   http.Transport

	mu        sync.Mutex
	faults    []requestFault
	late      []*exchange
	forwarded []*exchange // without a fault
}

// exchange is a request, and the target's response.
type exchange struct {
	request *http.Request
	body    []byte

	status  int // 0 if there was no complete response
	header  http.Header
	payload []byte
}

func startScriptedProxy(t *testing.T, target string) *scriptedProxy {
	p := &scriptedProxy{t: t, target: target}
	p.transport.MaxIdleConnsPerHost = concurrentCalls
	s := httptest.NewServer(p)
	t.Cleanup(p.transport.CloseIdleConnections)
	t.Cleanup(s.Close)
	p.url = s.URL
	return p
}

// inject sets the faults of the next requests.
func (p *scriptedProxy) inject(faults ...requestFault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.faults = faults
}

// finish checks that every fault has hit a request, and delivers the late requests.
func (p *scriptedProxy) finish() {
	p.t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.faults) > 0 {
		p.t.Errorf("no request arrived for the faults %q", p.faults)
	}
	for _, e := range p.late {
		p.deliver(e)
	}
	p.late = nil
}

// saw reports whether any request without a fault matches.
func (p *scriptedProxy) saw(matches func(*exchange) bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.ContainsFunc(p.forwarded, matches)
}

func (p *scriptedProxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		panic(http.ErrAbortHandler) // closes the connection
	}
	e := &exchange{request: r.Clone(p.t.Context()), body: body}
	switch p.nextFault(e) {
	case lostRequest, lateRequest:
		panic(http.ErrAbortHandler)
	case proxyRefusal:
		w.WriteHeader(http.StatusForbidden)
	case lostResponse:
		p.deliver(e)
		panic(http.ErrAbortHandler)
	case truncatedResponse:
		p.deliver(e)
		e.header.Set("Content-Length", fmt.Sprint(len(e.payload)))
		e.payload = e.payload[:len(e.payload)/2]
		e.respond(w)
	case gatewayTimeout:
		p.deliver(e)
		w.WriteHeader(http.StatusGatewayTimeout)
	case refusedRetry:
		p.deliver(e)
		w.Header().Set("Quipu-Retried", "true")
		w.WriteHeader(http.StatusForbidden)
	case shortPage:
		query := r.URL.Query()
		query.Set("limit", "2")
		e.request.URL.RawQuery = query.Encode()
		p.deliver(e)
		e.respond(w)
	default:
		err := p.forward(r.Context(), e)
		p.mu.Lock()
		p.forwarded = append(p.forwarded, e)
		p.mu.Unlock()
		if err != nil {
			panic(http.ErrAbortHandler)
		}
		e.respond(w)
	}
}

// nextFault returns the fault for e, or "".
func (p *scriptedProxy) nextFault(e *exchange) (fault requestFault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.faults) > 0 {
		fault, p.faults = p.faults[0], p.faults[1:]
	}
	if fault == lateRequest {
		p.late = append(p.late, e)
	}
	return fault
}

// deliver forwards a request that must succeed. It retries temporary failures.
func (p *scriptedProxy) deliver(e *exchange) {
	err := poll.Within(waitTimeout, func() error {
		err := p.forward(context.Background(), e)
		if err == nil && (e.status == http.StatusTooManyRequests || e.status >= 500) {
			return errors.New("temporary failure")
		}
		return err
	})
	if err != nil || e.status != http.StatusOK {
		p.t.Errorf("%s: got status %d, error %v: %s", e.request.URL, e.status, err, e.payload)
	}
}

// forward sends a request once, and stores the response in e.
func (p *scriptedProxy) forward(ctx context.Context, e *exchange) error {
	req, err := http.NewRequestWithContext(ctx, e.request.Method, p.target+e.request.URL.RequestURI(), bytes.NewReader(e.body))
	if err != nil {
		return err
	}
	req.Header = e.request.Header
	req.GetBody = nil // disables the transport's automatic retry
	resp, err := p.transport.RoundTrip(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if e.payload, err = io.ReadAll(resp.Body); err != nil {
		return err
	}
	e.status, e.header = resp.StatusCode, resp.Header
	return nil
}

func (e *exchange) respond(w http.ResponseWriter) {
	maps.Copy(w.Header(), e.header)
	w.WriteHeader(e.status)
	w.Write(e.payload)
}
