package accesslog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// startServer serves the HTTP API from an in-memory store and returns its URL. It fails the fraction
// lossRate of all calls: half by dropping the request, and half by dropping the response.
func startServer(t *testing.T, lossRate float64) string {
	t.Helper()
	return startServerWithStore(t, lossRate, memstore.New(memstore.Config{}))
}

func startServerWithStore(t *testing.T, lossRate float64, s store.Store) string {
	t.Helper()
	p, err := pool.New(pool.Config{Store: s})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return startServerWithBackend(t, lossRate, p)
}

func startServerWithBackend(t *testing.T, lossRate float64, backend httpapi.Backend) string {
	t.Helper()
	api, err := httpapi.New(httpapi.Config{Backend: backend})
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch x := rand.Float64(); {
		case x < lossRate/2:
			panic(http.ErrAbortHandler)
		case x < lossRate:
			api.Handler().ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		api.Handler().ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

func newConfig(t *testing.T, url string) Config {
	t.Helper()
	c, err := client.New(client.Config{Servers: []string{url}, NoIDs: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdle)
	return Config{Client: c}
}

// generateLog returns a log of n lines, of which every 50th is malformed, along with the expected
// counter values and number of distinct clients.
func generateLog(n int, seed uint64) (log []byte, want map[string]int64, clients int64) {
	rng := rand.New(rand.NewPCG(seed, 1))
	var b bytes.Buffer
	want = make(map[string]int64)
	seen := make(map[string]bool)
	for i := range n {
		if i%50 == 49 {
			want["lines/unparsed"]++
			fmt.Fprintf(&b, "malformed %d\n", i)
			continue
		}
		client := fmt.Sprintf("10.0.0.%d", rng.IntN(200))
		status := []int{200, 304, 404, 500}[rng.IntN(4)]
		size := rng.Int64N(1000)
		path := fmt.Sprintf("/p/%d", int(rng.ExpFloat64()*300))
		seen[client] = true
		want["requests"]++
		want["bytes"] += size
		want[fmt.Sprintf("status/%d", status)]++
		if status >= 400 {
			want["errors"]++
		}
		fmt.Fprintf(&b, "%s - - [%d] \"GET %s?%d HTTP/1.1\" %d %d \"-\" \"agent\"\n", client, i, path, i, status, size)
	}
	return b.Bytes(), want, int64(len(seen))
}

// checkCounters compares the server's counters and client set with the expected values.
func checkCounters(t *testing.T, cfg Config, want map[string]int64, clients int64) {
	t.Helper()
	ctx := context.Background()
	for name, n := range want {
		if got, err := cfg.Client.Get(ctx, name); err != nil || got != n {
			t.Errorf("%s: got %d, %v; want %d", name, got, err, n)
		}
	}
	var paths int64
	for c, err := range cfg.Client.Counters(ctx, pathPrefix) {
		if err != nil {
			t.Fatal(err)
		}
		paths += c.Value.Floor()
	}
	if paths != want["requests"] {
		t.Errorf("path counters sum to %d, want %d", paths, want["requests"])
	}
	if n, err := cfg.Client.Count(ctx, nameClientSet); err != nil || n != clients {
		t.Errorf("distinct clients: got %d, %v; want %d", n, err, clients)
	}
}

// TestConcurrentImporters checks that each line is counted once when three importers of one log are
// repeatedly canceled and restarted on a lossy network.
func TestConcurrentImporters(t *testing.T) {
	lines := 30_000
	if testing.Short() {
		lines = 5_000
	}
	log, want, clients := generateLog(lines, 1)
	cfg := newConfig(t, startServer(t, 0.3))
	cfg.MaxPaths = 100
	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() {
			// The timeout grows, so that the import also finishes on a slow machine.
			for maxTimeout := 5 * time.Millisecond; ; maxTimeout += 5 * time.Millisecond {
				ctx, cancel := context.WithTimeout(context.Background(), rand.N(maxTimeout))
				_, err := importAt(ctx, cfg, bytes.NewReader(log))
				cancel()
				if err == nil {
					return
				}
				if deadline, _ := ctx.Deadline(); time.Now().Before(deadline) {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	checkCounters(t, cfg, want, clients)

	if s := mustImport(t, cfg, string(log), 0); s.Offset != int64(len(log)) {
		t.Errorf("reimport: got offset %d, want %d", s.Offset, len(log))
	}
}

// rewrittenLog is a log whose content is replaced after a number of reads.
type rewrittenLog struct {
	oldLog, newLog []byte
	readsLeft      int // reads that still see oldLog
}

func (s *rewrittenLog) ReadAt(p []byte, offset int64) (int, error) {
	s.readsLeft--
	log := s.oldLog
	if s.readsLeft < 0 {
		log = s.newLog
	}
	return bytes.NewReader(log).ReadAt(p, offset)
}

// TestLongTenant checks that the batch size limit accounts for the tenant name in each operation.
func TestLongTenant(t *testing.T) {
	cfg := newConfig(t, startServer(t, 0))
	var err error
	if cfg.Client, err = cfg.Client.WithTenant(strings.Repeat("t", 512)); err != nil {
		t.Fatal(err)
	}
	var log []byte
	const lines = 10_000
	for i := range lines {
		log = fmt.Appendf(log, "client-%d - - [t] \"GET / HTTP/1.1\" 200 1\n", i)
	}
	mustImport(t, cfg, string(log), lines)
}

// importAt imports log as an uncompressed file.
func importAt(ctx context.Context, cfg Config, log io.ReaderAt) (Summary, error) {
	return newImporter(cfg, &input{Reader: &fileReader{file: log}, name: "log", canGrow: true}).run(ctx)
}

// mustImport imports log as a file, and checks the number of requests that this counts.
func mustImport(t *testing.T, cfg Config, log string, requests int64) Summary {
	t.Helper()
	s, err := importAt(t.Context(), cfg, strings.NewReader(log))
	if err != nil || s.Requests != requests {
		t.Fatalf("got %+v, %v; want %d requests", s, err, requests)
	}
	return s
}

func mustPipe(t *testing.T, cfg Config, log string) Summary {
	t.Helper()
	s, err := ImportStream(t.Context(), cfg, "pipe", strings.NewReader(log))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// requestLines returns the distinct combined log lines with IDs in [from, to). Each has 10 bytes.
func requestLines(from, to int) string {
	var b strings.Builder
	for i := from; i < to; i++ {
		fmt.Fprintf(&b, "192.0.2.1 - - [%05d] \"GET / HTTP/1.1\" 200 10 \"-\" \"agent\"\n", i)
	}
	return b.String()
}

// checkRequests checks the counters after an import of n lines from requestLines.
func checkRequests(t *testing.T, cfg Config, n, unparsed int64) {
	t.Helper()
	checkCounters(t, cfg, map[string]int64{nameRequests: n, nameBytes: 10 * n, nameUnparsed: unparsed}, min(n, 1))
}

// withTenant returns cfg for a tenant that no other test case uses.
func withTenant(t *testing.T, cfg Config) Config {
	t.Helper()
	var err error
	if cfg.Client, err = cfg.Client.WithTenant(fmt.Sprint("t", rand.Uint64())); err != nil {
		t.Fatal(err)
	}
	return cfg
}

// TestRealLog checks the import of a real Apache log against independently computed totals.
func TestRealLog(t *testing.T) {
	cfg := newConfig(t, startServer(t, 0.2))
	s, err := ImportFile(t.Context(), cfg, "testdata/apache_access.log.gz")
	if err != nil || s.Format != "combined" || s.Requests != 10000 {
		t.Fatalf("got %+v, %v; want 10000 requests in the combined format", s, err)
	}
	const distinctClients = 1753
	checkCounters(t, cfg, map[string]int64{
		"requests": 10000, "bytes": 2747282740, "errors": 220, "lines/unparsed": 0,
		"status/200": 9126, "status/304": 445, "status/404": 213, "status/301": 164,
		"status/206": 45, "status/500": 3, "status/416": 2, "status/403": 2, "status/4xx": 217,
	}, distinctClients)
}

// TestTruncatedBetweenReads checks that an import never joins a truncated log with its replacement, no
// matter between which two reads the truncation happens.
func TestTruncatedBetweenReads(t *testing.T) {
	base := newConfig(t, startServer(t, 0))
	oldLog, newLog := requestLines(0, 5000), requestLines(10_000, 20_000) // each takes several reads
	for reads := 0; ; reads++ {
		cfg := withTenant(t, base)
		log := &rewrittenLog{oldLog: []byte(oldLog), newLog: []byte(newLog), readsLeft: reads}
		if _, err := importAt(t.Context(), cfg, log); err != nil && !errors.Is(err, errTruncated) {
			t.Fatal(err)
		}
		mustPipe(t, cfg, oldLog)
		mustPipe(t, cfg, newLog)
		checkRequests(t, cfg, 15_000, 0)
		if log.readsLeft >= 0 { // the importer finished before the truncation, so all cases are covered
			return
		}
	}
}

// TestPathCounter checks the mapping from request paths to counter names.
func TestPathCounter(t *testing.T) {
	tally := tally{paths: map[string]struct{}{"path/": {}}, maxPaths: 10}
	for path, want := range map[string]string{
		"/a/b": "path/a/b", "/": "path/", "*": "path/*", "//a": "path//a",
		"": pathOther, "/\n": pathOther, "/" + strings.Repeat("a", 508): pathOther,
	} {
		if got := tally.pathCounter(path); got != want {
			t.Errorf("pathCounter(%q) = %q, want %q", path, got, want)
		}
	}
}
