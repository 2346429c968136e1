//go:build integration

package cassandrastore

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/store/tablestore/tablestoretest"
	"github.com/quipudb/quipu/internal/store/tablestore/tabletest"
	"github.com/quipudb/quipu/internal/testutil/cqlproxy"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// longTier is true if the tests are built with the tag long.
var longTier bool

func TestMain(m *testing.M) { os.Exit(testserver.Main(m)) }

// prepare makes a keyspace of its own for a test.
func prepare(t *testing.T, endpoints []string, replicas int) Config {
	t.Helper()
	cfg := Config{Hosts: endpoints, Keyspace: fmt.Sprintf("test_%x", newID()), Replication: fmt.Sprint(replicas), Timeout: 20 * time.Second}
	if err := Init(t.Context(), cfg); err != nil {
		t.Fatal(err)
	}
	return cfg
}

func open(t *testing.T, cfg Config) *Table {
	t.Helper()
	opened, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { opened.Close() })
	return opened.(*Table)
}

func TestTable(t *testing.T) {
	s := testserver.Shared(t, "cassandra", 1)
	shared := open(t, prepare(t, s.Endpoints, 1))
	tabletest.Run(t, func(*testing.T) table.Table { return shared })
}

// TestStore runs the store conformance suite. Only the long tier uses full sizes, which take minutes.
func TestStore(t *testing.T) {
	cfg := prepare(t, testserver.Shared(t, "cassandra", 1).Endpoints, 1)
	tablestoretest.Run(t, !longTier, func(t *testing.T) table.Table { return open(t, cfg) })
}

