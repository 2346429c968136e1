package migrate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/raftstore"
	"github.com/quipudb/quipu/internal/store/raftstore/wal"
	"github.com/quipudb/quipu/internal/store/tablestore"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// cluster is a node of its own, behind its HTTP API.
type cluster struct {
	*client.Client
	t *testing.T
	// fault is called before each request, if set. It ends the request, passes it on
	// and loses the answer, or does nothing.
	fault atomic.Pointer[func(r *http.Request, serve func())]
	// deliver serves a request that comes late.
	deliver func(*http.Request)
}

func serve(t *testing.T, s store.Store, tenants httpapi.Tenants) *cluster {
	t.Helper()
	p, err := pool.New(pool.Config{Store: s})
	if err != nil {
		t.Fatal(err)
	}
	api, err := httpapi.New(httpapi.Config{Backend: p, Tenants: tenants, RequestIDs: s, Deadline: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{t: t, deliver: func(r *http.Request) { api.Handler().ServeHTTP(httptest.NewRecorder(), r) }}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if fault := c.fault.Load(); fault != nil {
			(*fault)(r, func() { c.deliver(r) })
		}
		api.Handler().ServeHTTP(w, r)
	}))
	c.Client, err = client.New(client.Config{Servers: []string{server.URL}, NoIDs: true, AttemptTimeout: 2 * time.Minute, Timeout: 5 * time.Minute})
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

// strictTenants are those of the embedded store.
type strictTenants struct{}

func (strictTenants) TenantMode(context.Context, string) (string, error) { return "strict", nil }

func (strictTenants) SetTenantMode(_ context.Context, _, mode string) error {
	if mode != "strict" {
		return httpapi.ErrRefused
	}
	return nil
}

func embedded(t *testing.T) *cluster { return embeddedWith(t, 0) }

