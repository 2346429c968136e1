package measure

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"
)

// ErrBusy is the error for a response with the status 429.
var ErrBusy = errors.New("the server is busy")

// httpClient keeps a connection open for each concurrent sender of a benchmark.
var httpClient = &http.Client{Timeout: 2 * time.Minute, Transport: &http.Transport{MaxIdleConnsPerHost: 1024}}

// Request sends an HTTP request and returns the body of the response. Any status other than 200 is an error. header may
// be nil. If it sets Accept-Encoding, the body is not decompressed.
func Request(ctx context.Context, method, url string, header http.Header, body []byte) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if header != nil {
		req.Header = header
	}
	resp, err := httpClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	response, err := io.ReadAll(resp.Body)
	switch {
	case err != nil || resp.StatusCode == http.StatusOK:
		return response, err
	case resp.StatusCode == http.StatusTooManyRequests:
		return nil, fmt.Errorf("%s %s: %w: %.300q", method, url, ErrBusy, response)
	default:
		return nil, fmt.Errorf("%s %s: %s: %.300q", method, url, resp.Status, response)
	}
}

// WriteCPUProfile profiles the node at an HTTP address for d, rounded down to seconds, and writes the profile to path.
func WriteCPUProfile(ctx context.Context, addr, path string, d time.Duration) error {
	profile, err := Request(ctx, http.MethodGet, fmt.Sprintf("http://%s/debug/pprof/profile?seconds=%d", addr, d/time.Second), nil, nil)
	if err != nil {
		return err
	}
	return os.WriteFile(path, profile, 0o644)
}
