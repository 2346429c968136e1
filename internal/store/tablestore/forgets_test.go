package tablestore

import (
	"context"
	"fmt"
	"hash/fnv"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger/model"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/items"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// forgetful is a database that loses the last seconds of some partitions, and its nodes.
type forgetful struct {
	t     *testing.T
	seed  uint64
	rand  *memtable.Chaos
	db    *memtable.Table
	mu    sync.Mutex
	away  bool
	calls int
	nodes []*Store
	ids   *quipu.IDSource
}

func (f *forgetful) open(n int) *Store {
	way := f.db.Share()
	way.Fail(func(c memtable.Call) memtable.Fault {
		f.mu.Lock()
		away := f.away
		f.calls++
		f.mu.Unlock()
		if c.Method != memtable.Read || c.Read.Key.Family != familyMoved { // these are read under a lock
			time.Sleep(time.Millisecond)
		}
		if away {
			return memtable.Refuse
		}
		return memtable.None
	})
	s, err := Open(context.Background(), way, Config{Node: fmt.Sprint("n", n), Deadline: 10 * time.Second})
	if err != nil {
		f.t.Fatalf("seed %d: open: %v", f.seed, err)
	}
	s.sets = items.New(s.table, items.Config{BucketItems: 6, Settings: model.Settings{RetentionMs: s.cfg.Window.Milliseconds(), MaxClockSkewMs: s.cfg.SkewAllowance.Milliseconds()}})
	return s
}

func (f *forgetful) errorf(format string, args ...any) {
	f.t.Helper()
	f.t.Errorf("seed %d: "+format, append([]any{f.seed}, args...)...)
}

// some is one random operation on a name.
func (f *forgetful) some(tenant, name string) quipu.Op {
	o := quipu.Op{Tenant: tenant, Name: name}
	switch name[0] {
	case 'c':
		o.Kind = []quipu.Kind{quipu.KindAdd, quipu.KindAdd, quipu.KindAdd, quipu.KindSet, quipu.KindReset, quipu.KindDelete}[f.rand.IntN(6)]
		if o.Kind == quipu.KindAdd || o.Kind == quipu.KindSet {
			o.Value = int64(1 + f.rand.IntN(100))
		}
	case 's':
		if o.Kind = quipu.KindAddItem; f.rand.IntN(5) == 0 {
			o.Kind = quipu.KindRemoveItem
		}
		if f.rand.IntN(60) == 0 {
			o.Kind = quipu.KindDelete
		} else {
			o.Item = fmt.Sprint("i", f.rand.IntN(60))
		}
	default: // either
		o.Kind = quipu.KindAdd
		o.Value = 1
		if f.rand.IntN(2) == 0 {
			o.Kind, o.Value, o.Item = quipu.KindAddItem, 0, fmt.Sprint("i", f.rand.IntN(60))
		}
	}
	if f.rand.IntN(3) == 0 {
		o.Options = &quipu.Options{ID: f.ids.Next()}
	}
	return o
}

func (f *forgetful) run(s *Store, ops ...quipu.Op) []quipu.Result {
	b, ended := new(store.Batch), make(chan struct{})
	for i := range ops {
		b.Add(&ops[i], store.Hash(ops[i].Tenant, ops[i].Name), false)
	}
	s.Submit(b, func(*store.Batch) { close(ended) })
	<-ended
	results := make([]quipu.Result, len(ops))
	for i := range results {
		results[i].Code = b.Code
		if b.Code == quipu.CodeOK {
			results[i] = b.Results[i].Result
		}
	}
	return results
}

func (f *forgetful) stat(s *Store, p registry.Name) quipu.Result {
	r := make([]quipu.Result, 1)
	if err := s.Read(context.Background(), []quipu.Op{{Kind: quipu.KindStat, Tenant: p.Tenant(), Name: p.Name()}}, r); err != nil {
		f.errorf("%s reads %v: %v", s.cfg.Node, p, err)
	}
	return r[0]
}

func (f *forgetful) list(s *Store, req store.ListRequest) (names []string) {
	req.Limit = 5
	for {
		page, err := s.List(context.Background(), req)
		if err != nil {
			f.errorf("%s lists %+v: %v", s.cfg.Node, req, err)
			return names
		}
		for _, e := range page.Entries {
			names = append(names, e.Name)
		}
		if !page.More {
			return names
		}
		req.After = page.After
	}
}

// lead does a group on several names under the lead of one.
func (f *forgetful) lead(s *Store, tenant, suffix string) []store.RecordResult {
	ops := []quipu.Op{
		{Kind: quipu.KindAdd, Tenant: tenant, Name: "lead" + suffix, Value: 1, Options: &quipu.Options{}},
		{Kind: quipu.KindAdd, Tenant: tenant, Name: "led1" + suffix, Value: 1},
		{Kind: quipu.KindAdd, Tenant: tenant, Name: "led2" + suffix, Value: 1},
		{Kind: quipu.KindAddItem, Tenant: tenant, Name: "leditems" + suffix, Item: fmt.Sprint("i", f.rand.IntN(60))},
	}
	return together(s, ops...)
}

// TestForgetsApart: when the servers of a database have died together, each without other last seconds, all names of
// strict tenants and all sets can be read and written as ever, and what is older is there.
func TestForgetsApart(t *testing.T) {
	for _, seed := range memtable.Seeds(2) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { synctest.Test(t, func(t *testing.T) { forgetsApart(t, seed) }) })
	}
}

