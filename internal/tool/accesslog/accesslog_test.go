package accesslog

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu/client"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// TestParse checks valid and malformed lines in each format.
func TestParse(t *testing.T) {
	auto := Parser{Format: FormatAuto, Fields: DefaultFields}
	nested := Parser{Format: FormatJSON, Fields: Fields{Status: "code", Path: "request.uri", Bytes: "size", Client: "request.ip"}}
	for _, row := range []struct {
		parser Parser
		line   string
		want   Request
		ok     bool
	}{
		{auto, `1.2.3.4 - - [17/May/2015:10:05:03 +0000] "GET /a/b?x=1 HTTP/1.1" 200 203 "-" "agent"`,
			Request{"1.2.3.4", "/a/b", 200, 203}, true},
		{auto, `1.2.3.4 - - [t] "GET / HTTP/1.1" 304 -`, Request{"1.2.3.4", "/", 304, 0}, true},
		{auto, "::1 - a user [t] \"GET / HTTP/1.1\" 304 -\r", Request{"::1", "/", 304, 0}, true},
		{auto, `h - - [t] "GET /with space HTTP/1.0" 400 1`, Request{"h", "/with space", 400, 1}, true},
		{auto, `h - - [t] "GET /\"quoted\\" 400 1`, Request{"h", `/\"quoted\\`, 400, 1}, true},
		{auto, `h - - [t] "\x16\x03\x01" 400 226`, Request{"h", `\x16\x03\x01`, 400, 226}, true},
		{auto, `h - - [t] "-" 408 0`, Request{"h", "-", 408, 0}, true},
		{auto, `h - - [t] "GET / HTTP/1.1" 600 0`, Request{}, false},
		{auto, `h - - [t] "GET / HTTP/1.1" 0200 0`, Request{}, false},
		{auto, `h - - [t] "GET / HTTP/1.1" 200 x`, Request{}, false},
		{auto, `h - - [t] "GET / HTTP/1.1" 200 17592186044416`, Request{"h", "/", 200, maxResponseBytes}, true},
		{auto, `h - - [t] "GET / HTTP/1.1" 200 17592186044417`, Request{}, false},
		{auto, `{"status":200,"path":"/","bytes":9223372036854775807}`, Request{}, false},
		{auto, `h - - [t] "GET / HTTP/1.1" 200`, Request{}, false},
		{auto, `h - - [t] "GET / HTTP/1.1`, Request{}, false},
		{auto, ``, Request{}, false},
		{auto, `{"status":200,"path":"/p?q","bytes":"12","client":"c","other":[1]}`, Request{"c", "/p", 200, 12}, true},
		{auto, `{"status":"404","path":"/"}`, Request{"", "/", 404, 0}, true},
		{auto, `{"status":200}`, Request{}, false},
		{auto, `{"status":200.5,"path":"/"}`, Request{}, false},
		{auto, `{"status":200,"path":"/","bytes":-1}`, Request{}, false},
		{auto, `{"status":200,"path":null}`, Request{}, false},
		{auto, `{"status":200,"path":"/"`, Request{}, false},
		{auto, "{\"status\":200,\"path\":\"/\xff?\xfe\",\"agent\":\"\xff\"}", Request{"", "/\ufffd", 200, 0}, true},
		{nested, "{\"code\":200,\"request\":{\"uri\":\"/\",\"agent\":\"\xff\"}}", Request{"", "/", 200, 0}, true},
		{nested, `{"code":500,"request":{"uri":"/x#f","ip":"9"},"size":7}`, Request{"9", "/x", 500, 7}, true},
		{nested, `h - - [t] "GET / HTTP/1.1" 200 1`, Request{}, false},
	} {
		got, ok := row.parser.Parse([]byte(row.line))
		if ok != row.ok || ok && got != row.want {
			t.Errorf("Parse(%q) = %+v, %v; want %+v, %v", row.line, got, ok, row.want, row.ok)
		}
	}
}

// TestPathName checks the mapping from request paths to counter names.
func TestPathName(t *testing.T) {
	for path, want := range map[string]string{
		"/a/b": "path/a/b", "/": "path/", "*": "path/*", "//a": "path//a",
		"": pathOther, "/\n": pathOther, "/" + strings.Repeat("a", 508): pathOther,
	} {
		if got := counterNameForPath(path); got != want {
			t.Errorf("counterNameForPath(%q) = %q, want %q", path, got, want)
		}
	}
}

