//go:build linux

package multiproc

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

// TestRandomFaults mixes everything that must lose no count, and compares Quipu's totals with the increments.
func TestRandomFaults(t *testing.T) {
	seeds := 400
	if testing.Short() {
		seeds = 8
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			inWorld(t, func(w *world) { runRandomFaults(w, rand.New(rand.NewPCG(uint64(seed), 0))) })
		})
	}
}

func runRandomFaults(w *world, random *rand.Rand) {
	isSidecar := random.IntN(2) == 0
	start := func() *run { return w.start(func(c *Config) { c.IsSidecar = isSidecar }) }
	r := start()
	var running [4]*process // by ID
	end := func(i int) {
		if running[i] != nil {
			running[i].end()
			running[i] = nil
		}
	}
	totals := make(map[string]int)
	for range 150 {
		switch i := random.IntN(len(running)); random.IntN(14) {
		default:
			if running[i] == nil {
				running[i] = w.spawnIn(r.LiveDir(), 10_000_000+i)
			}
			name, n := fmt.Sprint("c", random.IntN(5), "_total"), 1+random.IntN(9)
			running[i].addTo(stream.Counter, counterKey(name, nil), float64(n))
			totals[name] += n
		case 0, 1:
			end(i)
		case 2, 3:
			pass(time.Duration(random.Int64N(int64(3 * interval))))
		case 4:
			r.kill()
			pass(time.Duration(random.Int64N(int64(2 * keepUnrefreshed))))
			r = start()
		case 5:
			r.stop()
			r = start()
		case 6:
			pass(2 * interval) // long enough for a scan, even if the directory's time has not changed
			if ws := r.workspace.Load(); ws != nil {
				ws.mu.Lock()
				must(w.t, ws.scan())
				ws.mu.Unlock()
			}
			wipe(w.t, r.LiveDir())
		case 7:
			lose := func(*http.Request) (*http.Response, error) { return nil, io.ErrUnexpectedEOF }
			w.handle([]handler{nil, nil, nil, refuse, lose, loseResponse(w)}[random.IntN(6)])
		}
	}
	w.handle(nil)
	r.stop()
	want := ""
	for name, n := range totals {
		want += fmt.Sprint(name, "{@} ", n, "\n")
	}
	w.check(want)
}

// FuzzFile checks that no content of a file makes a poll fail, or the progress unreadable.
func FuzzFile(f *testing.F) {
	f.Add(encodeEntries([]entry{{[]byte(counterKey("c_total", labels{"a": "b"})), 1}}), uint8(0))
	f.Add(encodeEntries([]entry{
		{[]byte(key("h", "h_sum", nil)), -1}, {[]byte(key("h", "h_bucket", labels{"le": "-Inf"})), 1},
		{[]byte(key("h", "h_bucket", labels{"le": "+Inf"})), 2},
	}), uint8(1))
	f.Fuzz(func(t *testing.T, data []byte, kind uint8) {
		dir, source := t.TempDir(), stream.NewSource("default", "shop", "")
		w, err := openWorkspace(dir, dir, &source, discard{})
		must(t, err)
		defer w.close()
		name := []string{"counter_1.db", "histogram_1.db", "summary_1.db"}[kind%3]
		must(t, os.WriteFile(filepath.Join(dir, liveDir, name), data, 0o600))
		must(t, w.poll(true))
		must(t, w.merge())
		must(t, w.poll(true))
		p, err := readProgress(w.path(progressFile))
		must(t, err)
		if !slices.EqualFunc(p.Accounts[0].Series, w.account().Series, func(a, b *series) bool { return a.Equal(b.Values) }) {
			t.Error("the saved sums differ")
		}
	})
}

type discard struct{}

func (discard) Report(stream.Failure, error)     {}
func (discard) ReportRejection(stream.Rejection) {}