func forgetsApart(t *testing.T, seed uint64) {
	f := &forgetful{t: t, seed: seed, rand: memtable.NewChaos(seed), db: memtable.New(), ids: quipu.NewIDSource(nil)}
	ctx := context.Background()
	for n := range 3 {
		f.nodes = append(f.nodes, f.open(n))
	}
	defer func() {
		for _, s := range f.nodes {
			s.Close()
		}
	}()
	tenants := []string{"old strict", "sets"}
	if err := f.nodes[0].SetMode(ctx, "old strict", Strict); err != nil {
		t.Fatal(err)
	}
	names := func(age string, n int) (all []registry.Name) {
		for _, tenant := range tenants {
			for i := range n {
				if tenant != "sets" {
					all = append(all, registry.NewName(tenant, fmt.Sprint("c", age, i)), registry.NewName(tenant, fmt.Sprint("m", age, i)))
				}
				all = append(all, registry.NewName(tenant, fmt.Sprint("s", age, i)))
			}
		}
		return all
	}
	node := func() *Store { return f.nodes[f.rand.IntN(len(f.nodes))] }
	some := func(all []registry.Name, n int, pause time.Duration) {
		var wg sync.WaitGroup
		for range n {
			var ops []quipu.Op
			for range 1 + f.rand.IntN(4) {
				p := all[f.rand.IntN(len(all))]
				ops = append(ops, f.some(p.Tenant(), p.Name()))
			}
			s := node()
			led := f.rand.IntN(8) == 0
			suffix := fmt.Sprint(f.rand.IntN(2))
			wg.Go(func() { f.run(s, ops...) })
			if led {
				wg.Go(func() { f.lead(s, "old strict", suffix) })
			}
			time.Sleep(time.Duration(f.rand.IntN(int(pause))))
		}
		wg.Wait()
	}
	still, hot := names("still", 2), names("hot", 2)
	some(append(still, hot...), 150, 100*time.Millisecond)
	time.Sleep(time.Minute)
	before := make(map[registry.Name]quipu.Result)
	for _, p := range still {
		before[p] = f.stat(f.nodes[0], p)
	}
	for death := range 1 + f.rand.IntN(2) {
		salt := f.rand.IntN(math.MaxInt)
		forgets := func(k table.Key) bool {
			h := fnv.New64a()
			fmt.Fprint(h, salt, k.Family, k.ID)
			return k.Family != 'R' && h.Sum64()>>20%2 == 0
		}
		older := func(k table.Key) bool { return forgets(k) && len(k.ID)%2 == 0 }
		loseMore := f.db.CheckpointOf(older)
		tenants = append(tenants, fmt.Sprint("new", death))
		if f.rand.IntN(2) == 0 {
			f.nodes[0].SetMode(ctx, tenants[len(tenants)-1], Strict)
		}
		hot = append(hot, names(fmt.Sprint("new", death), 1)...)
		hot = slices.DeleteFunc(hot, func(p registry.Name) bool { // plain spread counters are not looked at
			if !strings.HasPrefix(p.Tenant(), "new") || p.Name()[0] == 's' {
				return false
			}
			m, err := f.nodes[0].Mode(ctx, p.Tenant())
			return err != nil || m != Strict
		})
		life, outage := time.Duration(f.rand.IntN(8000))*time.Millisecond, 10*time.Second+time.Duration(f.rand.IntN(20))*time.Second
		done := make(chan struct{})
		go func() { // also while the database dies
			some(hot, 150, 80*time.Millisecond)
			close(done)
		}()
		time.Sleep(life / 2)
		lose := f.db.CheckpointOf(func(k table.Key) bool { return forgets(k) && !older(k) })
		time.Sleep(life / 2)
		f.mu.Lock()
		f.away = true
		f.mu.Unlock()
		loseMore()
		lose()
		time.Sleep(outage)
		f.mu.Lock()
		f.away = false
		f.mu.Unlock()
		<-done
		if f.rand.IntN(2) == 0 {
			some(hot, 20, 80*time.Millisecond)
		}
		time.Sleep(time.Duration(f.rand.IntN(120)) * time.Second)
		if f.rand.IntN(2) == 0 {
			time.Sleep(time.Minute)
			n := f.rand.IntN(len(f.nodes))
			f.nodes[n].Close()
			f.nodes[n] = f.open(n)
		}
	}
	time.Sleep(3 * time.Minute)
	for _, p := range still {
		for _, s := range f.nodes {
			if r := f.stat(s, p); r.Value != before[p].Value || r.Kind != before[p].Kind || r.Existed != before[p].Existed {
				f.errorf("%s: %v, which is old, is %+v and was %+v", s.cfg.Node, p, r, before[p])
			}
		}
	}
	checked := append(still, hot...)
	checked = slices.DeleteFunc(checked, func(p registry.Name) bool { return !f.check(p) })
	for _, s := range f.nodes {
		for cursor := ""; ; {
			next, err := s.finishLeft(ctx, cursor)
			if err != nil {
				f.errorf("finish: %v", err)
			}
			if cursor = next; cursor == "" {
				break
			}
		}
	}
	for suffix := range 2 {
		for _, s := range f.nodes {
			f.checkLed(s, "old strict", fmt.Sprint(suffix))
		}
	}
	for _, tenant := range tenants {
		for _, s := range f.nodes {
			all := f.list(s, store.ListRequest{Tenant: tenant})
			for _, p := range checked {
				if p.Tenant() == tenant && !slices.Contains(all, p.Name()) {
					f.errorf("%s does not list %v", s.cfg.Node, p)
				}
			}
			if !slices.Contains(f.list(s, store.ListRequest{Target: store.ListTenants}), tenant) {
				f.errorf("%s does not list tenant %v", s.cfg.Node, tenant)
			}
		}
	}
	time.Sleep(2 * time.Minute)
	f.mu.Lock()
	f.calls = 0
	f.mu.Unlock()
	time.Sleep(time.Minute)
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.calls > 20000 {
		f.errorf("%d calls in an idle minute", f.calls)
	}
}

