package supervisor

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"
)

const maxResponseBytes = 1 << 20

// newHTTPClient returns a client for local processes, which ignores proxy settings. It reuses its
// connection, so that a node at its connection limit still passes health checks.
func newHTTPClient() *http.Client {
	return &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 1, DisableCompression: true}}
}

// get returns the body of the response to a GET request. Unless the status is 200, it returns an error that includes
// the body.
func get(ctx context.Context, client *http.Client, timeout time.Duration, addr, path string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr+path, nil)
	if err != nil {
		return nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", resp.Status, bytes.TrimSpace(body))
	}
	return body, err
}

// getJSON is like get, but decodes the body.
func getJSON[T any](ctx context.Context, client *http.Client, timeout time.Duration, addr, path string) (*T, error) {
	body, err := get(ctx, client, timeout, addr, path)
	if err != nil {
		return nil, err
	}
	response := new(T)
	return response, json.Unmarshal(body, response)
}
