//go:build integration

package telemetry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
)

// shopHandler is a route of a wrappedShop, with the requests to it.
type shopHandler struct {
	name   string
	status int
	// Each request that is sent counts at most once, and each that is acknowledged counts exactly once.
	sent, acknowledged atomic.Int64
}

// shopTraffic sends requests to a wrappedShop.
type shopTraffic struct {
	t              *testing.T
	addr           string
	client         http.Client
	orders, errors shopHandler
	lastWorker     atomic.Int64 // the ID of the process that has answered last
}

func newShopTraffic(t *testing.T) *shopTraffic {
	return &shopTraffic{
		t: t, addr: e2e.FreeAddr(t),
		// With a reused connection, net/http could repeat a request by itself.
		client: http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: e2e.WaitTimeout},
		orders: shopHandler{name: "orders", status: http.StatusOK},
		errors: shopHandler{name: "errors", status: http.StatusInternalServerError},
	}
}

func (tr *shopTraffic) handlers() []*shopHandler { return []*shopHandler{&tr.orders, &tr.errors} }

// request sends one request. If the connection is refused, it does not count as sent.
func (tr *shopTraffic) request(ctx context.Context, h *shopHandler) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+tr.addr+"/"+h.name, nil)
	if err != nil {
		return err
	}
	resp, err := tr.client.Do(req)
	if !errors.Is(err, syscall.ECONNREFUSED) {
		h.sent.Add(1)
	}
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	worker, err := strconv.ParseInt(string(body), 10, 64)
	if err != nil || resp.StatusCode != h.status {
		return fmt.Errorf("got %s with the body %q, want %d and a process ID", resp.Status, body, h.status)
	}
	h.acknowledged.Add(1)
	tr.lastWorker.Store(worker)
	return nil
}

// send sends n requests, all of which must be acknowledged.
func (tr *shopTraffic) send(h *shopHandler, n int) {
	tr.t.Helper()
	for range n {
		if err := tr.request(tr.t.Context(), h); err != nil {
			tr.t.Fatal(err)
		}
	}
}

// startLoad sends concurrent requests until stop is called. One in five is an error.
func (tr *shopTraffic) startLoad() (stop func()) {
	running, cancel := context.WithCancel(tr.t.Context())
	var clients sync.WaitGroup
	for range 8 {
		clients.Go(func() {
			for running.Err() == nil {
				h := &tr.orders
				if rand.N(5) == 0 {
					h = &tr.errors
				}
				// The primary of a Node.js cluster may never close a connection that was meant for a killed worker.
				ctx, cancel := context.WithTimeout(running, 10*time.Second)
				tr.request(ctx, h)
				cancel()
				time.Sleep(5 * time.Millisecond) // leaves enough local ports for the other tests
			}
		})
	}
	return func() {
		cancel()
		clients.Wait()
	}
}

// waitForAnswers waits until n more orders have been acknowledged.
func (tr *shopTraffic) waitForAnswers(n int64) {
	tr.t.Helper()
	goal := tr.orders.acknowledged.Load() + n
	e2e.WaitUntil(tr.t, "more answers", func() bool { return tr.orders.acknowledged.Load() >= goal })
}