// check looks whether a name can be used as ever, on all nodes.
func (f *forgetful) check(p registry.Name) bool {
	if strings.Contains(p.Name(), "new") && p.Name()[0] == 's' { // that it is a set may be lost
		f.run(f.nodes[0], quipu.Op{Kind: quipu.KindAddItem, Tenant: p.Tenant(), Name: p.Name(), Item: "i0"})
	}
	if m, err := f.nodes[0].Mode(context.Background(), p.Tenant()); p.Name()[0] != 's' && (err != nil || m != Strict) {
		return false // that it was to be strict is lost
	}
	first := f.stat(f.nodes[0], p)
	for _, s := range f.nodes {
		if r := f.stat(s, p); r.Value != first.Value || r.Kind != first.Kind || r.Existed != first.Existed {
			f.errorf("%v is %+v on %s, and %+v on %s", p, r, s.cfg.Node, first, f.nodes[0].cfg.Node)
		}
	}
	if first.Kind == quipu.KindItems || first.Kind == quipu.KindNone && p.Name()[0] == 's' {
		f.checkSet(p)
		return true
	}
	if p.Name()[0] == 'm' && !first.Existed { // nothing, or what was a set
		if r := f.run(f.nodes[0], quipu.Op{Kind: quipu.KindAdd, Tenant: p.Tenant(), Name: p.Name(), Value: 0})[0]; r.Code == quipu.CodeWrongKind {
			f.checkSet(p)
			return true
		}
	}
	value := first.Value
	for _, s := range f.nodes {
		for _, id := range []quipu.RequestID{{}, f.ids.Next(), {Key: fmt.Sprint("plain", f.rand.IntN(math.MaxInt))}} {
			o := quipu.Op{Kind: quipu.KindAdd, Tenant: p.Tenant(), Name: p.Name(), Value: 3}
			times := 1
			if !id.IsZero() {
				o.Options, times = &quipu.Options{ID: id}, 2
			}
			value += 3
			for range times {
				if r := f.run(s, o)[0]; r.Code != quipu.CodeOK || r.Value != value {
					f.errorf("%s adds to %v: %+v, want %d", s.cfg.Node, p, r, value)
				}
			}
		}
		for _, o := range f.nodes {
			if r := f.stat(o, p); r.Value != value {
				f.errorf("%s reads %v: %+v, want %d", o.cfg.Node, p, r, value)
			}
		}
	}
	for _, s := range f.nodes {
		for _, kind := range []quipu.Kind{quipu.KindSet, quipu.KindReset, quipu.KindSet, quipu.KindDelete, quipu.KindAdd} {
			o := quipu.Op{Kind: kind, Tenant: p.Tenant(), Name: p.Name()}
			if value = 0; kind == quipu.KindSet || kind == quipu.KindAdd {
				o.Value, value = 7, 7
			}
			if r := f.run(s, o)[0]; r.Code != quipu.CodeOK {
				f.errorf("%s, %v of %v: %+v", s.cfg.Node, kind, p, r)
			}
			for _, o := range f.nodes {
				if r := f.stat(o, p); r.Value != value {
					f.errorf("%s reads %v: %+v, want %d", o.cfg.Node, p, r, value)
				}
			}
		}
	}
	return true
}

