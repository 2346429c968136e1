package accesslog

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/client"
)

// faultyTransport is an http.RoundTripper that fails to connect while down is set.
type faultyTransport struct {
	down     bool
	failures int // requests made while down
}

func (r *faultyTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	if r.down {
		r.failures++
		return nil, &net.OpError{Op: "dial", Err: errors.New("network is down")}
	}
	return http.DefaultTransport.RoundTrip(req)
}

// newFaultyConfig starts a server and returns a Config that reaches it through a faultyTransport.
func newFaultyConfig(t *testing.T) (Config, *faultyTransport) {
	t.Helper()
	url := startServer(t, 0)
	transport := &faultyTransport{}
	cfg := newConfig(t, url)
	var err error
	cfg.Client, err = client.New(client.Config{
		Servers: []string{url}, NoIDs: true, FailFast: true, HTTPClient: &http.Client{Transport: transport},
	})
	if err != nil {
		t.Fatal(err)
	}
	return cfg, transport
}

// appendLines appends one line per ID to the log at path. Distinct IDs make the lines distinct.
func appendLines(t *testing.T, path string, ids ...int) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for _, i := range ids {
		if _, err := fmt.Fprintf(f, "h - - [%d] \"GET / HTTP/1.1\" 200 1\n", i); err != nil {
			t.Fatal(err)
		}
	}
}

func rotate(t *testing.T, path, to string) {
	t.Helper()
	if err := os.Rename(path, to); err != nil {
		t.Fatal(err)
	}
}

// TestRotationDuringOutage checks that a log rotated during a server outage is imported afterwards,
// even if the outage lasts longer than rotationGrace.
func TestRotationDuringOutage(t *testing.T) {
	cfg, transport := newFaultyConfig(t)
	path := filepath.Join(t.TempDir(), "log")
	f := follower{cfg: cfg, path: path, logger: slog.New(slog.DiscardHandler)}
	defer f.close()
	poll := func() {
		t.Helper()
		if _, err := f.poll(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	appendLines(t, path, 1)
	poll()
	appendLines(t, path, 2, 3)
	rotate(t, path, path+".1")
	appendLines(t, path, 4)
	transport.down = true
	poll()
	// Pretend that the outage has lasted an hour.
	for _, l := range f.files {
		l.lastActive = l.lastActive.Add(-time.Hour)
	}
	poll()
	if transport.failures != 2 {
		t.Errorf("got %d attempts in 2 polls, want one per poll regardless of the number of files", transport.failures)
	}
	transport.down = false
	poll()
	if got, err := cfg.Client.Get(t.Context(), nameRequests); err != nil || got != 4 {
		t.Errorf("got %d requests, %v; want 4", got, err)
	}
}

// TestRotationDuringLongImport checks that a log is not missed if it is created and rotated away while
// a longer log is being imported.
func TestRotationDuringLongImport(t *testing.T) {
	cfg := newConfig(t, startServer(t, 0))
	path := filepath.Join(t.TempDir(), "log")
	longLine := []byte(strings.Repeat("x", 1<<20) + "\n") // ten of these take several batches
	if err := os.WriteFile(path, bytes.Repeat(longLine, 10), 0o644); err != nil {
		t.Fatal(err)
	}
	batches := 0
	cfg.OnBatch = func(Totals, int64) {
		batches++
		if batches <= 2 {
			rotate(t, path, fmt.Sprint(path, ".", batches))
			appendLines(t, path, batches)
		}
	}
	f := follower{cfg: cfg, path: path, logger: slog.New(slog.DiscardHandler)}
	defer f.close()
	for range 5 {
		if _, err := f.poll(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	for name, want := range map[string]int64{nameUnparsed: 10, nameRequests: 2} {
		if got, err := cfg.Client.Get(t.Context(), name); err != nil || got != want {
			t.Errorf("%s: got %d, %v; want %d", name, got, err, want)
		}
	}
}

// TestMissingLogWarnsOnce checks that a missing log is reported only once, even though the rotated
// file is still read successfully.
func TestMissingLogWarnsOnce(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	appendLines(t, path, 1)
	var output bytes.Buffer
	f := follower{cfg: newConfig(t, startServer(t, 0)), path: path, logger: slog.New(slog.NewTextHandler(&output, nil))}
	defer f.close()
	for i := range 5 {
		if i == 1 {
			rotate(t, path, path+".1")
		}
		if _, err := f.poll(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if n := strings.Count(output.String(), "waiting for the log"); n != 1 {
		t.Errorf("got %d warnings, want 1:\n%s", n, &output)
	}
}

// TestOutageWarnsOnce checks that a server outage is reported only once, even though polling a fully
// imported file succeeds without the server.
func TestOutageWarnsOnce(t *testing.T) {
	cfg, transport := newFaultyConfig(t)
	path := filepath.Join(t.TempDir(), "log")
	appendLines(t, path, 1)
	var output bytes.Buffer
	f := follower{cfg: cfg, path: path, logger: slog.New(slog.NewTextHandler(&output, nil))}
	defer f.close()
	for i := range 6 {
		if i == 2 { // the first file is fully imported
			rotate(t, path, path+".1")
			appendLines(t, path, 2)
			transport.down = true
		}
		if _, err := f.poll(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if n := strings.Count(output.String(), "waiting for the server"); n != 1 {
		t.Errorf("got %d warnings, want 1:\n%s", n, &output)
	}
}
