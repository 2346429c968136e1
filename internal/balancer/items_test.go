//go:build integration

package balancer

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
)

// postItems sends POST /items without an Idempotency-Key. The status is 0 if the connection fails.
func (f *fixture) postItems(body io.Reader) (status int, header http.Header) {
	resp, err := f.client.Post(f.url+"/items", "application/json", body)
	if err != nil {
		return 0, nil
	}
	resp.Body.Close()
	return resp.StatusCode, resp.Header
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
				attempts := f.failFirstAttempt(http.StatusOK)
				status, _ := f.postItems(body)
				wantAttempts, statusOK := int64(2), status == http.StatusOK
				if f.isHAProxy() && !fitsBuffer {
					wantAttempts, statusOK = 1, isLostResponse(status)
				}
				if !statusOK || attempts.Load() != wantAttempts {
					t.Errorf("%d bytes, chunked %t: got status %d after %d attempts, want %d attempts",
						size, chunked, status, attempts.Load(), wantAttempts)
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
				got, header := f.postItems(strings.NewReader("[]"))
				if retried := header.Get("Quipu-Retried"); got != status || retried != "true" {
					t.Errorf("got status %d with Quipu-Retried %q, want %d with true", got, retried, status)
				}
			})
		})
	}
}