// FuzzParse checks that Parse never panics or returns an invalid Request.
func FuzzParse(f *testing.F) {
	f.Add([]byte(`1.2.3.4 - - [t] "GET /a/b?x=1 HTTP/1.1" 200 203 "-" "agent"`))
	f.Add([]byte(`{"status":200,"path":"/p?q","bytes":"12","client":"c"}`))
	p := Parser{Format: FormatAuto, Fields: DefaultFields}
	f.Fuzz(func(t *testing.T, line []byte) {
		r, ok := p.Parse(line)
		if ok && (r.Status < 100 || r.Status > 599 || r.Bytes < 0 || strings.ContainsAny(r.Path, "?#")) {
			t.Fatalf("got invalid request %+v", r)
		}
	})
}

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
	api, err := httpapi.New(httpapi.Config{Backend: p})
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
	return Config{Client: c, Parser: Parser{Format: FormatAuto, Fields: DefaultFields}}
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
		paths += c.Value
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
				im := NewFile(cfg, bytes.NewReader(log))
				err := im.Run(ctx)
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

	im := NewFile(cfg, bytes.NewReader(log))
	if err := im.Run(context.Background()); err != nil || im.Total() != (Totals{}) || im.Offset() != int64(len(log)) {
		t.Fatalf("reimport: got %+v, offset %d, %v; want no lines and offset %d", im.Total(), im.Offset(), err, len(log))
	}
}

// TestStream checks that importing a stream again skips the lines that were already counted.
func TestStream(t *testing.T) {
	log, want, clients := generateLog(60_000, 2)
	cfg := newConfig(t, startServer(t, 0.2))
	cfg.Source = "web"
	for _, size := range []int{len(log) / 3, len(log), len(log)} {
		im, err := NewStream(cfg, bytes.NewReader(log[:size]))
		if err != nil {
			t.Fatal(err)
		}
		if err := im.Run(context.Background()); err != nil {
			t.Fatal(err)
		}
	}
	checkCounters(t, cfg, want, clients)
}

// TestSourceMismatch checks that a truncated or modified log is rejected, and an extended log accepted.
func TestSourceMismatch(t *testing.T) {
	log, _, _ := generateLog(1000, 3)
	cfg := newConfig(t, startServer(t, 0))
	if err := NewFile(cfg, bytes.NewReader(log)).Run(context.Background()); err != nil {
		t.Fatal(err)
	}
	changed := bytes.Clone(log)
	changed[len(changed)-10]++
	for name, other := range map[string][]byte{
		"truncated":          log[:len(log)/2],
		"last line modified": changed,
		"last line extended": slices.Concat(log[:len(log)-1], []byte("xx\n")),
	} {
		if err := NewFile(cfg, bytes.NewReader(other)).Run(context.Background()); !errors.Is(err, ErrSourceMismatch) {
			t.Errorf("%s: got %v, want ErrSourceMismatch", name, err)
		}
	}
	extended := slices.Concat(log, []byte("more\n"))
	if err := NewFile(cfg, bytes.NewReader(extended)).Run(context.Background()); err != nil {
		t.Error(err)
	}
}

// TestLastAndLongLines checks that an oversized line counts as one line, and that an unterminated
// line is counted only with Config.LastLine, after which it must not grow.
func TestLastAndLongLines(t *testing.T) {
	cfg := newConfig(t, startServer(t, 0))
	run := func(cfg Config, log string) Totals {
		t.Helper()
		im := NewFile(cfg, strings.NewReader(log))
		if err := im.Run(context.Background()); err != nil {
			t.Fatal(err)
		}
		return im.Total()
	}
	log := "first\n" + strings.Repeat("x", 2*maxBatchBytes+17) + "\nthird\nlast"
	if got := run(cfg, log); got.Lines != 3 {
		t.Fatalf("without LastLine: got %d lines, want 3", got.Lines)
	}
	cfg.LastLine = true
	if got := run(cfg, log); got.Lines != 1 {
		t.Fatalf("with LastLine: got %d lines, want 1", got.Lines)
	}
	if got := run(cfg, log); got.Lines != 0 {
		t.Fatalf("reimport: got %d lines, want 0", got.Lines)
	}
	cfg.LastLine = false
	if err := NewFile(cfg, strings.NewReader(log+"er\n")).Run(context.Background()); !errors.Is(err, ErrSourceMismatch) {
		t.Fatalf("extended last line: got %v, want ErrSourceMismatch", err)
	}
	if got := run(cfg, "the first line is not complete"); got.Lines != 0 {
		t.Fatalf("unterminated first line: got %d lines, want 0", got.Lines)
	}
}

