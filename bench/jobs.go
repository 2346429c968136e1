package main

// The scenarios in this file compare Quipu with what a user would build on PostgreSQL or Redis. Each run has a new
// server, so that no server's background work slows down another.

import (
	"context"
	"fmt"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
)

const (
	customers = 10_000
	// callers is the number of clients that send one write at a time.
	callers = 32
	// batchers is the number of clients that send batches.
	batchers = 8
)

var jobKinds = []h.Kind{h.Adds, h.Events, h.Consumes}

// A job is a load of writes with request IDs, for random customers.
type job struct {
	kind                      h.Kind
	customers, clients, batch int
}

// A connectFunc returns the client of a job that has an index.
type connectFunc func(h.Writes, int) h.Client

func single(b *h.Build) {
	compareJobs(b, callers, 1)
	job{kind: h.Consumes, customers: 1, clients: callers, batch: 1}.compare(b, "busy-quota")
}

func batched(b *h.Build) { compareJobs(b, batchers, 100) }

func compareJobs(b *h.Build, clients, batch int) {
	for _, kind := range jobKinds {
		j := job{kind: kind, customers: customers, clients: clients, batch: batch}
		j.compare(b, string(kind))
		if kind == h.Adds {
			j.defineOnQuipu(b, "add-resp", h.Writes.RESP)
		}
	}
}

// billing compares a consume that carries its event with a consume and an event in two requests. Either counts as one
// operation.
func billing(b *h.Build) {
	for _, j := range []job{{clients: callers, batch: 1}, {clients: batchers, batch: 100}} {
		j.kind, j.customers = h.BilledConsumes, customers
		name := fmt.Sprintf("batch=%d/calls=", j.batch)
		b.Case(name+"combined", func() h.Metrics { return j.onQuipu(b, 1, h.Writes.HTTP) })
		b.Case(name+"separate", func() h.Metrics { return j.onQuipu(b, 1, h.Writes.SeparateHTTP) })
	}
}

// shared makes single calls with one Go client, which combines concurrent calls into one request.
func shared(b *h.Build) {
	for _, kind := range jobKinds {
		var api *client.Client
		j := job{kind: kind, customers: customers, clients: callers, batch: 1}
		j.defineOnQuipu(b, string(kind), func(w h.Writes, index int) h.Client {
			if index == 0 { // the other callers of this load use the same client
				api = w.Target.GoClient(w.Tenant.Name)
			}
			return libraryCaller(api, w)
		})
	}
}

func libraryCaller(api *client.Client, w h.Writes) h.Client {
	ctx, limit := context.Background(), h.Must(quipu.ParseDecimal(h.QuotaLimit))
	return w.Client(api.CloseIdle, func(names []int) (applied, rejected int, err error) {
		key := w.Tenant.Key(names[0])
		switch w.Tenant.Kind {
		case h.Adds:
			h.Must(api.Add(ctx, key, 1, client.WithID(w.ID())))
		case h.Events:
			h.Must(api.SendEvents(ctx, quipu.Event{ID: w.ID(), Name: h.EventName, Subject: new(key)}))
		case h.Consumes:
			quotas := []quipu.Quota{{Name: key, Step: "year", Limit: limit}}
			h.Must(api.Consume(ctx, quotas, quipu.Int(1), client.WithID(w.ID())))
		}
		return 1, 0, nil
	})
}

// compare adds the job's cases for all servers.
func (j job) compare(b *h.Build, name string) {
	j.defineOnQuipu(b, name, h.Writes.HTTP)
	b.Reference("job="+name+"/server=postgres", j.onPostgres)
	b.Reference("job="+name+"/server=redis", j.onRedis)
}

func (j job) defineOnQuipu(b *h.Build, name string, connect connectFunc) {
	b.Case("job="+name+"/server=cluster", func() h.Metrics { return j.onQuipu(b, 3, connect) })
	b.Case("job="+name+"/server=quipu", func() h.Metrics { return j.onQuipu(b, 1, connect) })
}

// onQuipu measures the job on a new node, or on the leader of a new cluster.
func (j job) onQuipu(b *h.Build, nodes int, connect connectFunc) h.Metrics {
	c := b.Start(h.Options{Nodes: nodes})
	defer c.Stop()
	w := j.writes(c.Target, "default")
	// A new node knows that it has stored nothing, and skips lookups. A write and a restart remove that advantage.
	sendTwice(w, connect)
	for _, n := range c.Nodes {
		n.Restart()
	}
	if nodes > 1 {
		w.Target = c.WithRole("leader").Target
	}
	defer w.Tenant.Verify(w.Target)
	return c.Measure(j.prepare(w, connect))
}

func (j job) writes(t h.Target, tenant string) h.Writes {
	w := h.Writes{Target: t, Tenant: h.NewTenant(tenant, j.kind, j.customers), Batch: j.batch, ID: h.UUIDv7}
	if j.kind == h.Items {
		w.ID = h.UUIDv4 // unlike request IDs, items such as visitors arrive in no order
	}
	return w
}

// prepare warms up a server, and returns an argument for Measure.
func (j job) prepare(w h.Writes, connect connectFunc) func() h.Result {
	sendTwice(w, connect)
	load := h.Load{Clients: j.clients, Connect: func(i int) h.Client { return connect(w, i) }}
	load.For(h.Duration(time.Second))
	if j.batch > 1 {
		return lasting(10*time.Second, load) // batches write enough for the growth of the data to matter
	}
	return lasting(3*time.Second, load)
}

// sendTwice sends a request twice and records it once, so that verification fails unless the server deduplicates.
func sendTwice(w h.Writes, connect connectFunc) {
	w.Tenant.Record(make([]int, w.Batch), w.Batch, 0)
	w.Tenant = h.NewTenant(w.Tenant.Name, w.Tenant.Kind, 1) // has only the first name, and is never verified
	var ids []string
	for range w.Batch {
		ids = append(ids, w.ID())
	}
	var sent int
	w.ID = func() string {
		sent++
		return ids[sent%len(ids)]
	}
	c := connect(w, 0)
	defer c.Close()
	h.Must(c.Send())
	h.Must(c.Send())
}
