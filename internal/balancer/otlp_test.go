//go:build integration

package balancer

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/quipudb/quipu/internal/testutil/poll"
)

// export describes an OTLP request. Its framing is "Content-Length", "one chunk", "small chunks" or
// "gRPC". Its size is in bytes.
type export struct {
	framing string
	size    int
}

// errRetryable marks the failures after which an OpenTelemetry SDK sends an export again.
var errRetryable = errors.New("retryable")

// sendExport sends e once, with a Test-ID header that identifies it.
func (f *fixture) sendExport(ctx context.Context, e export) error {
	id := e.framing + strconv.Itoa(e.size)
	if e.framing == "gRPC" {
		err := f.callGRPC(metadata.AppendToOutgoingContext(ctx, "Test-ID", id), e.size)
		if status.Code(err) == codes.Unavailable {
			return fmt.Errorf("%w: %w", errRetryable, err)
		}
		return err
	}
	var body io.Reader = bytes.NewReader(make([]byte, e.size))
	switch e.framing {
	case "one chunk":
		body = io.NopCloser(body) // hides the length
	case "small chunks":
		body = struct{ io.Reader }{body} // also hides WriteTo
	}
	req, _ := http.NewRequestWithContext(ctx, "POST", f.url+"/v1/metrics", body)
	req.Header.Set("Test-ID", id)
	resp, err := f.client.Do(req)
	if err != nil && ctx.Err() == nil && f.isHAProxy() && e.size > 100_000 {
		// HAProxy closes the connection if the timeout expires while it is still sending the body.
		// OTLP requires a retry then too.
		return fmt.Errorf("%w: %w", errRetryable, err)
	}
	if err != nil {
		return err
	}
	resp.Body.Close()
	switch resp.StatusCode {
	case http.StatusOK:
		return nil
	case http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return fmt.Errorf("%w: %s", errRetryable, resp.Status)
	}
	return errors.New(resp.Status)
}

// checkExports sends the exports concurrently, and retries them like an SDK until the timeout.
func (f *fixture) checkExports(timeout time.Duration, exports []export) {
	ctx, cancel := context.WithTimeout(f.t.Context(), timeout)
	defer cancel()
	var senders sync.WaitGroup
	for _, e := range exports {
		senders.Go(func() {
			err := f.sendExport(ctx, e)
			for errors.Is(err, errRetryable) {
				f.t.Logf("%+v: %v", e, err)
				time.Sleep(100 * time.Millisecond)
				err = f.sendExport(ctx, e)
			}
			if err != nil {
				f.t.Errorf("%+v: %v", e, err)
			}
		})
	}
	senders.Wait()
}

// TestExportToHungNode checks that an export below 1 MB does not wait for the long timeout if its
// first node neither reads it nor responds.
func TestExportToHungNode(t *testing.T) {
	t.Parallel()
	forEachBalancerAndTLS(t, func(t *testing.T, f *fixture) {
		var seen sync.Map
		hangOnce := func(r *http.Request) {
			if _, retried := seen.LoadOrStore(r.Header.Get("Test-ID"), true); !retried {
				<-t.Context().Done()
			}
		}
		for _, n := range f.nodes {
			n.beforeRead.Store(&hangOnce)
			n.setHandler(respondGRPC)
		}
		var exports []export
		for _, framing := range []string{"Content-Length", "one chunk", "small chunks", "gRPC"} {
			for _, size := range []int{1000, 62_000, 100_000, 999_000} {
				exports = append(exports, export{framing, size})
			}
		}
		f.checkExports(Config{}.MetricsTimeout()/2, exports)
	}, "timeout connect 500ms", "timeout connect 10s") // a busy machine is slow to finish so many handshakes at once
}

// patientChecks keeps the nodes of a busy machine from failing HAProxy's checks, which would select a shorter timeout.
var patientChecks = []string{
	"timeout connect 500ms", "timeout connect 10s", "timeout check 450ms", "timeout check 10s",
	"inter 200ms fastinter 50ms", "inter 10s fastinter 10s",
}

// TestSlowMetrics checks that scrapes and an export of 1 MB may outlast the nodes' deadline.
func TestSlowMetrics(t *testing.T) {
	t.Parallel()
	forEachBalancer(t, func(t *testing.T, f *fixture) {
		for _, n := range f.nodes {
			n.setHandler(func(w http.ResponseWriter, r *http.Request) {
				time.Sleep(Config{Deadline: time.Second}.ReadTimeout() + time.Second)
				respondGRPC(w, r)
			})
		}
		for _, path := range []string{scrapePath, "/v1/tenants/t/metrics/quotas"} {
			if status := f.send("GET", path, ""); status != http.StatusOK {
				t.Errorf("got status %d for a scrape of %s, want 200", status, path)
			}
		}

		exports := []export{{"Content-Length", 1e6}, {"one chunk", 1e6}, {"small chunks", 1e6}}
		if f.isHAProxy() { // NGINX cannot see the size of a call
			exports = append(exports, export{"gRPC", 1e6})
		}
		f.checkExports(poll.Timeout, exports)
	}, patientChecks...)
}