// TestFollow checks that Follow handles appends, rotation by rename, and truncation.
func TestFollow(t *testing.T) {
	cfg := newConfig(t, startServer(t, 0.1))
	path := filepath.Join(t.TempDir(), "log")
	ctx, cancel := context.WithCancel(context.Background())
	followErr := make(chan error)
	go func() { followErr <- Follow(ctx, cfg, path, slog.New(slog.DiscardHandler)) }()
	want := int64(0)
	write := func(flags, n int) {
		t.Helper()
		f, err := os.OpenFile(path, flags|os.O_CREATE|os.O_WRONLY, 0o644)
		if err != nil {
			t.Fatal(err)
		}
		for range n {
			want++
			fmt.Fprintf(f, "h - - [%d] \"GET / HTTP/1.1\" 200 1\n", want)
		}
		f.Close()
		poll.Until(t, fmt.Sprintf("%d requests to be counted", want), func() bool {
			got, err := cfg.Client.Get(ctx, nameRequests)
			if err != nil || got > want {
				t.Fatalf("got %d requests, %v; want %d", got, err, want)
			}
			return got == want
		})
	}
	write(os.O_APPEND, 5)
	write(os.O_APPEND, 7)
	if err := os.Rename(path, path+".1"); err != nil {
		t.Fatal(err)
	}
	write(os.O_APPEND, 3)
	write(os.O_TRUNC, 100)
	write(os.O_APPEND, 1)
	cancel()
	if err := <-followErr; err != nil {
		t.Fatal(err)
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

// TestTruncatedBetweenReads checks that every line of a truncated and rewritten log is counted once,
// no matter between which two reads the truncation happens.
func TestTruncatedBetweenReads(t *testing.T) {
	lines := func(from, to int) (log []byte) {
		for i := from; i < to; i++ {
			log = fmt.Appendf(log, "h - - [%03d] \"GET / HTTP/1.1\" 200 1\n", i)
		}
		return log
	}
	oldLog, newLog := lines(0, 5), lines(100, 120)
	for reads := 0; ; reads++ {
		cfg := newConfig(t, startServer(t, 0))
		// Import the first three of the five old lines.
		log := &rewrittenLog{oldLog: oldLog[:len(oldLog)*3/5], newLog: newLog, readsLeft: 1 << 30}
		im := NewFile(cfg, log)
		if err := im.Run(t.Context()); err != nil || im.Total().Lines != 3 {
			t.Fatalf("got %d lines, %v; want 3", im.Total().Lines, err)
		}

		// Append the other two, and replace the log while they are being imported.
		log.oldLog = oldLog
		log.readsLeft = reads
		err := im.Run(t.Context())
		if err != nil && !(errors.Is(err, ErrSourceMismatch) && im.wasTruncated()) {
			t.Fatal(err)
		}
		oldLines := im.Total().Lines

		if err := NewFile(cfg, bytes.NewReader(newLog)).Run(t.Context()); err != nil {
			t.Fatal(err)
		}
		if got, err := cfg.Client.Get(t.Context(), nameRequests); err != nil || got != oldLines+20 || oldLines > 5 {
			t.Fatalf("truncated after %d reads: got %d requests (%d old), %v; want 20 new and at most 5 old", reads, got, oldLines, err)
		}
		if log.readsLeft >= 0 { // the importer finished before the truncation, so all cases are covered
			return
		}
	}
}

// TestRealLog checks the import of a real Apache log against independently computed totals.
func TestRealLog(t *testing.T) {
	f, err := os.Open("testdata/apache_access.log.gz")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	gz, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	log, err := io.ReadAll(gz)
	if err != nil {
		t.Fatal(err)
	}
	cfg := newConfig(t, startServer(t, 0.2))
	if err := NewFile(cfg, bytes.NewReader(log)).Run(context.Background()); err != nil {
		t.Fatal(err)
	}
	const distinctClients = 1753
	checkCounters(t, cfg, map[string]int64{
		"requests": 10000, "bytes": 2747282740, "errors": 220, "lines/unparsed": 0,
		"status/200": 9126, "status/304": 445, "status/404": 213, "status/301": 164,
		"status/206": 45, "status/500": 3, "status/416": 2, "status/403": 2,
	}, distinctClients)
}

// TestSingleUnterminatedLine checks that LastLine counts a log's only line, and only once.
func TestSingleUnterminatedLine(t *testing.T) {
	cfg := newConfig(t, startServer(t, 0))
	cfg.LastLine = true
	for _, want := range []int64{1, 0} {
		im := NewFile(cfg, strings.NewReader(`h - - [t] "GET / HTTP/1.1" 200 1`))
		if err := im.Run(t.Context()); err != nil || im.Total().Requests != want {
			t.Errorf("got %+v, %v; want %d requests", im.Total(), err, want)
		}
	}
	if im := NewFile(cfg, strings.NewReader("")); im.Run(t.Context()) != nil || im.Source() != "" {
		t.Errorf("empty log: got an error or source %q, want neither", im.Source())
	}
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
	im := NewFile(cfg, bytes.NewReader(log))
	if err := im.Run(t.Context()); err != nil || im.Total().Requests != lines {
		t.Errorf("got %+v, %v; want %d requests", im.Total(), err, lines)
	}
}
