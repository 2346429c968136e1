package e2e

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"
)

// ItemTenant is the tenant to which [Server.PostItem] adds.
const ItemTenant = "acme"

// PostItem sends a plain POST /items: it has no Idempotency-Key, and is not retried.
func (s *Server) PostItem(id string) error {
	body := fmt.Sprintf(`[{"id":%q,"tenant":%q}]`, id, ItemTenant)
	req, err := http.NewRequest(http.MethodPost, "http://"+s.HTTPAddr+"/items", strings.NewReader(body))
	if err != nil {
		return err
	}
	req.GetBody = nil // disables the transport's automatic retry
	return s.Do(req, nil)
}

// CountItems returns the number of items of ItemTenant. It waits until the server can answer.
func (s *Server) CountItems() int {
	s.T.Helper()
	var response struct{ Count int }
	WaitFor(s.T, "a count of the items", func() error {
		return s.Call(http.MethodGet, "/items/"+ItemTenant+"/count", &response)
	})
	return response.Count
}

// ItemLoad adds distinct items through a load balancer with [Server.PostItem]. Any failed request fails the test.
type ItemLoad struct {
	front *Server
	stop  func()

	mu           sync.Mutex
	acknowledged [ItemLoadSenders]int // by sender
	slowest      time.Duration        // since the last call of Slowest
}

// ItemLoadSenders is the number of requests that an ItemLoad can have in flight.
const ItemLoadSenders = 8

// StartItemLoad sends items to the HTTP address addr, until Stop is called or the test ends.
func StartItemLoad(t *testing.T, addr string) *ItemLoad {
	front := NewServer(t)
	front.Name, front.HTTPAddr = "the load balancer", addr
	// NGINX closes idle connections when it reloads, which could fail a request that no load balancer has seen.
	front.Client = &http.Client{Timeout: WaitTimeout, Transport: &http.Transport{DisableKeepAlives: true}}

	ctx, cancel := context.WithCancel(context.Background())
	var senders sync.WaitGroup
	load := &ItemLoad{front: front, stop: func() {
		cancel()
		senders.Wait()
	}}
	for sender := range ItemLoadSenders {
		senders.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				load.post(sender, fmt.Sprint(sender, "-", n))
				time.Sleep(20 * time.Millisecond)
			}
		})
	}
	t.Cleanup(load.stop)
	return load
}

func (l *ItemLoad) post(sender int, id string) {
	start := time.Now()
	err := l.front.PostItem(id)
	elapsed := time.Since(start)
	if err != nil {
		l.front.T.Errorf("item %s failed after %v: %v", id, elapsed, err)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.acknowledged[sender]++
	l.slowest = max(l.slowest, elapsed)
}

func (l *ItemLoad) progress() [ItemLoadSenders]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.acknowledged
}

// WaitForAcks waits until n more requests of every sender have succeeded.
func (l *ItemLoad) WaitForAcks(n int) {
	l.front.T.Helper()
	for sender, before := range l.progress() {
		WaitUntil(l.front.T, "more acknowledged items", func() bool { return l.progress()[sender] >= before+n })
	}
}

// Slowest returns the longest latency of the requests that have succeeded since its previous call.
func (l *ItemLoad) Slowest() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	slowest := l.slowest
	l.slowest = 0
	return slowest.Round(time.Millisecond)
}

// Stop waits for the requests in flight, and checks that the cluster has every acknowledged item.
func (l *ItemLoad) Stop() {
	l.front.T.Helper()
	l.stop()
	want := 0
	for _, n := range l.progress() {
		want += n
	}
	if got := l.front.CountItems(); got != want {
		l.front.T.Errorf("got %d items, want the %d that were acknowledged", got, want)
	}
}
