package migrate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering/quota"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/raftstore"
	"github.com/quipudb/quipu/internal/raftstore/wal"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/oneshard"
	"github.com/quipudb/quipu/internal/tool/admin"
)

// cluster is a single in-process node with an HTTP API and a client.
type cluster struct {
	*client.Client
	t *testing.T
	// fault, if set, is called before each request. It can return to let the request proceed, panic to
	// drop the request, or call serve and then panic to drop the response.
	fault atomic.Pointer[func(r *http.Request, serve func())]
	// deliver serves a request and discards the response.
	deliver   func(*http.Request)
	limits    *limit.Tenants
	apiConfig httpapi.Config
}

func newCluster(t *testing.T, s store.Store) *cluster {
	t.Helper()
	limits := new(limit.Tenants)
	p, err := pool.New(pool.Config{Store: s, Limits: limits})
	if err != nil {
		t.Fatal(err)
	}
	cfg := httpapi.Config{Backend: p, RequestIDs: s, Deadline: time.Minute, Limits: limits}
	api, err := httpapi.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{t: t, limits: limits, apiConfig: cfg, deliver: func(r *http.Request) { api.Handler().ServeHTTP(httptest.NewRecorder(), r) }}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if fault := c.fault.Load(); fault != nil {
			(*fault)(r, func() { c.deliver(r) })
		}
		api.Handler().ServeHTTP(w, r)
	}))
	c.Client, err = client.New(client.Config{
		Servers: []string{server.URL}, NoIDs: true, AttemptTimeout: 2 * time.Minute, Timeout: 5 * time.Minute,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		c.CloseIdle()
		server.Close()
		p.Close()
	})
	return c
}

func newEmbedded(t *testing.T) *cluster { return newEmbeddedWithRetention(t, 0) }