func (f *forgetful) checkSet(p registry.Name) {
	same := func(when string, want int) {
		f.t.Helper()
		for _, s := range f.nodes {
			all := f.list(s, store.ListRequest{Target: store.ListItems, Tenant: p.Tenant(), Name: p.Name()})
			if r := f.stat(s, p); int(r.Value) != len(all) || want >= 0 && len(all) != want {
				f.errorf("%s, %s: %v has %d items and lists %d, want %d", s.cfg.Node, when, p, r.Value, len(all), want)
				return
			}
		}
	}
	for n := range 60 { // one that was taken away and came again may be there twice
		f.run(f.nodes[n%len(f.nodes)], quipu.Op{Kind: quipu.KindAddItem, Tenant: p.Tenant(), Name: p.Name(), Item: fmt.Sprint("i", n)})
	}
	same("after the loss", 60)
	for n := range 80 {
		s := f.nodes[n%len(f.nodes)]
		item := quipu.Op{Kind: quipu.KindAddItem, Tenant: p.Tenant(), Name: p.Name(), Item: fmt.Sprint("i", n)}
		had := f.stat(s, p).Value
		r := f.run(s, item)[0]
		if now := f.stat(s, p).Value; r.Code != quipu.CodeOK || now != r.Value || r.Changed != (now == had+1) || now-had > 1 || now < had {
			f.errorf("%s adds item %d to %v, with %d: %+v, and then %d", s.cfg.Node, n, p, had, r, now)
			return
		}
	}
	same("with all items", 80)
	for n := range 60 {
		s := f.nodes[n%len(f.nodes)]
		item := quipu.Op{Kind: quipu.KindRemoveItem, Tenant: p.Tenant(), Name: p.Name(), Item: fmt.Sprint("i", n)}
		if r := f.run(s, item)[0]; !r.Changed || r.Value != int64(79-n) {
			f.errorf("%s removes item %d of %v: %+v", s.cfg.Node, n, p, r)
			return
		}
	}
	same("after most were removed", 20)
	if r := f.run(f.nodes[0], quipu.Op{Kind: quipu.KindDelete, Tenant: p.Tenant(), Name: p.Name(), Options: &quipu.Options{ID: f.ids.Next()}})[0]; r.Code != quipu.CodeOK || r.Old != 20 {
		f.errorf("delete of %v: %+v", p, r)
	}
	same("deleted", 0)
	if r := f.run(f.nodes[1], quipu.Op{Kind: quipu.KindAddItem, Tenant: p.Tenant(), Name: p.Name(), Item: "x"})[0]; r.Code != quipu.CodeOK || !r.Changed {
		f.errorf("an item after that in %v: %+v", p, r)
	}
	same("with one", 1)
}

func (f *forgetful) checkLed(s *Store, tenant, suffix string) {
	for range 3 {
		var was []int64
		all := []string{"lead" + suffix, "led1" + suffix, "led2" + suffix}
		for _, name := range all {
			was = append(was, f.stat(s, registry.NewName(tenant, name)).Value)
		}
		began := time.Now()
		r := f.lead(s, tenant, suffix)
		for i, name := range all {
			if now := f.stat(s, registry.NewName(tenant, name)).Value; r[i].Code != quipu.CodeOK || now != was[i]+1 {
				f.errorf("%s: a group has %s go from %d to %d, after %v: %+v", s.cfg.Node, name, was[i], now, time.Since(began), r[i].Result)
			}
		}
	}
}