// faults opens a table behind a proxy that treats the next request which has text in a
// statement as told.
func faults(t *testing.T) (behind, direct *Table, proxy *cqlproxy.Proxy, next func(text string, f cqlproxy.Fault)) {
	t.Helper()
	s := testserver.Shared(t, "cassandra", 1)
	cfg := prepare(t, s.Endpoints, 1)
	direct = open(t, cfg)
	var mu sync.Mutex
	var text string
	var fault cqlproxy.Fault
	proxy, err := cqlproxy.Start(s.Endpoints[0], func(statements []string) cqlproxy.Fault {
		mu.Lock()
		defer mu.Unlock()
		if text == "" || !strings.Contains(strings.Join(statements, ";"), text) {
			return cqlproxy.None
		}
		text = ""
		return fault
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(proxy.Close)
	cfg.Hosts = []string{proxy.Addr()}
	return open(t, cfg), direct, proxy, func(s string, f cqlproxy.Fault) {
		mu.Lock()
		defer mu.Unlock()
		text, fault = s, f
	}
}

func TestLostWrites(t *testing.T) {
	behind, direct, proxy, next := faults(t)
	write := func(id, value string, stamp int64) table.Write {
		return table.Write{Key: table.Key{Family: 'w', ID: id}, Cells: []table.Cell{{Name: "a", Value: []byte(value)}}, Stamp: stamp}
	}
	show := func(id string) string {
		t.Helper()
		contents, err := direct.Read(t.Context(), []table.Read{{Key: table.Key{Family: 'w', ID: id}}})
		if err != nil {
			t.Fatal(err)
		}
		var all []string
		for _, c := range contents[0].Plain {
			all = append(all, string(c.Value))
		}
		return strings.Join(all, " ")
	}
	for _, c := range []struct {
		name  string
		fault cqlproxy.Fault
		left  string
	}{{"request lost", cqlproxy.LoseRequest, ""}, {"answer lost", cqlproxy.LoseAnswer, "1"}, {"late", cqlproxy.Late, ""}} {
		next("SET value = ?", c.fault)
		if errs := behind.Write(t.Context(), []table.Write{write(c.name, "1", 1)}); len(errs) != 1 || !errors.Is(errs[0], table.ErrUnknown) {
			t.Fatalf("%s: %v, want ErrUnknown", c.name, errs)
		}
		if got := show(c.name); got != c.left {
			t.Errorf("%s: the cell is %q, want %q", c.name, got, c.left)
		}
		if errs := behind.Write(t.Context(), []table.Write{write(c.name, "1", 1)}); errs != nil {
			t.Fatalf("%s, sent again: %v", c.name, errs)
		}
		if errs := behind.Write(t.Context(), []table.Write{write(c.name, "2", 2)}); errs != nil {
			t.Fatal(errs)
		}
	}
	if err := proxy.Deliver(); err != nil {
		t.Fatal(err)
	}
	if got := show("late"); got != "2" {
		t.Errorf("a write that came late left %q, want 2", got)
	}
}

// TestLostChanges: Settle tells what an unknown change did, and one that has not
// arrived by then never takes effect.
func TestLostChanges(t *testing.T) {
	behind, direct, proxy, next := faults(t)
	for _, c := range []struct {
		name  string
		fault cqlproxy.Fault
		left  int
	}{{"request lost", cqlproxy.LoseRequest, 0}, {"answer lost", cqlproxy.LoseAnswer, 1}, {"late", cqlproxy.Late, 0}} {
		key := table.Key{Family: 'c', ID: c.name}
		change := table.Change{Key: key, If: []table.Cell{{Name: "a"}}, Set: []table.Cell{{Name: "a", Value: []byte("1")}}}
		next("IF fence = ?", c.fault)
		if _, err := behind.Change(t.Context(), change); !errors.Is(err, table.ErrUnknown) {
			t.Fatalf("%s: %v, want ErrUnknown", c.name, err)
		}
		cells, err := behind.Settle(t.Context(), table.Read{Key: key})
		if err != nil || len(cells) != c.left {
			t.Errorf("%s: settled to %v, %v; want %d cells", c.name, cells, err, c.left)
		}
		if err := proxy.Deliver(); err != nil {
			t.Fatal(err)
		}
		contents, err := direct.Read(t.Context(), []table.Read{{Key: key}})
		if err != nil || len(contents[0].Guarded) != c.left {
			t.Errorf("%s: %v, %v; want what it had settled to", c.name, contents, err)
		}
		// Who has not heard of the fence is not held up by it.
		change = table.Change{Key: key, Set: []table.Cell{{Name: "b", Value: []byte("1")}}}
		if applied, err := direct.Change(t.Context(), change); err != nil || !applied {
			t.Errorf("%s: a change by another node: %v, %v", c.name, applied, err)
		}
	}
}

// TestFencesNeverComeBack: a change that was settled stays without effect also when a
// late attempt of an earlier Settle arrives before it.
func TestFencesNeverComeBack(t *testing.T) {
	behind, direct, proxy, next := faults(t)
	key := table.Key{Family: 'c', ID: "k"}
	next("SET fence", cqlproxy.Late) // Settle tries again
	if _, err := behind.Settle(t.Context(), table.Read{Key: key}); err != nil {
		t.Fatal(err)
	}
	next("IF fence = ?", cqlproxy.Late)
	if _, err := behind.Change(t.Context(), table.Change{Key: key, Set: []table.Cell{{Name: "a", Value: []byte("1")}}}); !errors.Is(err, table.ErrUnknown) {
		t.Fatalf("%v, want ErrUnknown", err)
	}
	if cells, err := behind.Settle(t.Context(), table.Read{Key: key}); err != nil || len(cells) != 0 {
		t.Fatalf("settled to %v, %v", cells, err)
	}
	if err := proxy.Deliver(); err != nil {
		t.Fatal(err)
	}
	if contents, err := direct.Read(t.Context(), []table.Read{{Key: key}}); err != nil || len(contents[0].Guarded) != 0 {
		t.Errorf("a change that was settled has come: %v, %v", contents, err)
	}
}

// TestKilledServer counts through tables of two nodes while one server of three is
// killed and comes back, and each one hangs: nothing that was acknowledged is missing, what
// is read never goes back.
func TestKilledServer(t *testing.T) {
	s := testserver.Shared(t, "cassandra", 3)
	cfg := prepare(t, s.Endpoints, 3)
	cfg.Timeout = 5 * time.Second
	plain, guarded := table.Key{Family: 'k', ID: "plain"}, table.Key{Family: 'k', ID: "guarded"}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute) // servers start slowly under load
	defer cancel()

	var wg sync.WaitGroup
	var stop atomic.Bool
	var written [2]atomic.Int64 // last acknowledged, by node
	var changed atomic.Int64
	for node := range 2 {
		tbl := open(t, cfg)
		name := fmt.Sprint("node", node)
		wg.Go(func() {
			for i := int64(1); !stop.Load(); i++ {
				w := []table.Write{{Key: plain, Cells: []table.Cell{{Name: name, Value: fmt.Append(nil, i)}}, Stamp: i}}
				for tbl.Write(ctx, w) != nil && ctx.Err() == nil {
				}
				written[node].Store(i)
			}
		})
		wg.Go(func() {
			for i := 0; !stop.Load() && ctx.Err() == nil; i++ {
				if count(ctx, tbl, guarded, fmt.Sprint(name, "/", i)) {
					changed.Add(1)
				}
			}
		})
	}
	reader := open(t, cfg)
	wg.Go(func() {
		seen := make(map[string]int64)
		for !stop.Load() {
			contents, err := reader.Read(ctx, []table.Read{{Key: plain}, {Key: guarded, To: "b"}})
			if err != nil {
				continue
			}
			for _, c := range append(contents[0].Plain, contents[1].Guarded...) {
				var n int64
				fmt.Sscan(string(c.Value), &n)
				if n < seen[c.Name] {
					t.Errorf("%s was read as %d after %d", c.Name, n, seen[c.Name])
				}
				seen[c.Name] = n
			}
		}
	})

	progress := func() {
		t.Helper()
		p, c := written[0].Load()+written[1].Load(), changed.Load()
		for written[0].Load()+written[1].Load() < p+500 || changed.Load() < c+20 {
			if ctx.Err() != nil {
				t.Fatal("counting has stopped")
			}
			time.Sleep(10 * time.Millisecond)
		}
	}
	progress()
	s.Kill(t, 2)
	progress()
	s.Restart(t)
	progress()
	for member := 1; member <= 3; member++ {
		goOn := s.Hang(t, member)
		progress()
		goOn()
	}
	progress()
	s.Kill(t, 3) // what only it and the killed one had would now be missing
	progress()
	stop.Store(true)
	wg.Wait()
	defer s.Restart(t)

	// The servers may take the killed one for alive yet, and wait for it in vain.
	var contents []table.Content
	for err := errors.New("not read yet"); err != nil; {
		if ctx.Err() != nil {
			t.Fatal(err)
		}
		contents, err = reader.Read(ctx, []table.Read{{Key: plain}, {Key: guarded, To: "b"}})
	}
	for node, c := range contents[0].Plain {
		if want := fmt.Sprint(written[node].Load()); string(c.Value) != want {
			t.Errorf("%s holds %s, want %s", c.Name, c.Value, want)
		}
	}
	if n := string(contents[1].Guarded[0].Value); n != fmt.Sprint(changed.Load()) {
		t.Errorf("%s changes were counted, want %d", n, changed.Load())
	}
}

// count raises the number in cell "a" under a condition, and signs for it. It reports
// whether it did.
func count(ctx context.Context, tbl *Table, key table.Key, by string) bool {
	for ctx.Err() == nil {
		contents, err := tbl.Read(ctx, []table.Read{{Key: key, To: "b"}})
		if err != nil {
			continue
		}
		when, n := []table.Cell{{Name: "a"}}, 0
		if cells := contents[0].Guarded; len(cells) > 0 {
			when = cells
			fmt.Sscan(string(cells[0].Value), &n)
		}
		signature := table.Cell{Name: fmt.Sprint("by ", n+1), Value: []byte(by)}
		applied, err := tbl.Change(ctx, table.Change{Key: key, If: when, Set: []table.Cell{{Name: "a", Value: fmt.Append(nil, n+1)}, signature}})
		for errors.Is(err, table.ErrUnknown) && ctx.Err() == nil {
			cells, settleErr := tbl.Settle(ctx, table.Read{Key: key, From: signature.Name, To: signature.Name + "\x00"})
			if settleErr == nil {
				applied, err = len(cells) == 1 && string(cells[0].Value) == by, nil
			}
		}
		if applied {
			return true
		}
	}
	return false
}
