package main

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
)

// library makes single calls with one Go client, through HAProxy to three nodes. Concurrent calls share requests.
func library(b *h.Build) {
	cluster := b.Lazy(h.Options{Nodes: 3})
	balancer := sync.OnceValue(func() h.Target {
		target, _ := cluster().StartBalancer("haproxy")
		return target
	})
	for _, call := range []string{"add", "event", "consume"} {
		addCase := b.Case
		if call == "consume" {
			addCase = b.Reference // a baseline may have no quota batches, which the client needs
		}
		for _, callers := range []int{1, 64} {
			addCase(fmt.Sprintf("call=%s/callers=%d", call, callers), func() h.Metrics {
				return measureLibrary(cluster(), balancer(), call, callers)
			})
		}
	}
}

func measureLibrary(c *h.Cluster, balancer h.Target, call string, callers int) h.Metrics {
	tenant := h.NewTenant(h.UUIDv4(), h.Adds, 100)
	if call == "event" {
		tenant.Kind = h.Events
	}
	api := tenantClient(balancer, tenant.Name)
	defer api.CloseIdle()
	caller := h.Client{Send: func() (int, error) {
		callLibrary(api, tenant, call)
		return 1, nil
	}}
	metrics := measureFor(c, h.Load{Clients: callers, Connect: func(int) h.Client { return caller }}, 3*time.Second)
	if call != "consume" {
		verifyWithHistory(c.Target, tenant)
	} else if got := usedOfQuotas(c.Target, tenant.Name); got != tenant.Applied() {
		h.Fatalf("the quotas have used %d, want %d", got, tenant.Applied())
	}
	return metrics
}

// callLibrary counts 1 for a random name of the tenant.
func callLibrary(api *client.Client, tenant *h.Tenant, call string) {
	ctx, name := context.Background(), tenant.Random()
	switch call {
	case "add":
		h.Must(api.Add(ctx, tenant.Key(name), 1))
	case "event":
		h.Must(api.SendEvents(ctx, quipu.Event{Name: "events", Labels: map[string]string{"k": strconv.Itoa(name)}}))
	case "consume":
		h.Must(api.Consume(ctx, "", quipu.Int(1), quipu.Quota{Name: tenant.Key(name), Step: "year", Limit: quipu.Int(1e15)}))
	}
	tenant.Record([]int{name}, 1, 0)
}
