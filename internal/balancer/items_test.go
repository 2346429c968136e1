//go:build integration

package balancer

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
)

// postItems sends POST /items without an Idempotency-Key, on a new connection. On a reused one, HAProxy would close
// the connection instead of responding 502.
func (f *fixture) postItems(body io.Reader) *http.Response {
	f.t.Helper()
	f.client.CloseIdleConnections()
	req, _ := http.NewRequest("POST", f.url+"/items", body)
	return f.do(req)
}

// TestItemsSizes checks that NGINX retries POST /items at any size, and HAProxy up to the size of its buffer.
func TestItemsSizes(t *testing.T) {
	forEachBalancer(t, func(t *testing.T, f *fixture) {
		for size, fitsBuffer := range map[int]bool{100: true, 61_000: true, 1 << 20: false} {
			for _, chunked := range []bool{false, true} {
				var body io.Reader = strings.NewReader(strings.Repeat("x", size))
				if chunked {
					body = io.MultiReader(body)
				}
				wantStatus, wantAttempts := http.StatusOK, int64(2)
				if f.isHAProxy() && !fitsBuffer {
					wantStatus, wantAttempts = http.StatusBadGateway, 1
				}
				attempts := f.failFirstAttempt(http.StatusOK)
				if resp := f.postItems(body); resp.StatusCode != wantStatus || attempts.Load() != wantAttempts {
					t.Errorf("%d bytes, chunked %t: got status %d after %d attempts, want %d after %d",
						size, chunked, resp.StatusCode, attempts.Load(), wantStatus, wantAttempts)
				}
			}
		}
	})
}

// TestItemsRejectedAfterRetry checks that a rejection of POST /items is marked if it follows a lost response,
// because the first attempt may have added the items.
func TestItemsRejectedAfterRetry(t *testing.T) {
	for _, status := range []int{
		http.StatusTooManyRequests, http.StatusServiceUnavailable, http.StatusInsufficientStorage,
	} {
		t.Run(fmt.Sprint(status), func(t *testing.T) {
			forEachBalancer(t, func(t *testing.T, f *fixture) {
				f.failFirstAttempt(status)
				resp := f.postItems(strings.NewReader("[]"))
				if retried := resp.Header.Get("Quipu-Retried"); resp.StatusCode != status || retried != "true" {
					t.Errorf("got status %d with Quipu-Retried %q, want %d with true", resp.StatusCode, retried, status)
				}
			})
		})
	}
}