// newEmbeddedWithRetention starts an embedded store with the given request ID retention, or the
// default if it is 0.
func newEmbeddedWithRetention(t *testing.T, retention time.Duration) *cluster {
	t.Helper()
	s, err := raftstore.Open(raftstore.Config{
		Dir: "data", NodeName: "n", RequestIDRetention: retention, FS: wal.VFS(vfs.NewMem()), CacheBytes: 1 << 20, MinFreeSpaceBytes: 1,
		Evaluator: quota.Evaluator{},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return newCluster(t, s)
}

func newTableStore(t *testing.T) *cluster { return newCluster(t, oneshard.Open(t, nil)) }

// mustDo runs ops and fails the test if any of them fails.
func (c *cluster) mustDo(ops ...client.Op) {
	c.t.Helper()
	for i, r := range c.runBatch(ops) {
		if r.Err != nil {
			c.t.Fatalf("%+v: %v", ops[i], r.Err)
		}
	}
}

func setCounter(tenant, name string, value int64) client.Op {
	return client.Op{Kind: client.KindSet, Tenant: tenant, Name: name, Value: quipu.Int(value)}
}

func addItem(tenant, set, item string) client.Op {
	return client.Op{Kind: client.KindAddItem, Tenant: tenant, Name: set, Member: item}
}

// setField sets a field to value plus a fraction.
func setField(tenant, hash, field string, value int64) client.Op {
	return withFraction(client.Op{Kind: client.KindSetField, Tenant: tenant, Name: hash, Member: field, Value: quipu.Int(value)})
}

func deleteOp(tenant, name string) client.Op {
	return client.Op{Kind: client.KindDelete, Tenant: tenant, Name: name}
}

func expire(tenant, name string, ttl time.Duration) client.Op {
	return withTTL(client.Op{Kind: client.KindExpire, Tenant: tenant, Name: name}, ttl)
}

func addWithID(tenant, name string, delta int64, id string) client.Op {
	return client.Op{Kind: client.KindAdd, Tenant: tenant, Name: name, Value: quipu.Int(delta), ID: id}
}

func withTTL(op client.Op, ttl time.Duration) client.Op {
	op.TTLMs = ttl.Milliseconds()
	return op
}

// content returns all data outside the reserved tenants, and the expiries of hidden names.
func (c *cluster) content() map[string]string {
	c.t.Helper()
	ctx, data := c.t.Context(), make(map[string]string)
	check := func(err error) {
		if err != nil {
			c.t.Fatal(err)
		}
	}
	for tenant, err := range c.Tenants(ctx) {
		check(err)
		tenantClient, err := c.WithTenant(tenant)
		check(err)
		if quipu.IsReserved(tenant) {
			continue
		}
		for _, names := range []*client.Client{tenantClient, admin.WithHidden(tenantClient)} {
			for e, err := range names.Counters(ctx, "") {
				check(err)
				data[tenant+" counter "+e.Name] = fmt.Sprint(e.Value, " ", e.ExpireAtMs)
			}
			for e, err := range names.Hashes(ctx) {
				check(err)
				data[tenant+" hash "+e.Name] = fmt.Sprint(e.Count, " ", e.ExpireAtMs, " ", e.TTLMs > 0)
				for field, err := range names.Fields(ctx, e.Name) {
					check(err)
					data[tenant+" field "+e.Name+" "+field.Name] = field.Value.String()
				}
			}
			for e, err := range names.Sets(ctx) {
				check(err)
				data[tenant+" set "+e.Name] = fmt.Sprint(e.Count, " ", e.ExpireAtMs)
				for item, err := range names.Items(ctx, e.Name) {
					check(err)
					data[tenant+" item "+e.Name+" "+item] = ""
				}
			}
		}
	}
	return data
}

func mustEqual(t *testing.T, from, to *cluster) {
	t.Helper()
	want, got := from.content(), to.content()
	if len(want) == 0 || !maps.Equal(got, want) {
		t.Fatalf("got %d entries in the target, want %d:\n got %.2000v\nwant %.2000v", len(got), len(want), got, want)
	}
}

// fill writes several tenants, names that need escaping, and more counters, items and fields than fit in
// one page or batch. It returns the totals that a migration should report.
func fill(c *cluster) Totals {
	n := int64(2300)
	if testing.Short() {
		n = 1100
	}
	rng := rand.New(rand.NewPCG(1, 2))
	var ops []client.Op
	for i := range n {
		ops = append(ops, setCounter("default", fmt.Sprintf("path/%d ü", i), rng.Int64N(1e9)-5e8),
			addItem("default", "items", fmt.Sprint("item ", i)), setField("default", "/", fmt.Sprint("field/", i), i-500))
	}
	for i := range 10 {
		tenant := fmt.Sprintf("t/%d", i)
		ops = append(ops, setCounter(tenant, "..", int64(i)),
			addItem(tenant, "clients", "a"), addItem(tenant, "clients", "b"), addItem(tenant, "more", fmt.Sprint(i)),
			client.Op{Kind: client.KindSetField, Tenant: tenant, Name: "h", Member: "zero"}, expire(tenant, "h", time.Hour))
	}
	c.mustDo(ops...)
	return Totals{Tenants: 11, Counters: n + 10, Sets: 21, Items: n + 30, Hashes: 11, Fields: n + 10, Written: int64(len(ops))}
}

// requests holds operations with request IDs, and their original results.
type requests struct {
	ops     []client.Op
	results []client.Result
}

// sendRequests runs more than a page of operations with request IDs.
func sendRequests(c *cluster) *requests {
	c.t.Helper()
	r := &requests{}
	appendWithID := func(op client.Op) {
		op.ID = c.NewID()
		r.ops = append(r.ops, op)
	}
	rounds := 600
	if testing.Short() {
		rounds = 350
	}
	for i := range rounds {
		appendWithID(client.Op{Kind: client.KindAdd, Tenant: "dedup", Name: "hot", Value: quipu.Int(int64(i))})
		bounded := client.Op{Kind: client.KindAdd, Tenant: "dedup", Name: fmt.Sprint("cold/", i), Value: quipu.Int(3)}
		if i%2 == 0 {
			bounded.Upper = new(quipu.Int(5))
		}
		appendWithID(bounded)
		appendWithID(addItem("dedup", "set", fmt.Sprint(i)))
	}
	appendWithID(deleteOp("dedup", "cold/7"))
	appendWithID(setField("dedup", "hash", "f", 1))
	appendWithID(withFraction(client.Op{Kind: client.KindAddField, Tenant: "dedup", Name: "hash", Member: "f", Value: quipu.Int(-7)}))
	r.results = c.runBatch(r.ops)
	return r
}

func (c *cluster) runBatch(ops []client.Op) []client.Result {
	results, _ := admin.WithHidden(c.Client).Batch(c.t.Context(), ops) // each result has its own error
	return results
}

// checkReplay retries the requests against c. It checks that c returns the original results, rejects
// different operations with the same IDs, and changes no data.
func (r *requests) checkReplay(c *cluster) {
	c.t.Helper()
	before := c.content()
	alteredOps := slices.Clone(r.ops)
	for i := range alteredOps {
		if alteredOps[i].Member != "" {
			alteredOps[i].Member += "'"
		} else {
			alteredOps[i].Kind = client.KindAdd
			alteredOps[i].Value, _ = alteredOps[i].Value.Add(quipu.Int(1))
		}
	}
	for i, got := range c.runBatch(r.ops) {
		want := r.results[i]
		if errors.Join(got.Err, want.Err) != nil || !got.Replayed || got.Value != want.Value ||
			got.MemberExisted != want.MemberExisted || got.Old != want.Old || got.Revision != want.Revision {
			c.t.Fatalf("retry of %v %s:\n got %+v\nwant %+v", r.ops[i].Kind, r.ops[i].Name, got, want)
		}
	}
	for i, got := range c.runBatch(alteredOps) {
		if !errors.Is(got.Err, quipu.ErrIDReused) {
			c.t.Fatalf("reusing the ID of %v %s: got %+v, want ErrIDReused", r.ops[i].Kind, r.ops[i].Name, got)
		}
	}
	if after := c.content(); !maps.Equal(before, after) {
		c.t.Fatal("a retry changed the data")
	}
}

// TestRequestIDs checks that requests are still deduplicated after one migration, and after a second.
func TestRequestIDs(t *testing.T) {
	t.Parallel()
	for name, newTarget := range targets {
		t.Run(name, func(t *testing.T) {
			from, to, third := newEmbedded(t), newTarget(t), newEmbedded(t)
			reqs := sendRequests(from)
			firstRun, err := Run(t.Context(), Config{From: from.Client, To: to.Client})
			if err != nil {
				t.Fatal(err)
			}
			reqs.checkReplay(to)
			totals, err := Run(t.Context(), Config{From: to.Client, To: third.Client})
			if err != nil {
				t.Fatal(err)
			}
			if want := int64(len(reqs.ops)) + firstRun.Written; totals.RequestIDs != want {
				t.Errorf("got %d request IDs, want %d including the first migration's writes", totals.RequestIDs, want)
			}
			reqs.checkReplay(third)
		})
	}
}

// TestRetentionMismatch checks that different retentions conflict unless request IDs are skipped.
func TestRetentionMismatch(t *testing.T) {
	from, to := newEmbedded(t), newEmbeddedWithRetention(t, time.Hour)
	from.mustDo(setCounter("t", "a", 1))
	diffs := ""
	cfg := Config{From: from.Client, To: to.Client, OnDifference: func(s string) { diffs += s }}
	const want = "request ID retention is 24h0m0s in the source, 1h0m0s in the target"
	if _, err := Run(t.Context(), cfg); !errors.Is(err, ErrConflict) || diffs != want {
		t.Errorf("got %v and differences %q, want ErrConflict and %q", err, diffs, want)
	}
	cfg.SkipRequestIDs = true
	if _, err := Run(t.Context(), cfg); err != nil {
		t.Error(err)
	}
}

// targets maps each type of store to a function that starts a cluster with it.
var targets = map[string]func(*testing.T) *cluster{"embedded": newEmbedded, "table": newTableStore}

// TestInterrupted checks that a migration completes correctly after being canceled at ever later
// points, while both clusters drop requests and responses.
func TestInterrupted(t *testing.T) {
	t.Parallel()
	for name, newTarget := range targets {
		t.Run(name, func(t *testing.T) {
			from, to := newEmbedded(t), newTarget(t)
			fill(from)
			reqs := sendRequests(from)
			dropRandomly := func(r *http.Request, serve func()) {
				switch rand.IntN(20) {
				case 0: // drop the request
					panic(http.ErrAbortHandler)
				case 1: // drop the response
					serve()
					panic(http.ErrAbortHandler)
				}
			}
			from.fault.Store(&dropRandomly)

			interruptions := 0
			for cancelAfter := int64(1); ; cancelAfter += cancelAfter/2 + 2 {
				ctx, cancel := context.WithCancel(t.Context())
				var calls atomic.Int64
				interrupt := func(r *http.Request, serve func()) {
					if calls.Add(1) == cancelAfter {
						cancel()
					}
					dropRandomly(r, serve)
				}
				to.fault.Store(&interrupt)
				_, err := Run(ctx, Config{From: from.Client, To: to.Client})
				canceled := ctx.Err() != nil
				cancel()
				if err == nil {
					break
				}
				if !canceled {
					t.Fatal(err)
				}
				interruptions++
			}
			if interruptions < 3 {
				t.Errorf("got %d interrupted runs, want at least 3", interruptions)
			}

			from.fault.Store(nil)
			to.fault.Store(nil)
			mustEqual(t, from, to)
			reqs.checkReplay(to)
		})
	}
}

// TestRoundTrip checks that data survives a migration to a table store and back.
func TestRoundTrip(t *testing.T) {
	t.Parallel()
	from, to, third := newEmbedded(t), newTableStore(t), newEmbedded(t)
	want := fill(from)
	for _, leg := range []struct {
		from, to *cluster
		ids      int64
	}{
		{from, to, 0},
		{to, third, want.Written - 10}, // each write of the first migration leaves a request ID, except for the TTLs
	} {
		totals, err := Run(t.Context(), Config{From: leg.from.Client, To: leg.to.Client})
		if err != nil {
			t.Fatal(err)
		}
		want.RequestIDs = leg.ids
		if totals != want {
			t.Errorf("got %+v, want %+v", totals, want)
		}
	}
	mustEqual(t, from, third)
}

// TestConflicts checks that each kind of conflict is reported and leaves the target unchanged.
func TestConflicts(t *testing.T) {
	t.Parallel()
	type ops = []client.Op
	for _, row := range []struct {
		name           string
		source, target ops
		want           string
	}{
		{"different value", ops{setCounter("t", "a", 1), setCounter("t", "b", 2)}, ops{setCounter("t", "b", 3)},
			"t/b: 2 in the source, 3 in the target"},
		{"extra counter", ops{setCounter("t", "a", 1)}, ops{setCounter("t", "b", 3)},
			"t/b: absent in the source, 3 in the target"},
		{"extra set", ops{setCounter("t", "a", 1)}, ops{addItem("t", "s", "i")},
			"t/s: a set of 1 items only in the target"},
		{"extra item", ops{addItem("t", "s", "i")}, ops{addItem("t", "s", "j")},
			`t/s: item "j" only in the target`},
		{"set instead of counter", ops{setCounter("t", "a", 1)}, ops{addItem("t", "a", "j")},
			"t/a: a counter in the source, a set in the target"},
		{"counter instead of set", ops{addItem("t", "a", "j")}, ops{setCounter("t", "a", 1)},
			"t/a: a set in the source, a counter in the target"},
		{"different field", ops{setField("t", "h", "f", 1)},
			ops{{Kind: client.KindSetField, Tenant: "t", Name: "h", Member: "f", Value: quipu.Int(1)}},
			`t/h: field "f" is 1.`},
		{"extra field", ops{setField("t", "h", "f", 1)}, ops{setField("t", "h", "g", 1)}, `t/h: field "g" only in the target`},
		{"extra hash", ops{setCounter("t", "a", 1)}, ops{setField("t", "h", "f", 1)}, "t/h: a hash of 1 fields only in the target"},
		{"hash instead of set", ops{addItem("t", "a", "f")}, ops{setField("t", "a", "f", 1)}, "t/a: a set in the source, a hash in the target"},
		{"set instead of hash", ops{setField("t", "a", "f", 1)}, ops{addItem("t", "a", "f")}, "t/a: a hash in the source, a set in the target"},
	} {
		t.Run(row.name, func(t *testing.T) {
			from, to := newEmbedded(t), newEmbedded(t)
			from.mustDo(row.source...)
			if len(row.target) > 0 {
				to.mustDo(row.target...)
			}
			before := to.content()
			diffs := ""
			cfg := Config{From: from.Client, To: to.Client, OnDifference: func(s string) { diffs += s + "\n" }}
			_, err := Run(t.Context(), cfg)
			if err == nil || !strings.Contains(diffs+err.Error(), row.want) {
				t.Errorf("got %v and differences %q, want %q", err, diffs, row.want)
			}
			if after := to.content(); !maps.Equal(before, after) {
				t.Errorf("the target changed from %v to %v", before, after)
			}
		})
	}
}

// TestMirror checks that Mirror overwrites and deletes data to make the target match the source.
func TestMirror(t *testing.T) {
	for name, newTarget := range targets {
		t.Run(name, func(t *testing.T) {
			from, to := newEmbedded(t), newTarget(t)
			from.mustDo(setCounter("t", "a", 1), setCounter("t", "b", 0), addItem("t", "s", "i"), addItem("t", "s", "j"))
			to.mustDo(setCounter("t", "a", 7), setCounter("t", "c", 1), addItem("t", "s", "j"), addItem("t", "s", "k"), addItem("t", "u", "x"))
			for _, hash := range []string{"changed", "extra", "missing"} {
				from.mustDo(setField("t", hash, "f", 1), setField("t", hash, "g", 2), expire("t", hash, time.Hour))
				to.mustDo(setField("t", hash, "f", 1), expire("t", hash, time.Hour))
			}
			to.mustDo(setField("t", "changed", "g", 3), setField("t", "extra", "h", 3), setField("t", "deleted", "f", 1))
			if _, err := Run(t.Context(), Config{From: from.Client, To: to.Client, Mirror: true}); err != nil {
				t.Fatal(err)
			}
			mustEqual(t, from, to)
		})
	}
}

// TestExpiry checks that TTLs are copied, and that a counter that expires during the migration is not
// reported as a difference.
func TestExpiry(t *testing.T) {
	from := newEmbedded(t)
	from.mustDo(setCounter("t", "forever", 1), withTTL(setCounter("t", "hour", 2), time.Hour),
		withTTL(setCounter("t", "soon", 3), 30*time.Second),
		addItem("t", "s", "i"), expire("t", "s", time.Hour))
	to := newEmbedded(t)
	cfg := Config{From: from.Client, To: to.Client}
	cfg.OnProgress = func(phase Phase, _ Totals) {
		if phase == Waiting {
			from.mustDo(deleteOp("t", "soon")) // simulates its expiry
		}
	}
	for range 2 { // the second run has nothing to copy
		if _, err := Run(t.Context(), cfg); err != nil {
			t.Fatal(err)
		}
	}
	tenantClient, _ := to.WithTenant("t")
	ttls := make(map[string]int64)
	for e, err := range listCounters(t.Context(), tenantClient) {
		if err != nil {
			t.Fatal(err)
		}
		ttls[e.name] = e.ttlMs
	}
	for e, err := range listSets(t.Context(), tenantClient) {
		if err != nil {
			t.Fatal(err)
		}
		ttls[e.name] = e.ttlMs
	}
	hour := time.Hour.Milliseconds()
	if len(ttls) != 4 || ttls["forever"] != 0 || ttls["soon"] == 0 ||
		ttls["hour"] <= hour/2 || ttls["hour"] > hour || ttls["s"] <= hour/2 {
		t.Errorf("got TTLs %v ms, want those of the source", ttls)
	}
}

// TestSourceWriteAfterCopy checks that verification reports writes made to the source after the copy.
func TestSourceWriteAfterCopy(t *testing.T) {
	for _, row := range []struct {
		write client.Op
		want  string
	}{
		{client.Op{Kind: client.KindAdd, Tenant: "t", Name: "a", Value: quipu.Int(1)}, "t/a: 2 in the source, 1 in the target"},
		{addWithID("t", "a", 0, store.NewIDSource(nil).Next().String()), "1 request IDs were used in the source"},
		{deleteOp("t", "a"), "t/a: absent in the source, 1 in the target"},
		{addItem("t", "s", "late"), `t/s: item "late" only in the source`},
		{setCounter("u", "a", 1), "u/a: 1 in the source, absent in the target"},
		{deleteOp("v", "a"), "v/a: absent in the source, 1 in the target"},
	} {
		from, to := newEmbedded(t), newEmbedded(t)
		from.mustDo(setCounter("t", "a", 1), addItem("t", "s", "i"), setCounter("v", "a", 1))
		diffs := ""
		cfg := Config{From: from.Client, To: to.Client, OnDifference: func(s string) { diffs += s }}
		cfg.OnProgress = func(phase Phase, _ Totals) {
			if phase == Waiting {
				from.mustDo(row.write)
			}
		}
		if _, err := Run(t.Context(), cfg); !errors.Is(err, ErrMismatch) || !strings.Contains(diffs+err.Error(), row.want) {
			t.Errorf("got %v and differences %q, want ErrMismatch and %q", err, diffs, row.want)
		}
	}
}

// TestSelectedTenants checks that only the listed tenants are migrated.
func TestSelectedTenants(t *testing.T) {
	from, to := newEmbedded(t), newTableStore(t)
	from.mustDo(setCounter("a", "c", 1), withTTL(setCounter("b", "c", 2), time.Hour), setCounter("unlisted", "c", 3))
	if _, err := Run(t.Context(), Config{From: from.Client, To: to.Client, Tenants: []string{"a", "b"}}); err != nil {
		t.Fatal(err)
	}
	if got, want := to.content(), map[string]string{"a counter c": "1 0", "b counter c": "2 0"}; !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// TestEmptyTenant checks that OnEmptyTenant is called for a listed tenant that the source lacks.
func TestEmptyTenant(t *testing.T) {
	from, to := newEmbedded(t), newEmbedded(t)
	from.mustDo(setCounter("a", "c", 1), addItem("b", "s", "i"))
	var empty []string
	cfg := Config{From: from.Client, To: to.Client, Tenants: []string{"a", "ab", "b"}}
	cfg.OnEmptyTenant = func(tenant string) { empty = append(empty, tenant) }
	if _, err := Run(t.Context(), cfg); err != nil || !slices.Equal(empty, []string{"ab"}) {
		t.Errorf("got empty tenants %v, %v; want [ab]", empty, err)
	}
}

// TestOldRequestIDs checks that a target rejects an ID older than the retention even if it has never
// seen the ID. A settle time longer than the retention therefore makes it safe to skip request IDs.
func TestOldRequestIDs(t *testing.T) {
	ids := store.NewIDSource(func() time.Time { return time.Now().Add(-24*time.Hour - time.Minute) })
	for name, newTarget := range targets {
		to := newTarget(t)
		_, err := to.Do(t.Context(), addWithID("t", "a", 1, ids.Next().String()))
		if !errors.Is(err, quipu.ErrIDExpired) {
			t.Errorf("%s: got %v, want ErrIDExpired", name, err)
		}
	}
}

// TestDelayedRequestDuringSettle checks that a delayed write from an interrupted run does not overwrite
// the newer value that the next run has copied.
func TestDelayedRequestDuringSettle(t *testing.T) {
	from, to := newEmbedded(t), newTableStore(t)
	from.mustDo(setCounter("t", "a", 1))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	// Interrupt the first run, and hold back its write of the value 1.
	var deliverDelayed func()
	delayWrite := func(r *http.Request, serve func()) {
		if r.Method != http.MethodPost {
			return
		}
		body, err := io.ReadAll(r.Body)
		if err != nil {
			t.Error(err)
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		if strings.Contains(string(body), `"op":"set"`) {
			delayedReq := r.Clone(context.Background())
			delayedReq.Body = io.NopCloser(bytes.NewReader(body))
			deliverDelayed = func() { to.deliver(delayedReq) }
			cancel()
			panic(http.ErrAbortHandler)
		}
	}
	to.fault.Store(&delayWrite)
	if _, err := Run(ctx, Config{From: from.Client, To: to.Client}); !errors.Is(err, context.Canceled) {
		t.Fatalf("interrupted run: got %v, want context.Canceled", err)
	}
	to.fault.Store(nil)

	// The second run copies the value 2. The delayed write then fails its precondition.
	from.mustDo(setCounter("t", "a", 2))
	diffs := ""
	cfg := Config{From: from.Client, To: to.Client, OnDifference: func(s string) { diffs += s }}
	cfg.OnProgress = func(phase Phase, _ Totals) {
		if phase == Waiting && deliverDelayed != nil {
			deliverDelayed()
			deliverDelayed = nil
		}
	}
	if _, err := Run(t.Context(), cfg); err != nil || deliverDelayed != nil {
		t.Fatalf("got %v and differences %q, want success after the delayed write", err, diffs)
	}
	mustEqual(t, from, to)
}

// TestLostIDImportResponse checks that a write to the source after the values were verified is
// detected, even if the response that reports its request ID as new is lost.
func TestLostIDImportResponse(t *testing.T) {
	from, to := newEmbedded(t), newEmbedded(t)
	from.mustDo(setCounter("t", "a", 1))
	var verifying, wrote, lost bool
	write := func(r *http.Request, _ func()) {
		if verifying && !wrote && r.URL.Path == "/v1/request-ids" {
			wrote = true
			from.mustDo(addWithID("t", "a", 1, store.NewIDSource(nil).Next().String()))
		}
	}
	dropResponse := func(r *http.Request, serve func()) {
		if verifying && !lost && r.URL.Path == "/v1/request-ids" {
			lost = true
			serve()
			panic(http.ErrAbortHandler)
		}
	}

	from.fault.Store(&write)
	to.fault.Store(&dropResponse)
	diffs := ""
	_, err := Run(t.Context(), Config{From: from.Client, To: to.Client,
		OnProgress:   func(phase Phase, _ Totals) { verifying = phase == Verifying },
		OnDifference: func(s string) { diffs += s },
	})
	if !errors.Is(err, ErrMismatch) || !lost {
		t.Errorf("got %v, differences %q, response lost = %t; want ErrMismatch after a lost response", err, diffs, lost)
	}
}

// TestMirrorTargetOnlyTenant checks that Mirror reports a tenant that exists only in the target, and
// empties it only if it is listed explicitly.
func TestMirrorTargetOnlyTenant(t *testing.T) {
	for name, newTarget := range targets {
		t.Run(name, func(t *testing.T) {
			from, to := newEmbedded(t), newTarget(t)
			from.mustDo(setCounter("t", "a", 1), setCounter("v", "a", 1), addItem("w", "s", "i"))
			diffs := ""
			cfg := Config{From: from.Client, To: to.Client, OnDifference: func(s string) { diffs += s + "\n" }}
			if _, err := Run(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
			from.mustDo(deleteOp("v", "a"), deleteOp("w", "s"))
			cfg.Mirror = true
			_, err := Run(t.Context(), cfg)
			if !errors.Is(err, ErrConflict) || !strings.HasPrefix(diffs, "tenant v is only in the target") ||
				!strings.Contains(diffs, "\ntenant w is") {
				t.Errorf("got %v and differences %q, want ErrConflict for tenants v and w", err, diffs)
			}
			cfg.Tenants = []string{"t", "v", "w"}
			if _, err := Run(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
			cfg.Tenants = nil // the emptied tenants no longer conflict
			if _, err := Run(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
			mustEqual(t, from, to)
		})
	}
}

// TestExpiresInOneCluster checks that a difference is not ignored if the entry is about to expire in
// only one of the clusters.
func TestExpiresInOneCluster(t *testing.T) {
	soon := 50 * time.Second
	for want, ops := range map[string]struct{ source, target []client.Op }{
		"t/a: 2 in the source, 1 that expires in": {
			source: []client.Op{setCounter("t", "a", 2)},
			target: []client.Op{withTTL(setCounter("t", "a", 1), soon)},
		},
		"t/a: 4 that expires in": {
			source: []client.Op{withTTL(setCounter("t", "a", 4), soon), setCounter("t", "b", 1)},
			target: []client.Op{setCounter("t", "a", 3)},
		},
		"t/s: a set that never expires in the source, and expires in": {
			source: []client.Op{addItem("t", "s", "i")},
			target: []client.Op{addItem("t", "s", "i"), expire("t", "s", soon)},
		},
	} {
		from, to := newEmbedded(t), newEmbedded(t)
		from.mustDo(ops.source...)
		to.mustDo(ops.target...)
		diffs := ""
		cfg := Config{From: from.Client, To: to.Client, OnDifference: func(s string) { diffs += s }}
		if _, err := Run(t.Context(), cfg); !errors.Is(err, ErrConflict) || !strings.HasPrefix(diffs, want) {
			t.Errorf("got %v and differences %q, want ErrConflict and %q", err, diffs, want)
		}
		cfg.Mirror = true
		if _, err := Run(t.Context(), cfg); err != nil {
			t.Error(err)
		}
		mustEqual(t, from, to)
	}
}

// TestDelayedRequestAfterRun checks that the first attempt of a retried write has no effect if it
// arrives after the migration, when clients have already modified the target.
func TestDelayedRequestAfterRun(t *testing.T) {
	for name, newTarget := range targets {
		t.Run(name, func(t *testing.T) {
			from, to := newEmbedded(t), newTarget(t)
			from.mustDo(setCounter("t", "a", 1), setCounter("t", "b", 1), setCounter("t", "c", 1),
				addItem("t", "s", "i"), addItem("t", "s", "j"), addItem("t", "u", "i"), addItem("t", "x", "i"))
			from.mustDo(expire("t", "x", time.Hour))
			cfg := Config{From: from.Client, To: to.Client}

			// Hold back the first attempt of each write request, and let its retry through.
			var deliveries []func()
			firstAttempt := false
			delayWrite := func(r *http.Request, serve func()) {
				body, err := io.ReadAll(r.Body)
				if err != nil {
					t.Error(err)
				}
				r.Body = io.NopCloser(bytes.NewReader(body))
				if r.URL.Path != "/v1/batch" || strings.Contains(string(body), `"op":"get"`) {
					return
				}
				firstAttempt = !firstAttempt
				if firstAttempt {
					delayedReq := r.Clone(context.Background())
					delayedReq.Body = io.NopCloser(bytes.NewReader(body))
					deliveries = append(deliveries, func() { to.deliver(delayedReq) })
					panic(http.ErrAbortHandler)
				}
			}
			to.fault.Store(&delayWrite)

			// Migrate twice, so that the delayed requests also contain overwrites and deletions.
			if _, err := Run(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
			from.mustDo(setCounter("t", "a", 2), deleteOp("t", "b"),
				client.Op{Kind: client.KindRemoveItem, Tenant: "t", Name: "s", Member: "j"}, deleteOp("t", "u"))
			cfg.Mirror = true
			if _, err := Run(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
			to.fault.Store(nil)

			// Modify the target as clients would, and then deliver the delayed requests.
			to.mustDo(client.Op{Kind: client.KindAdd, Tenant: "t", Name: "a", Value: quipu.Int(1)}, setCounter("t", "b", 5), deleteOp("t", "c"),
				client.Op{Kind: client.KindRemoveItem, Tenant: "t", Name: "s", Member: "i"}, addItem("t", "s", "j"), addItem("t", "u", "k"))
			to.mustDo(client.Op{Kind: client.KindExpire, Tenant: "t", Name: "x", Expiry: client.ExpiryRemove})
			want := to.content()
			const wantDelayed = 3 // one batch per run, plus one for the set's TTL
			if len(deliveries) != wantDelayed {
				t.Errorf("got %d delayed requests, want %d", len(deliveries), wantDelayed)
			}
			for _, deliver := range deliveries {
				deliver()
			}
			if got := to.content(); !maps.Equal(got, want) {
				t.Errorf("delayed requests changed the target:\n got %v\nwant %v", got, want)
			}
			tenantClient, _ := to.WithTenant("t")
			for e, err := range listSets(t.Context(), tenantClient) {
				if err != nil || e.ttlMs != 0 {
					t.Errorf("set %s: got TTL %d ms, %v; want no TTL", e.name, e.ttlMs, err)
				}
			}
		})
	}
}

// TestDelayedFieldWrites checks that the requests of interrupted runs cannot overwrite a hash that clients have since changed.
func TestDelayedFieldWrites(t *testing.T) {
	from, to := newEmbedded(t), newEmbedded(t)
	var delayed []*http.Request
	for value := range int64(2) { // the first round creates the hash, and the second replaces it
		from.mustDo(setField("t", "h", "f", value))
		cfg := Config{From: from.Client, To: to.Client, Mirror: true}
		ctx, cancel := context.WithCancel(t.Context())
		held := make(chan *http.Request, 1)
		to.fault.Store(new(func(r *http.Request, _ func()) {
			body, _ := io.ReadAll(r.Body)
			r.Body = io.NopCloser(bytes.NewReader(body))
			if bytes.Contains(body, []byte(`"op":"setField"`)) {
				cancel()
				held <- r.Clone(context.Background())
				panic(http.ErrAbortHandler)
			}
		}))
		if _, err := Run(ctx, cfg); err == nil {
			t.Fatal("the run was not interrupted")
		}
		delayed = append(delayed, <-held)
		to.fault.Store(nil)
		if _, err := Run(t.Context(), cfg); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []*cluster{from, to} {
		c.mustDo(setField("t", "h", "f", 9))
	}
	for _, r := range delayed {
		to.deliver(r)
		mustEqual(t, from, to)
	}
}

// TestMirrorAllItems checks that a set keeps its TTL when all its items are replaced.
func TestMirrorAllItems(t *testing.T) {
	from, to := newEmbedded(t), newEmbedded(t)
	// "a" sorts before "z", so the target's only item is removed first, which deletes the set.
	from.mustDo(addItem("t", "s", "z"), expire("t", "s", time.Hour))
	to.mustDo(addItem("t", "s", "a"), expire("t", "s", time.Hour))
	diffs := ""
	cfg := Config{From: from.Client, To: to.Client, Mirror: true, OnDifference: func(s string) { diffs += s }}
	if _, err := Run(t.Context(), cfg); err != nil {
		t.Errorf("got %v and differences %q, want success", err, diffs)
	}
	mustEqual(t, from, to)
}

// TestRetryWithoutID checks that a write is retried without its request ID if the target rejects the
// ID.
func TestRetryWithoutID(t *testing.T) {
	for _, code := range []string{"id-ahead", "id-expired"} {
		requestsWithID := 0
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			// "key" is the JSON field for an operation's request ID.
			if body, _ := io.ReadAll(r.Body); strings.Contains(string(body), `"key"`) {
				requestsWithID++
				io.WriteString(w, `[{"outcome":"not_applied","error":{"type":"urn:quipu:problem:`+code+`"}}]`)
				return
			}
			io.WriteString(w, `[{"outcome":"applied"}]`)
		}))
		to, err := client.New(client.Config{Servers: []string{server.URL}, NoIDs: true})
		if err != nil {
			t.Fatal(err)
		}
		w := writer{to: to}
		err = errors.Join(w.put(t.Context(), addItem("t", "s", "i")), w.flush(t.Context()))
		if err != nil || w.written != 1 || requestsWithID != 1 {
			t.Errorf("%s: got %d writes and %d requests with an ID, %v; want 1 and 1", code, w.written, requestsWithID, err)
		}
		to.CloseIdle()
		server.Close()
	}
}
