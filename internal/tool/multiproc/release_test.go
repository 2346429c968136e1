//go:build linux

package multiproc

import (
	"bytes"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/persist/stream"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// A release's files are those of a wrapper that was killed while it waited for a response.
const (
	releaseDir    = "killed"    // its directory, in little-endian byte order, with copies in place of links
	releaseExport = "export.pb" // the request, which Quipu has counted
)

// releaseTime is when a release's files are written and read.
var releaseTime = time.Date(2200, time.January, 15, 12, 0, 0, 0, time.UTC)

// TestStoredReleases checks that this build continues the directory of every release.
func TestStoredReleases(t *testing.T) {
	releases, _ := filepath.Glob("testdata/releases/*")
	if len(releases) == 0 {
		t.Fatal("no stored release")
	}
	for _, dir := range releases {
		t.Run(filepath.Base(dir), func(t *testing.T) { checkRelease(t, dir) })
	}
}

// TestStoreRelease stores merged values, an idle file, a file with unread counts, and a file without a link.
func TestStoreRelease(t *testing.T) {
	dir := repo.ReleaseOutput(t, "internal/tool/multiproc")
	inWorld(t, func(w *world) {
		pass(time.Until(releaseTime))
		count := func(p *process) *process {
			p.add(2).observe(0.25, 0.5).observe(4, 0.5)
			p.addTo(stream.Counter, counterKey("paths_total", labels{"path": `/é"`}), 0.5)
			p.addTo(stream.Summary, key("size", "size_count", nil), 1)
			return p.addTo(stream.Summary, key("size", "size_sum", nil), 8)
		}
		r := w.start()
		count(r.spawn()).end()
		r.stop()
		r = w.start()
		count(r.spawn()).end()
		pass(interval)
		p, requests := count(r.spawn()), 0
		w.handle(func(request *http.Request) (*http.Response, error) {
			if requests++; requests == 1 {
				return w.serve(request)
			}
			export, err := io.ReadAll(request.Body)
			must(t, err)
			must(t, os.WriteFile(filepath.Join(dir, releaseExport), export, 0o644))
			<-request.Context().Done()
			return nil, request.Context().Err()
		})
		pass(interval)
		r.kill()
		count(p).end()
		count(r.spawn()).end()
		must(t, os.CopyFS(filepath.Join(dir, releaseDir), os.DirFS(w.dir)))
	})
	checkRelease(t, dir)
}

func checkRelease(t *testing.T, dir string) {
	export, err := os.ReadFile(filepath.Join(dir, releaseExport))
	must(t, err)
	inWorld(t, func(w *world) {
		pass(time.Until(releaseTime.Add(time.Minute)))
		request := httptest.NewRequest(http.MethodPost, "/v1/metrics", bytes.NewReader(export))
		request.Header.Set("Content-Type", "application/x-protobuf")
		w.serve(request)
		if got := w.totals()[`c_total{job="shop"}`]; got != "6" {
			t.Fatalf("the stored export counts %s", got)
		}
		restoreDirectory(t, w.dir, os.DirFS(filepath.Join(dir, releaseDir)))

		r := w.start()
		if r.spawn().add(100); r.shown("c_total") != 110 {
			t.Errorf("/metrics shows %v", r.shown("c_total"))
		}
		r.stop()
		r.checkQuiet()
		w.check(`c_total{@} 110
			h_bucket{@,le="0.5"} 5
			h_bucket{@,le="+Inf"} 10
			h_count{@} 10
			h_sum{@} 21.25
			paths_total{@,path="/é\""} 2.5
			size_count{@} 5
			size_sum{@} 40`)
	})
}

// restoreDirectory copies a stored directory, and removes the signs that it is a copy.
func restoreDirectory(t *testing.T, dir string, stored fs.FS) {
	must(t, os.CopyFS(dir, stored))
	states, _ := filepath.Glob(filepath.Join(dir, "*", stateDir))
	if len(states) != 1 {
		t.Fatalf("the stored directory has the workspaces %q", states)
	}
	links, _ := filepath.Glob(filepath.Join(states[0], "*_*"))
	for _, link := range links {
		_, name, _ := strings.Cut(filepath.Base(link), "_")
		must(t, os.Remove(link))
		must(t, os.Link(filepath.Join(states[0], "..", liveDir, name+".db"), link))
	}
	info, err := statPath(states[0])
	must(t, err)
	editProgress(t, filepath.Join(states[0], "..", progressFile), "Dir", info.id)
	editProgress(t, filepath.Join(states[0], "..", progressFile), "Boot", "earlier")
}
