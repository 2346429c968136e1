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

// road is the way to a server, which may be cut.
type road struct {
	cut   bool
	tries int // while it was cut
}

func (r *road) RoundTrip(req *http.Request) (*http.Response, error) {
	if r.cut {
		r.tries++
		return nil, &net.OpError{Op: "dial", Err: errors.New("cut")}
	}
	return http.DefaultTransport.RoundTrip(req)
}

// cuttable returns settings for a server whose way may be cut.
func cuttable(t *testing.T) (Config, *road) {
	t.Helper()
	url, way := lossy(t, 0), &road{}
	cfg := config(t, url)
	var err error
	if cfg.Client, err = client.New(client.Config{Servers: []string{url}, NoIDs: true, FailFast: true, HTTPClient: &http.Client{Transport: way}}); err != nil {
		t.Fatal(err)
	}
	return cfg, way
}

// appendLines writes lines that no other log has to the one at path.
func appendLines(t *testing.T, path string, lines ...int) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for _, i := range lines {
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

// TestRotatedWhileAway: a log that is rotated while the server can't be reached is counted
// when it is back, however long that takes.
func TestRotatedWhileAway(t *testing.T) {
	cfg, way := cuttable(t)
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
	way.cut = true
	poll()
	for _, l := range f.files {
		l.grown = l.grown.Add(-time.Hour)
	}
	poll()
	if way.tries != 2 {
		t.Errorf("the server was tried %d times in two polls: with many logs nobody would look for new ones", way.tries)
	}
	way.cut = false
	poll()
	if got, err := cfg.Client.Get(t.Context(), nameRequests); err != nil || got != 4 {
		t.Errorf("counted %d of 4, %v", got, err)
	}
}

// TestRotatedTwiceInARun: a log that comes and is rotated away while a long one is being
// counted is counted too.
func TestRotatedTwiceInARun(t *testing.T) {
	cfg := config(t, lossy(t, 0))
	path := filepath.Join(t.TempDir(), "log")
	if err := os.WriteFile(path, bytes.Repeat(append(bytes.Repeat([]byte{'x'}, 1<<20), '\n'), 10), 0o644); err != nil {
		t.Fatal(err)
	}
	batches := 0
	cfg.OnBatch = func(Totals, int64) {
		if batches++; batches <= 2 {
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
			t.Errorf("%s: counted %d of %d, %v", name, got, want, err)
		}
	}
}

// TestMissingIsSaidOnce: while there is no new log at the path the old one is still read, which
// is no reason to say at each look that one is missing.
func TestMissingIsSaidOnce(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	appendLines(t, path, 1)
	var said bytes.Buffer
	f := follower{cfg: config(t, lossy(t, 0)), path: path, logger: slog.New(slog.NewTextHandler(&said, nil))}
	defer f.close()
	for i := range 5 {
		if i == 1 {
			rotate(t, path, path+".1")
		}
		if _, err := f.poll(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if n := strings.Count(said.String(), "waiting for the log"); n != 1 {
		t.Errorf("said %d times:\n%s", n, &said)
	}
}

// TestWaitingIsSaidOnce: while the server is away a log that has nothing new needs none, which is
// no reason to say at each look that another one waits.
func TestWaitingIsSaidOnce(t *testing.T) {
	cfg, way := cuttable(t)
	path := filepath.Join(t.TempDir(), "log")
	appendLines(t, path, 1)
	var said bytes.Buffer
	f := follower{cfg: cfg, path: path, logger: slog.New(slog.NewTextHandler(&said, nil))}
	defer f.close()
	for i := range 6 {
		if i == 2 { // all is counted
			rotate(t, path, path+".1")
			appendLines(t, path, 2)
			way.cut = true
		}
		if _, err := f.poll(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if n := strings.Count(said.String(), "waiting for the server"); n != 1 {
		t.Errorf("said %d times:\n%s", n, &said)
	}
}
