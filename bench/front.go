package main

// The scenario in this file compares Quipu with the program in the directory front, on Redis and on PostgreSQL. All
// get the same HTTP requests. With three servers, two of them sync each write before its response.

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
)

const (
	frontConnections = 50
	// itemTenants is the number of tenants that get items. Each item of a request is for a random one.
	itemTenants = 16
)

func front(b *h.Build) {
	binary := sync.OnceValue(func() string {
		path := filepath.Join(h.TempDir(), "front")
		h.Run("go", "build", "-o", path, "./bench/front")
		return path
	})
	for _, j := range []struct {
		name string
		writeLoad
	}{
		{"add", writeLoad{kind: h.Adds, customers: customers, clients: frontConnections, batch: 1}},
		{"item", writeLoad{kind: h.Items, customers: itemTenants, clients: frontConnections, batch: 1}},
		{"item-batch", writeLoad{kind: h.Items, customers: itemTenants, clients: frontConnections, batch: 100}},
	} {
		for _, servers := range []int{1, 3} {
			kind := map[int]serverKind{1: embeddedNode, 3: embeddedCluster}[servers]
			name := fmt.Sprintf("job=%s/servers=%d/server=", j.name, servers)
			b.Case(name+"quipu", func() h.Metrics { return j.measure(b, kind, h.Writes.HTTP) })
			b.Reference(name+"redis", func() h.Metrics { return j.onFront(binary(), redisBackend(servers-1)) })
			b.Reference(name+"postgres", func() h.Metrics { return j.onFront(binary(), postgresBackend(servers-1)) })
		}
	}
}

// A backend is the database of a front.
type backend struct {
	flags     []string // for the front
	processes processGroup
	// Each function stops one server.
	stopPrimary  func()
	stopReplicas []func()
}

type processGroup []*h.Process

// CPUSeconds returns the total CPU time of the processes.
func (g processGroup) CPUSeconds() (sum float64) {
	for _, p := range g {
		sum += p.CPUSeconds()
	}
	return sum
}

// onFront measures the job on a new front, and stops the backend. cpu-us/op is the CPU time of both.
func (j writeLoad) onFront(binary string, db backend) h.Metrics {
	defer db.stopPrimary()
	target := h.Target{HTTP: h.Addr()}
	server := h.Start(slices.Concat([]string{binary, "-http", target.HTTP}, db.flags)...)
	defer server.Kill()
	server.WaitUntil(target.Ready)

	w := j.writes(target, "default")
	metrics := h.Measure(append(db.processes, server), j.prepare(w, h.Writes.HTTP))
	w.Tenant.VerifyOverHTTP(target)
	verifyWaitsForOneReplica(target, db.stopReplicas)
	return metrics
}

// verifyWaitsForOneReplica stops the replicas in turn. A write must succeed while one is left, and then no longer.
func verifyWaitsForOneReplica(front h.Target, stopReplicas []func()) {
	if len(stopReplicas) == 0 {
		return
	}
	write := func() error {
		_, err := front.Do(http.MethodPost, "/items", fmt.Appendf(nil, `[{"id":%q,"tenant":"other"}]`, h.UUIDv4()))
		return err
	}
	for _, stop := range stopReplicas {
		h.Check(write())
		stop()
	}
	result := make(chan error, 1)
	go func() { result <- write() }() // ends when the front stops
	select {
	case err := <-result:
		h.Fatalf("a write returned instead of waiting for a replica (error: %v)", err)
	case <-time.After(time.Second):
	}
}

// redisBackend starts a primary and its replicas. The front waits for one replica with WAITAOF, and checks the reply.
func redisBackend(replicas int) backend {
	target, primary := startRedis(false, "--repl-diskless-sync-delay", "0")
	db := backend{flags: []string{"-redis", target.RESP}, processes: processGroup{primary}, stopPrimary: primary.Kill}
	if replicas == 0 {
		return db
	}
	db.flags = append(db.flags, "-redis-replicas", "1")
	for range replicas {
		_, replica := startRedis(false, "--replicaof", "127.0.0.1", h.Port(target.RESP))
		db.processes, db.stopReplicas = append(db.processes, replica), append(db.stopReplicas, replica.Kill)
	}
	client := target.Redis("")
	defer client.Close()
	primary.WaitUntil(func() error {
		ctx, p := context.Background(), client.Pipeline()
		p.Incr(ctx, "probe")
		wait := p.Do(ctx, "WAITAOF", 1, replicas, 2000) // idle replicas report once per second
		h.Must(p.Exec(ctx))
		if synced := h.Must(wait.Int64Slice()); !slices.Equal(synced, []int64{1, int64(replicas)}) {
			return fmt.Errorf("WAITAOF returned %v, want [1 %d]", synced, replicas)
		}
		return nil
	})
	return db
}

// postgresBackend starts a primary and its standbys. A commit waits until any one standby has synced it.
func postgresBackend(standbys int) backend {
	var db backend
	start := func(server *postgres, flags ...string) (stop func()) {
		server.start(flags...)
		db.processes = append(db.processes, server.Process)
		return func() {
			server.stop()
			h.Check(os.RemoveAll(server.dir))
		}
	}
	var flags []string
	if standbys > 0 {
		flags = []string{"--synchronous_commit=on", "--synchronous_standby_names=ANY 1 (*)"}
	}
	primary := newPostgres()
	db.stopPrimary = start(primary, flags...)
	db.flags = []string{"-postgres", primary.url}
	for range standbys {
		db.stopReplicas = append(db.stopReplicas, start(primary.newStandby()))
	}
	primary.WaitUntil(func() error {
		const query = `SELECT state || ' ' || sync_state, count(*) FROM pg_stat_replication GROUP BY 1`
		if states := primary.totals(query); states["streaming quorum"] != int64(standbys) {
			return fmt.Errorf("the standbys have the states %v, want %d that are synchronous", states, standbys)
		}
		return nil
	})
	return db
}