// embeddedWith remembers request ids for so long, as usual if 0.
func embeddedWith(t *testing.T, window time.Duration) *cluster {
	t.Helper()
	s, err := raftstore.Open(raftstore.Config{Dir: "data", NodeName: "n", Window: window, FS: wal.VFS(vfs.NewMem()), CacheBytes: 1 << 20, FreeSpaceFloorBytes: 1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return serve(t, s, strictTenants{})
}

// tableTenants are those of a database.
type tableTenants struct{ *tablestore.Store }

func (s tableTenants) TenantMode(ctx context.Context, tenant string) (string, error) {
	m, err := s.Mode(ctx, tenant)
	return m.String(), err
}

func (s tableTenants) SetTenantMode(ctx context.Context, tenant, mode string) error {
	m, err := tablestore.ParseMode(mode)
	if err == nil {
		err = s.SetMode(ctx, tenant, m)
	}
	if errors.Is(err, tablestore.ErrInUse) {
		return fmt.Errorf("%w: %w", httpapi.ErrRefused, err)
	}
	return err
}

func database(t *testing.T) *cluster {
	t.Helper()
	s, err := tablestore.Open(context.Background(), memtable.New(), tablestore.Config{Node: "n", Deadline: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return serve(t, s, tableTenants{s})
}

// do runs operations of which none may be refused.
func (c *cluster) do(ops ...quipu.Op) {
	c.t.Helper()
	results, err := c.Batch(c.t.Context(), ops)
	if err != nil {
		c.t.Fatal(err)
	}
	for i := range results {
		if err := results[i].Err(); err != nil {
			c.t.Fatalf("%+v: %v", ops[i], err)
		}
	}
}

func set(tenant, name string, value int64) quipu.Op {
	return quipu.Op{Kind: quipu.KindSet, Tenant: tenant, Name: name, Value: value}
}

func addItem(tenant, set, item string) quipu.Op {
	return quipu.Op{Kind: quipu.KindAddItem, Tenant: tenant, Name: set, Item: item}
}

func expiring(op quipu.Op, ttl time.Duration) quipu.Op {
	op.Options = &quipu.Options{Expiry: quipu.Expiry{Mode: quipu.ExpirySet, Ms: ttl.Milliseconds()}}
	return op
}

// content is all that a cluster holds but its nodes' own figures.
func (c *cluster) content() map[string]int64 {
	c.t.Helper()
	ctx, all := c.t.Context(), make(map[string]int64)
	check := func(err error) {
		if err != nil {
			c.t.Fatal(err)
		}
	}
	for tenant, err := range c.Tenants(ctx) {
		check(err)
		of, err := c.WithTenant(tenant)
		check(err)
		if quipu.Reserved(tenant) {
			continue
		}
		for e, err := range counters(ctx, of) {
			check(err)
			all[tenant+" counter "+e.name] = e.value
		}
		for e, err := range sets(ctx, of) {
			check(err)
			all[tenant+" set "+e.name] = e.value
			for i, err := range items(ctx, of, e.name) {
				check(err)
				all[tenant+" item "+e.name+" "+i.name] = 1
			}
		}
	}
	return all
}

func mustEqual(t *testing.T, from, to *cluster) {
	t.Helper()
	want, got := from.content(), to.content()
	if len(want) == 0 || !maps.Equal(got, want) {
		t.Fatalf("the target holds %d entries, the source %d; they differ:\n%.2000v\n%.2000v", len(got), len(want), got, want)
	}
}

// fill gives a cluster several tenants, names that need escaping, and more than a page
// and a batch of each.
func fill(c *cluster) {
	rng := rand.New(rand.NewPCG(1, 2))
	var ops []quipu.Op
	for i := range 2300 {
		ops = append(ops, set("default", fmt.Sprintf("path/%d ü", i), rng.Int64N(1e9)-5e8), addItem("default", "items", fmt.Sprint("item ", i)))
	}
	for i := range 10 {
		tenant := fmt.Sprintf("t/%d", i)
		ops = append(ops, set(tenant, "..", int64(i)), addItem(tenant, "clients", "a"), addItem(tenant, "clients", "b"), addItem(tenant, "more", fmt.Sprint(i)))
	}
	c.do(ops...)
}

// requests are operations under request ids, more than a page of them, with their answers.
type requests struct {
	ops   []quipu.Op
	first []quipu.Result
}

func ask(c *cluster) *requests {
	c.t.Helper()
	ids, r := quipu.NewIDSource(nil), &requests{}
	keyed := func(op quipu.Op) {
		if op.Options == nil {
			op.Options = &quipu.Options{}
		}
		op.Options.ID = ids.Next()
		r.ops = append(r.ops, op)
	}
	for i := range 600 {
		keyed(quipu.Op{Kind: quipu.KindAdd, Tenant: "asked", Name: "hot", Value: int64(i)})
		bounded := &quipu.Options{}
		if i%2 == 0 {
			bounded.Upper, bounded.HasUpper = 5, true
		}
		keyed(quipu.Op{Kind: quipu.KindAdd, Tenant: "asked", Name: fmt.Sprint("cold/", i), Value: 3, Options: bounded})
		keyed(addItem("asked", "set", fmt.Sprint(i)))
	}
	keyed(quipu.Op{Kind: quipu.KindDelete, Tenant: "asked", Name: "cold/7"})
	r.first = c.results(r.ops)
	return r
}

func (c *cluster) results(ops []quipu.Op) []quipu.Result {
	c.t.Helper()
	results, err := c.Batch(c.t.Context(), ops)
	if err != nil {
		c.t.Fatal(err)
	}
	return results
}

// again repeats the requests at a cluster, which is to give the first answers and to count
// nothing, and to refuse others under the same ids.
func (r *requests) again(c *cluster) {
	c.t.Helper()
	before := c.content()
	others := slices.Clone(r.ops)
	for i := range others {
		if others[i].Item != "" {
			others[i].Item += "'"
		} else {
			others[i].Kind, others[i].Value = quipu.KindAdd, others[i].Value+1
		}
	}
	for i, got := range c.results(r.ops) {
		want := r.first[i]
		if !got.Replayed || got.Code != want.Code || got.Value != want.Value || got.Changed != want.Changed || got.Old != want.Old || got.Revision != want.Revision {
			c.t.Fatalf("%v of %s again\n got %+v\nwant %+v", r.ops[i].Kind, r.ops[i].Name, got, want)
		}
	}
	for i, got := range c.results(others) {
		if got.Code != quipu.CodeIDReused {
			c.t.Fatalf("another operation than %v of %s: %+v", r.ops[i].Kind, r.ops[i].Name, got)
		}
	}
	if after := c.content(); !maps.Equal(before, after) {
		c.t.Fatal("a repeat has counted")
	}
}

// TestRequestIDs: what the source has answered the target answers so too, and the one to
// which that is moved.
func TestRequestIDs(t *testing.T) {
	for name, target := range targets {
		t.Run(name, func(t *testing.T) {
			from, to, back := embedded(t), target.open(t), embedded(t)
			asked := ask(from)
			there, err := Run(t.Context(), Config{From: from.Client, To: to.Client, Mode: target.mode})
			if err != nil {
				t.Fatal(err)
			}
			asked.again(to)
			totals, err := Run(t.Context(), Config{From: to.Client, To: back.Client})
			if err != nil {
				t.Fatal(err)
			}
			if want := int64(len(asked.ops)) + there.Written; totals.RequestIDs != want {
				t.Errorf("%d request ids came back, want %d: those of the first run's own writes too", totals.RequestIDs, want)
			}
			asked.again(back)
		})
	}
}

// TestWindows: request ids are not valid for longer or shorter than the source has promised.
func TestWindows(t *testing.T) {
	from, to := embedded(t), embeddedWith(t, time.Hour)
	from.do(set("t", "a", 1))
	told := ""
	cfg := Config{From: from.Client, To: to.Client, OnDifference: func(s string) { told += s }}
	if _, err := Run(t.Context(), cfg); !errors.Is(err, ErrInTheWay) || told != "the source remembers request ids for 24h0m0s, the target 1h0m0s" {
		t.Errorf("%v, told %q", err, told)
	}
	cfg.LeaveIDs = true
	if _, err := Run(t.Context(), cfg); err != nil {
		t.Error(err)
	}
}

var targets = map[string]struct {
	open func(*testing.T) *cluster
	mode string
}{"embedded": {embedded, ""}, "spread": {database, "spread"}, "strict": {database, "strict"}}

// TestKilled: runs that are ended anywhere, while both clusters lose requests and
// answers, and one that comes to its end.
func TestKilled(t *testing.T) {
	for name, target := range targets {
		t.Run(name, func(t *testing.T) {
			from, to := embedded(t), target.open(t)
			fill(from)
			asked := ask(from)
			lossy := func(r *http.Request, serve func()) {
				switch rand.IntN(20) {
				case 0:
					panic(http.ErrAbortHandler)
				case 1:
					serve()
					panic(http.ErrAbortHandler)
				}
			}
			from.fault.Store(&lossy)
			killed := 0
			for after := int64(1); ; after += after/2 + 2 {
				ctx, kill := context.WithCancel(t.Context())
				var calls atomic.Int64
				deadly := func(r *http.Request, serve func()) {
					if calls.Add(1) == after {
						kill()
					}
					lossy(r, serve)
				}
				to.fault.Store(&deadly)
				_, err := Run(ctx, Config{From: from.Client, To: to.Client, Mode: target.mode})
				dead := ctx.Err() != nil
				kill()
				if err == nil {
					break
				}
				if !dead {
					t.Fatal(err)
				}
				killed++
			}
			if killed < 3 {
				t.Errorf("only %d runs were killed", killed)
			}
			from.fault.Store(nil)
			to.fault.Store(nil)
			mustEqual(t, from, to)
			asked.again(to)
		})
	}
}

// TestBack: what a database holds comes back whole.
func TestBack(t *testing.T) {
	from, to, back := embedded(t), database(t), embedded(t)
	fill(from)
	for _, way := range []struct {
		from, to *cluster
		mode     string
		ids      int64
	}{{from, to, "spread", 0}, {to, back, "", 4640}} { // those of the first run's own writes
		totals, err := Run(t.Context(), Config{From: way.from.Client, To: way.to.Client, Mode: way.mode})
		if err != nil {
			t.Fatal(err)
		}
		if want := (Totals{Tenants: 11, Counters: 2310, Sets: 21, Items: 2330, Written: 4640, RequestIDs: way.ids}); totals != want {
			t.Errorf("moved %+v, want %+v", totals, want)
		}
	}
	mustEqual(t, from, back)
}

// TestRefusals: what is in the way is named, and nothing is written.
func TestRefusals(t *testing.T) {
	for _, row := range []struct {
		name     string
		to       func(*testing.T) *cluster
		mode     string
		from, in []quipu.Op
		want     string
	}{
		{"other value", embedded, "", []quipu.Op{set("t", "a", 1), set("t", "b", 2)}, []quipu.Op{set("t", "b", 3)}, "t/b: 2 in the source, 3 in the target"},
		{"more counters", embedded, "", []quipu.Op{set("t", "a", 1)}, []quipu.Op{set("t", "b", 3)}, "t/b: absent in the source, 3 in the target"},
		{"more sets", embedded, "", []quipu.Op{set("t", "a", 1)}, []quipu.Op{addItem("t", "s", "i")}, "t/s: a set of 1 items only in the target"},
		{"more items", embedded, "", []quipu.Op{addItem("t", "s", "i")}, []quipu.Op{addItem("t", "s", "j")}, `t/s: item "j" only in the target`},
		{"a set there", embedded, "", []quipu.Op{set("t", "a", 1)}, []quipu.Op{addItem("t", "a", "j")}, "t/a: a counter in the source, a set in the target"},
		{"a counter there", embedded, "", []quipu.Op{addItem("t", "a", "j")}, []quipu.Op{set("t", "a", 1)}, "t/a: a set in the source, a counter in the target"},
		{"expiry, spread", database, "spread", []quipu.Op{expiring(set("t", "a", 1), time.Hour)}, nil, "t/a: expires, which spread tenants do not serve"},
		{"a set's expiry", database, "strict", []quipu.Op{addItem("t", "s", "i"), expiring(quipu.Op{Kind: quipu.KindExpire, Tenant: "t", Name: "s"}, time.Hour)}, nil, "t/s: is a set that expires"},
		{"no mode", database, "", []quipu.Op{set("t", "a", 1)}, nil, "strict in the source and would be spread in the target"},
		{"no such mode", embedded, "spread", []quipu.Op{set("t", "a", 1)}, nil, "make it spread in the target"},
		{"too late for the mode", database, "strict", []quipu.Op{set("t", "a", 1)}, []quipu.Op{set("t", "a", 1)}, "chosen before the first write"},
	} {
		t.Run(row.name, func(t *testing.T) {
			from, to := embedded(t), row.to(t)
			from.do(row.from...)
			if len(row.in) > 0 {
				to.do(row.in...)
			}
			before, told := to.content(), ""
			_, err := Run(t.Context(), Config{From: from.Client, To: to.Client, Mode: row.mode, OnDifference: func(s string) { told += s + "\n" }})
			if err == nil || !strings.Contains(told+err.Error(), row.want) {
				t.Errorf("%v, told %q; want %q", err, told, row.want)
			}
			if after := to.content(); !maps.Equal(before, after) {
				t.Errorf("the target held %v, and then %v", before, after)
			}
		})
	}
}

// TestMirror: the target becomes what the source is, whatever it held.
func TestMirror(t *testing.T) {
	for name, target := range targets {
		t.Run(name, func(t *testing.T) {
			from, to := embedded(t), target.open(t)
			from.do(set("t", "a", 1), set("t", "b", 0), addItem("t", "s", "i"), addItem("t", "s", "j"))
			if target.mode != "" {
				of, _ := to.WithTenant("t")
				if err := of.SetTenantMode(t.Context(), target.mode); err != nil {
					t.Fatal(err)
				}
			}
			to.do(set("t", "a", 7), set("t", "c", 1), addItem("t", "s", "j"), addItem("t", "s", "k"), addItem("t", "u", "x"))
			if _, err := Run(t.Context(), Config{From: from.Client, To: to.Client, Mode: target.mode, Mirror: true}); err != nil {
				t.Fatal(err)
			}
			mustEqual(t, from, to)
		})
	}
}

// TestExpiry: what remains until an expiry is moved, and what is gone meanwhile is no
// difference.
func TestExpiry(t *testing.T) {
	from := embedded(t)
	from.do(set("t", "stays", 1), expiring(set("t", "hour", 2), time.Hour), expiring(set("t", "soon", 3), 30*time.Second),
		addItem("t", "s", "i"), expiring(quipu.Op{Kind: quipu.KindExpire, Tenant: "t", Name: "s"}, time.Hour))
	to := embedded(t)
	cfg := Config{From: from.Client, To: to.Client}
	cfg.OnProgress = func(phase Phase, _ Totals) {
		if phase == Waiting {
			from.do(quipu.Op{Kind: quipu.KindDelete, Tenant: "t", Name: "soon"})
		}
	}
	for range 2 { // the second has nothing to do
		if _, err := Run(t.Context(), cfg); err != nil {
			t.Fatal(err)
		}
	}
	of, _ := to.WithTenant("t")
	ttls := make(map[string]int64)
	for e, err := range counters(t.Context(), of) {
		if err != nil {
			t.Fatal(err)
		}
		ttls[e.name] = e.ttl
	}
	for e, err := range sets(t.Context(), of) {
		if err != nil {
			t.Fatal(err)
		}
		ttls[e.name] = e.ttl
	}
	hour := time.Hour.Milliseconds()
	if len(ttls) != 4 || ttls["stays"] != 0 || ttls["hour"] <= hour/2 || ttls["hour"] > hour || ttls["s"] <= hour/2 || ttls["soon"] == 0 {
		t.Errorf("what remains: %v", ttls)
	}
}

// TestSourceGoesOn: writes to the source after the copy are found and named.
func TestSourceGoesOn(t *testing.T) {
	for _, row := range []struct {
		late quipu.Op
		want string
	}{
		{quipu.Op{Kind: quipu.KindAdd, Tenant: "t", Name: "a", Value: 1}, "t/a: 2 in the source, 1 in the target"},
		{quipu.Op{Kind: quipu.KindAdd, Tenant: "t", Name: "a", Options: &quipu.Options{ID: quipu.NewIDSource(nil).Next()}}, "1 request ids were used in the source"},
		{quipu.Op{Kind: quipu.KindDelete, Tenant: "t", Name: "a"}, "t/a: absent in the source, 1 in the target"},
		{addItem("t", "s", "late"), `t/s: item "late" only in the source`},
		{set("u", "a", 1), "u/a: 1 in the source, absent in the target"},
		{quipu.Op{Kind: quipu.KindDelete, Tenant: "v", Name: "a"}, "the source had 2 tenants and has 1 now"},
	} {
		from, to := embedded(t), embedded(t)
		from.do(set("t", "a", 1), addItem("t", "s", "i"), set("v", "a", 1))
		told := ""
		cfg := Config{From: from.Client, To: to.Client, OnDifference: func(s string) { told += s }}
		cfg.OnProgress = func(phase Phase, _ Totals) {
			if phase == Waiting {
				from.do(row.late)
			}
		}
		if _, err := Run(t.Context(), cfg); !errors.Is(err, ErrChanged) || !strings.Contains(told+err.Error(), row.want) {
			t.Errorf("%v, told %q; want %q", err, told, row.want)
		}
	}
}

// TestChosenTenants: some go in one mode, some in another, and the rest stays.
func TestChosenTenants(t *testing.T) {
	from, to := embedded(t), database(t)
	from.do(set("a", "c", 1), expiring(set("b", "c", 2), time.Hour), set("stays", "c", 3))
	for tenant, mode := range map[string]string{"a": "spread", "b": "strict"} {
		if _, err := Run(t.Context(), Config{From: from.Client, To: to.Client, Mode: mode, Tenants: []string{tenant}}); err != nil {
			t.Fatal(err)
		}
	}
	if got, want := to.content(), map[string]int64{"a counter c": 1, "b counter c": 2}; !maps.Equal(got, want) {
		t.Errorf("moved %v, want %v", got, want)
	}
}

// TestEmptyTenant: who names a tenant that the source does not have is told so.
func TestEmptyTenant(t *testing.T) {
	from, to := embedded(t), embedded(t)
	from.do(set("a", "c", 1), addItem("b", "s", "i"))
	told := ""
	if _, err := Run(t.Context(), Config{From: from.Client, To: to.Client, Tenants: []string{"a", "ab", "b"}, OnEmpty: func(tenant string) { told += tenant + "," }}); err != nil || told != "ab," {
		t.Errorf("%v, told %q", err, told)
	}
}

// TestBeyond64Bits: a sum that can't be told is not moved as the nearest number.
func TestBeyond64Bits(t *testing.T) {
	from, to := database(t), embedded(t)
	from.do(set("t", "a", math.MaxInt64), quipu.Op{Kind: quipu.KindAdd, Tenant: "t", Name: "a", Value: 1})
	if _, err := Run(t.Context(), Config{From: from.Client, To: to.Client}); !errors.Is(err, quipu.ErrOverflow) {
		t.Errorf("%v", err)
	}
	if got := to.content(); len(got) > 0 {
		t.Errorf("moved %v", got)
	}
}

// TestOldRequestIDs: what a quiet time longer than the window is for. An id that the source
// may have taken before is refused by a target that never heard of it.
func TestOldRequestIDs(t *testing.T) {
	ids := quipu.NewIDSource(func() time.Time { return time.Now().Add(-24*time.Hour - time.Minute) })
	for name, target := range targets {
		to := target.open(t)
		_, err := to.Do(t.Context(), quipu.Op{Kind: quipu.KindAdd, Tenant: "t", Name: "a", Value: 1, Options: &quipu.Options{ID: ids.Next()}})
		if !errors.Is(err, quipu.ErrIDExpired) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestLateRequest: what a killed run had sent comes when the next one has moved a newer
// value. The quiet time is there for it to come before the comparison.
func TestLateRequest(t *testing.T) {
	from, to := embedded(t), database(t)
	from.do(set("t", "a", 1))
	ctx, kill := context.WithCancel(t.Context())
	defer kill()
	var late func()
	hold := func(r *http.Request, serve func()) {
		if r.Method != http.MethodPost {
			return
		}
		body, err := io.ReadAll(r.Body)
		if err != nil {
			t.Error(err)
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		if strings.Contains(string(body), `"op":"set"`) {
			held := r.Clone(context.Background())
			held.Body = io.NopCloser(bytes.NewReader(body))
			late = func() { to.deliver(held) }
			kill()
			panic(http.ErrAbortHandler)
		}
	}
	to.fault.Store(&hold)
	if _, err := Run(ctx, Config{From: from.Client, To: to.Client, Mode: "spread"}); !errors.Is(err, context.Canceled) {
		t.Fatalf("the killed run: %v", err)
	}
	to.fault.Store(nil)
	from.do(set("t", "a", 2))
	told := ""
	cfg := Config{From: from.Client, To: to.Client, Mode: "spread", OnDifference: func(s string) { told += s }}
	cfg.OnProgress = func(phase Phase, _ Totals) {
		if phase == Waiting && late != nil {
			late()
			late = nil
		}
	}
	if _, err := Run(t.Context(), cfg); !errors.Is(err, ErrChanged) || told != "t/a: 2 in the source, 1 in the target" {
		t.Fatalf("%v, told %q", err, told)
	}
	cfg.Mirror = true
	if _, err := Run(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	mustEqual(t, from, to)
}

// TestLostAnswerToRequestIDs: a write to the source behind the comparison of the values is
// found by its request id, also where the answer that the id was new is lost.
func TestLostAnswerToRequestIDs(t *testing.T) {
	from, to := embedded(t), embedded(t)
	from.do(set("t", "a", 1))
	verifying, wrote, lost := false, false, false
	write := func(r *http.Request, _ func()) {
		if verifying && !wrote && r.URL.Path == "/v1/request-ids" {
			wrote = true
			from.do(quipu.Op{Kind: quipu.KindAdd, Tenant: "t", Name: "a", Value: 1, Options: &quipu.Options{ID: quipu.NewIDSource(nil).Next()}})
		}
	}
	lose := func(r *http.Request, serve func()) {
		if verifying && !lost && r.URL.Path == "/v1/request-ids" {
			lost = true
			serve()
			panic(http.ErrAbortHandler)
		}
	}
	from.fault.Store(&write)
	to.fault.Store(&lose)
	told := ""
	_, err := Run(t.Context(), Config{From: from.Client, To: to.Client,
		OnProgress:   func(phase Phase, _ Totals) { verifying = phase == Verifying },
		OnDifference: func(s string) { told += s },
	})
	if !errors.Is(err, ErrChanged) || !lost {
		t.Errorf("%v, told %q; an answer was lost: %v", err, told, lost)
	}
}

// TestMirrorGoneTenant: a tenant that the source has no more since a former run is not left in
// the target without a word, nor is one deleted that may never have been in the source.
func TestMirrorGoneTenant(t *testing.T) {
	for name, target := range targets {
		t.Run(name, func(t *testing.T) {
			from, to := embedded(t), target.open(t)
			from.do(set("t", "a", 1), set("v", "a", 1), addItem("w", "s", "i"))
			told := ""
			cfg := Config{From: from.Client, To: to.Client, Mode: target.mode, OnDifference: func(s string) { told += s + "\n" }}
			if _, err := Run(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
			from.do(quipu.Op{Kind: quipu.KindDelete, Tenant: "v", Name: "a"}, quipu.Op{Kind: quipu.KindDelete, Tenant: "w", Name: "s"})
			cfg.Mirror = true
			if _, err := Run(t.Context(), cfg); !errors.Is(err, ErrInTheWay) || !strings.HasPrefix(told, "tenant v is only in the target") || !strings.Contains(told, "\ntenant w is") {
				t.Errorf("%v, told %q", err, told)
			}
			cfg.Tenants = []string{"t", "v", "w"}
			if _, err := Run(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
			cfg.Tenants = nil // those of a database are listed without names, too
			if _, err := Run(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
			mustEqual(t, from, to)
		})
	}
}

// TestExpiresInOne: what is about to expire in one cluster alone is a difference that stays.
func TestExpiresInOne(t *testing.T) {
	soon := 50 * time.Second
	for want, ops := range map[string][2][]quipu.Op{
		"t/a: 2 in the source, 1 that expires in":             {{set("t", "a", 2)}, {expiring(set("t", "a", 1), soon)}},
		"t/a: 4 that expires in":                              {{expiring(set("t", "a", 4), soon), set("t", "b", 1)}, {set("t", "a", 3)}},
		"t/s: a set that stays in the source, and expires in": {{addItem("t", "s", "i")}, {addItem("t", "s", "i"), expiring(quipu.Op{Kind: quipu.KindExpire, Tenant: "t", Name: "s"}, soon)}},
	} {
		from, to := embedded(t), embedded(t)
		from.do(ops[0]...)
		to.do(ops[1]...)
		told := ""
		cfg := Config{From: from.Client, To: to.Client, OnDifference: func(s string) { told += s }}
		if _, err := Run(t.Context(), cfg); !errors.Is(err, ErrInTheWay) || !strings.HasPrefix(told, want) {
			t.Errorf("%v, told %q; want %q", err, told, want)
		}
		cfg.Mirror = true
		if _, err := Run(t.Context(), cfg); err != nil {
			t.Error(err)
		}
		mustEqual(t, from, to)
	}
}

// TestLateAfterTheRun: what the run sent once more since nobody answered comes when the clients
// count on at the target, however late that is. It takes nothing back, and brings nothing back.
func TestLateAfterTheRun(t *testing.T) {
	for name, target := range targets {
		t.Run(name, func(t *testing.T) {
			from, to := embedded(t), target.open(t)
			from.do(set("t", "a", 1), set("t", "b", 1), set("t", "c", 1), addItem("t", "s", "i"), addItem("t", "s", "j"), addItem("t", "u", "i"), addItem("t", "x", "i"))
			expires := target.mode == "" // databases serve no sets that do
			if expires {
				from.do(expiring(quipu.Op{Kind: quipu.KindExpire, Tenant: "t", Name: "x"}, time.Hour))
			}
			cfg := Config{From: from.Client, To: to.Client, Mode: target.mode}
			var late []func()
			again := false
			hold := func(r *http.Request, serve func()) {
				body, err := io.ReadAll(r.Body)
				if err != nil {
					t.Error(err)
				}
				r.Body = io.NopCloser(bytes.NewReader(body))
				if r.URL.Path != "/v1/batch" || strings.Contains(string(body), `"op":"get"`) {
					return
				}
				if again = !again; again {
					held := r.Clone(context.Background())
					held.Body = io.NopCloser(bytes.NewReader(body))
					late = append(late, func() { to.deliver(held) })
					panic(http.ErrAbortHandler)
				}
			}
			to.fault.Store(&hold)
			if _, err := Run(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
			from.do(set("t", "a", 2), quipu.Op{Kind: quipu.KindDelete, Tenant: "t", Name: "b"},
				quipu.Op{Kind: quipu.KindRemoveItem, Tenant: "t", Name: "s", Item: "j"}, quipu.Op{Kind: quipu.KindDelete, Tenant: "t", Name: "u"})
			cfg.Mirror = true
			if _, err := Run(t.Context(), cfg); err != nil {
				t.Fatal(err)
			}
			to.fault.Store(nil)
			to.do(quipu.Op{Kind: quipu.KindAdd, Tenant: "t", Name: "a", Value: 1}, set("t", "b", 5), quipu.Op{Kind: quipu.KindDelete, Tenant: "t", Name: "c"},
				quipu.Op{Kind: quipu.KindRemoveItem, Tenant: "t", Name: "s", Item: "i"}, addItem("t", "s", "j"), addItem("t", "u", "k"))
			if expires {
				to.do(quipu.Op{Kind: quipu.KindExpire, Tenant: "t", Name: "x", Options: &quipu.Options{Expiry: quipu.Expiry{Mode: quipu.ExpiryRemove}}})
			}
			want := to.content()
			sent := 2 // by each of the two runs one, and one more for what expires
			if expires {
				sent = 3
			}
			if len(late) != sent {
				t.Errorf("%d writes are late, want %d", len(late), sent)
			}
			for _, deliver := range late {
				deliver()
			}
			if got := to.content(); !maps.Equal(got, want) {
				t.Errorf("the target holds\n%v, and held\n%v", got, want)
			}
			of, _ := to.WithTenant("t")
			for e, err := range sets(t.Context(), of) {
				if err != nil || e.ttl != 0 {
					t.Errorf("set %s expires in %d ms, %v", e.name, e.ttl, err)
				}
			}
		})
	}
}

// TestMirrorAllItems: a set keeps its expiry where all its items are replaced.
func TestMirrorAllItems(t *testing.T) {
	from, to := embedded(t), embedded(t)
	for item, c := range map[string]*cluster{"z": from, "a": to} {
		c.do(addItem("t", "s", item), expiring(quipu.Op{Kind: quipu.KindExpire, Tenant: "t", Name: "s"}, time.Hour))
	}
	told := ""
	if _, err := Run(t.Context(), Config{From: from.Client, To: to.Client, Mirror: true, OnDifference: func(s string) { told += s }}); err != nil {
		t.Errorf("%v, told %q", err, told)
	}
	mustEqual(t, from, to)
}

// TestWithoutID: a write whose request id the target does not take goes without.
func TestWithoutID(t *testing.T) {
	for _, code := range []string{"ids-full", "id-ahead", "id-expired"} {
		keys := 0
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if body, _ := io.ReadAll(r.Body); strings.Contains(string(body), `"key"`) {
				keys++
				io.WriteString(w, `[{"outcome":"not_applied","error":{"type":"urn:quipu:problem:`+code+`"}}]`)
				return
			}
			io.WriteString(w, `[{"outcome":"applied"}]`)
		}))
		to, err := client.New(client.Config{Servers: []string{server.URL}, NoIDs: true})
		if err != nil {
			t.Fatal(err)
		}
		w := writer{to: to, patience: time.Minute}
		if err := errors.Join(w.put(t.Context(), addItem("t", "s", "i")), w.flush(t.Context())); err != nil || w.written != 1 || keys != 1 {
			t.Errorf("%s: %d written, %d requests with an id, %v", code, w.written, keys, err)
		}
		to.CloseIdle()
		server.Close()
	}
}
