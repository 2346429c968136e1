package usage

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

const tenant = "t"

// fixture is a backend with the size limit of a table store, and a clock that only the test advances.
type fixture struct {
	*pool.Pool
	store  *memstore.Store
	t      *testing.T
	cfg    metering.Config
	limits limit.Tenants
	nowMs  atomic.Int64
	// The monotonic clock of recorder is uptime, which advance does not move. Tests therefore run with a stale cache.
	recorder *Recorder
	uptime   time.Duration
	// rounds counts the calls of Read and Do.
	rounds atomic.Int64
	// beforeCommit, if not nil, is called before each submission that has groups. It returns the fault to inject.
	beforeCommit func() memstore.Fault
	// beforeRead, if not nil, is called before each Read.
	beforeRead func()
	// beforeList, if not nil, is called before each listing. Its error makes the listing fail.
	beforeList func() error
	// listings and listed count the calls of List, and the entries that they returned.
	listings, listed atomic.Int64
}

func newFixture(t *testing.T, zone, now string) *fixture {
	f := &fixture{t: t, cfg: metering.Config{TimeZone: zone}}
	f.nowMs.Store(at(now).UnixMilli())
	f.store = memstore.New(memstore.Config{Now: f.now})
	var err error
	f.Pool, err = pool.New(pool.Config{
		Store: f.store, Limits: &f.limits,
		EntryBytes: limit.ShardBatchBytes, Deadline: time.Hour,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.Close)
	f.recorder = f.newRecorder()
	return f
}

func (f *fixture) newRecorder() *Recorder {
	r := NewRecorder(f, &f.cfg)
	r.cache.now = func() time.Time { return time.Time{}.Add(f.uptime) }
	return r
}

func (f *fixture) now() time.Time { return time.UnixMilli(f.nowMs.Load()) }

// advance moves the clock and log time.
func (f *fixture) advance(d time.Duration) {
	f.nowMs.Add(d.Milliseconds())
	f.apply(store.Op{Kind: store.OpAdd, Tenant: "other", Name: "tick"})
}

func (f *fixture) apply(op store.Op) store.Result {
	results := make([]store.Result, 1)
	f.Pool.Do(context.Background(), []store.Op{op}, nil, results)
	return results[0]
}

// Do implements metering.Backend.
func (f *fixture) Do(ctx context.Context, ops []store.Op, groups []store.Group, results []store.Result) {
	f.rounds.Add(1)
	fault := memstore.NoFault
	if f.beforeCommit != nil && groups != nil {
		fault = f.beforeCommit()
	}
	if fault != memstore.FailBefore {
		f.Pool.Do(ctx, ops, groups, results)
	}
	codes := map[memstore.Fault]quipu.Code{
		memstore.FailBefore: quipu.CodeNoMajority, memstore.LoseResult: quipu.CodeUnknown,
	}
	if code, ok := codes[fault]; ok {
		for i := range results {
			results[i] = store.Result{Code: code}
		}
	}
}

// Read implements store.Reader.
func (f *fixture) Read(ctx context.Context, ops []store.Op, results []store.Result) error {
	f.rounds.Add(1)
	if f.beforeRead != nil {
		f.beforeRead()
	}
	return f.Pool.Read(ctx, ops, results)
}

// List implements store.Reader.
func (f *fixture) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	if f.beforeList != nil {
		if err := f.beforeList(); err != nil {
			return store.ListPage{}, err
		}
	}
	page, err := f.Pool.List(ctx, req)
	f.listings.Add(1)
	f.listed.Add(int64(len(page.Entries)))
	return page, err
}

// once returns a function for beforeCommit that calls action before the first commit. action may commit too.
func (f *fixture) once(action func()) func() memstore.Fault {
	return func() memstore.Fault {
		f.beforeCommit = nil
		action()
		return memstore.NoFault
	}
}

// failAt returns a function for beforeCommit that injects a fault into the commit with the index *n. It counts *n down.
func failAt(n *int, fault memstore.Fault) func() memstore.Fault {
	return func() memstore.Fault {
		if *n--; *n == -1 {
			return fault
		}
		return memstore.NoFault
	}
}

