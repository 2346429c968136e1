package scrape

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// fixture is a store with a manual clock. As a reader, it can shorten pages and run code between reads.
type fixture struct {
	*pool.Pool
	t          testing.TB
	elapsed    atomic.Int64 // a time.Duration
	fault      atomic.Int64 // a memstore.Fault
	pageSize   int
	beforeRead func() error
}

func newFixture(t testing.TB) *fixture {
	f := &fixture{t: t}
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{
		Now:   func() time.Time { return time.Unix(1_800_000_000, f.elapsed.Load()) },
		Fault: func(*store.Batch) memstore.Fault { return memstore.Fault(f.fault.Load()) },
	})})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	f.Pool, f.beforeRead = p, func() error { return nil }
	return f
}

func (f *fixture) Read(ctx context.Context, ops []store.Op, results []store.Result) error {
	if err := f.beforeRead(); err != nil {
		return err
	}
	return f.Pool.Read(ctx, ops, results)
}

func (f *fixture) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	if err := f.beforeRead(); err != nil {
		return store.ListPage{}, err
	}
	req.Limit = cmp.Or(f.pageSize, req.Limit)
	return f.Pool.List(ctx, req)
}

func (f *fixture) advance(d time.Duration) { f.elapsed.Add(int64(d)) }

// do applies ops atomically to the tenant t.
func (f *fixture) do(ops ...store.Op) {
	f.t.Helper()
	for i := range ops {
		ops[i].Tenant = "t"
	}
	results := make([]store.Result, len(ops))
	f.Do(context.Background(), ops, []store.Group{{Count: len(ops), AllOrNothing: true}}, results)
	for i := range results {
		if err := results[i].Err(); err != nil {
			f.t.Fatalf("%s: %v", ops[i].Name, err)
		}
	}
}

// add applies lines of the form "name delta", or "name set" to create a set with one item.
func (f *fixture) add(lines ...string) {
	f.t.Helper()
	var ops []store.Op
	for _, line := range lines {
		i := strings.LastIndexByte(line, ' ')
		op := store.Op{Kind: store.OpAddItem, Name: line[:i], Member: "x"}
		if delta, err := quipu.ParseDecimal(line[i+1:]); err == nil {
			op.Kind, op.Member = store.OpAdd, ""
			op.Value = delta
		}
		ops = append(ops, op)
	}
	f.do(ops...)
}

// scrape returns the text of a scrape, after checking that it is valid.
func (f *fixture) scrape(req Request) string {
	f.t.Helper()
	req.Tenant, req.Markers = cmp.Or(req.Tenant, "t"), f.Pool
	s, err := Read(context.Background(), f, req)
	if err != nil {
		f.t.Fatal(err)
	}
	var text, again strings.Builder
	s.WriteTo(&again)
	if n, err := s.WriteTo(&text); err != nil || n != int64(text.Len()) || text.String() != again.String() {
		f.t.Fatalf("WriteTo returned %d, %v after writing:\n%s\nand before that:\n%s", n, err, &text, &again)
	}
	parse(f.t, text.String())
	return text.String()
}

func (f *fixture) expect(req Request, want ...string) {
	f.t.Helper()
	if got := f.scrape(req); strings.TrimSuffix(got, "\n") != strings.Join(want, "\n") {
		f.t.Errorf("got:\n%swant:\n%s", got, strings.Join(want, "\n"))
	}
}

func TestLabelFilter(t *testing.T) {
	f := newFixture(t)
	f.add(`a_total{job="x",node="1"} 1`, `a_total{job="x",node="2"} 2`, `a_total{job="x"} 3`, `a_total{node="1"} 4`,
		`h_bucket{le="+Inf",node="1"} 5`, `h_count{node="1"} 5`, `h_bucket{le="+Inf",node="2"} 6`, "a/b 7")
	f.expect(Request{Labels: metering.LabelFilter{"job": {"x"}, "node": {"2", ""}}},
		"# TYPE a_total counter", `a_total{job="x",node="2"} 2`, `a_total{job="x"} 3`)
	f.expect(Request{Prefix: "h", Labels: metering.LabelFilter{"node": {"1"}}},
		"# TYPE h histogram", `h_bucket{le="+Inf",node="1"} 5`, `h_count{node="1"} 5`)
	f.expect(Request{Labels: metering.LabelFilter{"name": {"a/b"}}},
		"# TYPE quipu_counter untyped", `quipu_counter{name="a/b"} 7`)
}

// TestReservedHistogram checks what package persist needs to read back a histogram with a reserved name.
func TestReservedHistogram(t *testing.T) {
	f := newFixture(t)
	f.pageSize = 1
	f.beforeRead = func() error {
		f.add(`quipu_h_bucket{job="x",le="+Inf"} 1`, `quipu_h_count{job="x"} 1`, `quipu_h_count{job="y"} 1`)
		return nil
	}
	values := parse(t, f.scrape(Request{Labels: metering.LabelFilter{"job": {"x"}}}))
	bucket := values[`quipu_counter{name="quipu_h_bucket{job=\"x\",le=\"+Inf\"}"}`]
	count := values[`quipu_counter{name="quipu_h_count{job=\"x\"}"}`]
	if len(values) != 2 || bucket == 0 || bucket != count {
		t.Errorf("got %v, want only the bucket and the count of job x, with equal values", values)
	}
}

// TestFailedRead fails each read of a scrape in turn.
func TestFailedRead(t *testing.T) {
	f := newFixture(t)
	f.pageSize = 2
	for failing := 1; ; failing++ {
		reads := 0
		f.beforeRead = func() error {
			f.add(observation("a", 1)...)
			if reads++; reads == failing {
				return quipu.ErrNotReady
			}
			return nil
		}
		s, err := Read(t.Context(), f, Request{Tenant: "t", MaxIdle: time.Hour, Markers: f.Pool})
		if reads < failing {
			if err != nil || reads < 5 {
				t.Errorf("got %v after %d reads, want success after at least 5", err, reads)
			}
			return
		}
		if s != nil || !errors.Is(err, quipu.ErrNotReady) {
			t.Errorf("read %d failed: got %v, %v", failing, s, err)
		}
	}
}

func TestMemoryLimit(t *testing.T) {
	f := newFixture(t)
	var lines []string
	for i := range 3000 {
		lines = append(lines, fmt.Sprintf(`m%d_total{pad="%0400d"} 1`, i%3, i))
	}
	f.add(lines...)
	read := func(prefix string, failure error) error {
		reserved := 0
		_, err := Read(t.Context(), f, Request{
			Tenant: "t", Prefix: prefix, ExpectedNames: 100_000, Reserve: func(n int) error {
				if reserved+n > baseBytes+3<<19 {
					return failure
				}
				reserved += n
				return nil
			},
		})
		return err
	}
	err := read("", quipu.ErrTooLarge)
	if !errors.Is(err, quipu.ErrTooLarge) || !strings.Contains(err.Error(), "prefix=") {
		t.Errorf("whole tenant: got %v, want an error that suggests a prefix", err)
	}
	if err := read("m1", quipu.ErrTooLarge); err != nil {
		t.Errorf("one prefix: %v", err)
	}
	if err := read("m1", quipu.ErrBusy); !errors.Is(err, quipu.ErrBusy) {
		t.Errorf("busy node: got %v", err)
	}

	// With the right number of names, the first reservation is enough.
	reservations := 0
	f.scrape(Request{ExpectedNames: len(lines), Reserve: func(int) error {
		reservations++
		return nil
	}})
	if reservations != 1 {
		t.Errorf("got %d reservations, want 1", reservations)
	}
}
