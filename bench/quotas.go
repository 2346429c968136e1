package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
)

const (
	quotaBody        = `{"quotas":[{"name":"q%d","step":"year","limit":1e15}]}`
	consumesPerBatch = 100
)

// quotas uses one unit of a random quota per operation, through all three nodes of a cluster. A baseline may
// have no batches, so it sends single consumes in their place.
func quotas(b *h.Build) {
	for _, server := range []string{"raft", "cassandra"} {
		start := b.Lazy(h.Options{Nodes: 3})
		if server == "cassandra" {
			start = lazyOnCassandra(b, 3)
		}
		// A new node knows that nothing is stored, and never looks for a quota.
		cluster := sync.OnceValue(func() *h.Cluster {
			c := start()
			measureQuotas(c, 5000, "consume")
			restartAll(c)
			if server == "cassandra" {
				stableOwners(c)
			}
			return c
		})
		for _, count := range []int{1, 5000} {
			for _, call := range []string{"consume", "batch", "reserve"} {
				b.Case(fmt.Sprintf("server=%s/quotas=%d/call=%s", server, count, call), func() h.Metrics {
					if call == "batch" && b.IsBaseline() {
						call = "consume"
					}
					return measureQuotas(cluster(), count, call)
				})
			}
		}
	}
}

func measureQuotas(c *h.Cluster, count int, call string) h.Metrics {
	tenant := h.UUIDv4()
	var want atomic.Int64
	connect := func(i int) h.Client {
		conn := c.Nodes[i%len(c.Nodes)].DialHTTP()
		return h.Client{Close: conn.Close, Send: func() (int, error) {
			if call == "batch" {
				want.Add(consumesPerBatch)
				return consumesPerBatch, consumeBatch(conn, "/v1/tenants/"+tenant, count)
			}
			want.Add(1)
			return 1, useQuota(conn, "/v1/tenants/"+tenant, rand.IntN(count), call)
		}}
	}
	clients := 48
	if call == "batch" {
		clients = 6
	}
	metrics := measureFor(c, h.Load{Clients: clients, Connect: connect}, 2*time.Second)
	if got := usedOfQuotas(c.Target, tenant); got != want.Load() {
		h.Fatalf("the quotas have used %d, want %d", got, want.Load())
	}
	return metrics
}

func useQuota(conn *h.HTTPConn, tenantPath string, quota int, call string) (err error) {
	id, body := h.UUIDv7(), fmt.Appendf(nil, quotaBody, quota)
	if call == "consume" {
		_, err = conn.Do(http.MethodPost, tenantPath+"/consume", body, "Idempotency-Key", id)
		return err
	}
	reservation := tenantPath + "/reservations/" + id
	if _, err = conn.Do(http.MethodPut, reservation, body); err == nil {
		_, err = conn.Do(http.MethodPost, reservation+"/settle", []byte(`{"amount":1}`))
	}
	return err
}

// consumeBatch does not check the results, because a failed consume is missing from usedOfQuotas.
func consumeBatch(conn *h.HTTPConn, tenantPath string, quotas int) error {
	requests := make([]string, consumesPerBatch)
	for i := range requests {
		requests[i] = fmt.Sprintf(`{"id":%q,"consume":`+quotaBody+`}`, h.UUIDv7(), rand.IntN(quotas))
	}
	_, err := conn.Do(http.MethodPost, tenantPath+"/quota-batch", fmt.Appendf(nil, `{"requests":[%s]}`, strings.Join(requests, ",")))
	return err
}

func usedOfQuotas(t h.Target, tenant string) (used int64) {
	c := tenantClient(t, tenant)
	defer c.CloseIdle()
	for quota, err := range c.Quotas(context.Background(), "") {
		h.Check(err)
		used += h.Must(quota.Used.Int64())
	}
	return used
}
