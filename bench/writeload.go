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

// A writeLoad is a load of writes with request IDs, for random customers.
type writeLoad struct {
	kind                      h.Kind
	customers, clients, batch int
}

// A connectFunc returns the client of a load that has an index.
type connectFunc func(h.Writes, int) h.Client

func single(b *h.Build) {
	compareJobs(b, callers, 1)
	writeLoad{kind: h.Consumes, customers: 1, clients: callers, batch: 1}.compare(b, "busy-quota")
}

func batched(b *h.Build) { compareJobs(b, batchers, 100) }

func compareJobs(b *h.Build, clients, batch int) {
	for _, kind := range jobKinds {
		j := writeLoad{kind: kind, customers: customers, clients: clients, batch: batch}
		j.compare(b, string(kind))
		if kind == h.Adds {
			j.defineOnQuipu(b, "add-resp", h.Writes.RESP)
		}
	}
}

// billing compares a consume that carries its event with a consume and an event in two requests. Either counts as one
// operation.
func billing(b *h.Build) {
	for _, j := range []writeLoad{{clients: callers, batch: 1}, {clients: batchers, batch: 100}} {
		j.kind, j.customers = h.BilledConsumes, customers
		name := fmt.Sprintf("batch=%d/calls=", j.batch)
		b.Case(name+"combined", func() h.Metrics { return j.measure(b, embeddedNode, h.Writes.HTTP) })
		b.Case(name+"separate", func() h.Metrics { return j.measure(b, embeddedNode, h.Writes.SeparateHTTP) })
	}
}

// shared makes single calls with one Go client, which combines concurrent calls into one request.
func shared(b *h.Build) {
	for _, kind := range jobKinds {
		var api *client.Client
		j := writeLoad{kind: kind, customers: customers, clients: callers, batch: 1}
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

// compare adds the load's cases for all servers.
func (j writeLoad) compare(b *h.Build, name string) {
	j.defineOnQuipu(b, name, h.Writes.HTTP)
	for _, kind := range []serverKind{postgresPeer, redisPeer} {
		b.Reference("job="+name+"/server="+string(kind), func() h.Metrics { return j.measure(b, kind, nil) })
	}
}

func (j writeLoad) defineOnQuipu(b *h.Build, name string, connect connectFunc) {
	for _, kind := range []serverKind{embeddedCluster, embeddedNode} {
		b.Case("job="+name+"/server="+string(kind), func() h.Metrics { return j.measure(b, kind, connect) })
	}
}

// measure measures the load on a new site. A cluster gets the writes at its leader.
func (j writeLoad) measure(b *h.Build, kind serverKind, toQuipu connectFunc) h.Metrics {
	s := startSite(b, kind, h.Options{})
	defer s.stop()
	if kind == postgresPeer {
		createJobSchema(s)
	}
	w, connect, verify := j.on(s, toQuipu)
	defer verify()
	switch kind {
	case postgresNode: // only the database's CPU time, as for plain SQL
		return h.Measure(s.db, j.prepare(w, connect))
	case postgresPeer, redisPeer:
		return h.Measure(s, j.prepare(w, connect))
	}
	// A new node knows that it has stored nothing, and skips lookups. A write and a restart remove that advantage.
	sendTwice(w, connect)
	s.restart()
	if kind == embeddedCluster {
		w.Target = s.cluster.WithRole("leader").Target
	}
	return s.cluster.Measure(j.prepare(w, connect))
}

// on returns the load's writes to a site, and the functions that connect a client and verify the counts. Quipu gets the
// writes through toQuipu. Redis gets a script in a pipeline, and PostgreSQL one prepared statement for each batch.
func (j writeLoad) on(s *site, toQuipu connectFunc) (w h.Writes, connect connectFunc, verify func()) {
	switch s.kind {
	case redisPeer:
		w = j.writes(s.Target, "0") // the number of a database
		return w, j.loadScript(s.resp), func() { w.Tenant.VerifyCounters(s.Target) }
	case postgresPeer:
		w = j.writes(s.Target, "")
		return w, s.db.connect, func() { s.db.verifyJob(w.Tenant) }
	default:
		w = j.writes(s.Target, "default")
		return w, toQuipu, func() { w.Tenant.Verify(s.Target) }
	}
}

func (j writeLoad) writes(t h.Target, tenant string) h.Writes {
	w := h.Writes{Target: t, Tenant: h.NewTenant(tenant, j.kind, j.customers), Batch: j.batch, ID: h.UUIDv7}
	if j.kind == h.Items {
		w.ID = h.UUIDv4 // unlike request IDs, items such as visitors arrive in no order
	}
	return w
}

// prepare warms up a server, and returns an argument for Measure.
func (j writeLoad) prepare(w h.Writes, connect connectFunc) func() h.Result {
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