// randomFaults returns a function for beforeCommit that fails some commits, and stalls others while it calls meanwhile.
func randomFaults(rng *rand.Rand, meanwhile func()) func() memstore.Fault {
	return func() memstore.Fault {
		switch rng.IntN(12) {
		case 0:
			return pick(rng, memstore.FailBefore, memstore.LoseResult)
		case 1:
			meanwhile()
		}
		return memstore.NoFault
	}
}

func at(text string) *time.Time {
	parsed, err := time.Parse(time.RFC3339, text)
	if err != nil {
		panic(err)
	}
	return &parsed
}

func add(id, series, value string, at *time.Time) Event {
	d, err := quipu.ParseDecimal(value)
	if err != nil {
		panic(err)
	}
	return Event{ID: id, Series: series, Value: d, Time: at}
}

func item(id, series, item string, at *time.Time) Event {
	return Event{ID: id, Series: series, Item: item, Time: at}
}

// of returns the event with a subject.
func (e Event) of(subject string) Event {
	e.Subject = subject
	return e
}

func (f *fixture) record(events ...Event) ([]Status, error) {
	return f.recorder.Record(f.t.Context(), tenant, events)
}

// expect records events. want lists their statuses.
func (f *fixture) expect(want string, events ...Event) {
	f.t.Helper()
	if got, err := f.record(events...); err != nil || fmt.Sprint(got) != "["+want+"]" {
		f.t.Errorf("got %.300s, %v; want [%.300s]", fmt.Sprint(got), err, want)
	}
}

func (f *fixture) acceptAll(events ...Event) {
	f.t.Helper()
	f.expect(repeat(Accepted, len(events)), events...)
}

func repeat(s Status, n int) string { return strings.TrimSpace(strings.Repeat(s.String()+" ", n)) }

func (f *fixture) expectTotal(series, want string) {
	f.t.Helper()
	if got := f.apply(store.Op{Kind: store.OpStat, Tenant: tenant, Name: series}); got.Value.String() != want {
		f.t.Errorf("total of %s: got %v, want %s", series, got.Value, want)
	}
}

func (f *fixture) reporter() *Reporter {
	return &Reporter{Reader: f, Config: &f.cfg, Tenant: tenant, Reserve: func(int) error { return nil }}
}

func (f *fixture) report(query string) (*quipu.Usage, error) {
	params, _ := url.ParseQuery(query)
	q, err := ParseQuery(params)
	if err != nil {
		return nil, err
	}
	return f.reporter().Report(f.t.Context(), q)
}

// allPages returns a report with the rows of all its pages.
func (f *fixture) allPages(query string) (*quipu.Usage, error) {
	all, err := f.report(query)
	params, _ := url.ParseQuery(query)
	for page := all; err == nil && page.Cursor != ""; {
		params.Set("cursor", page.Cursor)
		if page, err = f.report(params.Encode()); err == nil {
			all.Rows = append(all.Rows, page.Rows...)
		}
	}
	return all, err
}

// expectRows checks the lines of a report's CSV, without the header and the column "end".
func (f *fixture) expectRows(query string, want ...string) {
	f.t.Helper()
	report, err := f.allPages(query)
	if err != nil {
		f.t.Errorf("%s: %v", query, err)
		return
	}
	params, _ := url.ParseQuery(query)
	var csv strings.Builder
	WriteCSV(&csv, report, strings.FieldsFunc(params.Get("by"), func(r rune) bool { return r == ',' }), EscapeNone)
	var got []string
	for _, line := range strings.Split(strings.TrimSpace(csv.String()), "\n")[1:] {
		got = append(got, strings.Join(slices.Delete(strings.Split(line, ","), 1, 2), ","))
	}
	if !slices.Equal(got, want) {
		f.t.Errorf("%s: got\n%s\nwant\n%s", query, strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// expectError checks that a report fails with a message that contains want.
func (f *fixture) expectError(query, want string) {
	f.t.Helper()
	if _, err := f.report(query); err == nil || !strings.Contains(err.Error(), want) {
		f.t.Errorf("%s: got %v, want %q", query, err, want)
	}
}
