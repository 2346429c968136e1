//go:build linux

package multiproc

import (
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/persist/stream"
)

func TestKindsAndNames(t *testing.T) {
	inWorld(t, func(w *world) {
		r := w.start(func(c *Config) { c.Node = "web1" })
		for range 2 {
			p := r.spawn().observe(0.25, 0.5, 2).observe(1, 0.5, 2).observe(4, 0.5, 2)
			p.addTo(stream.Counter, key("jobs", "jobs", labels{"job": "mail", "empty": "", "path": `/é"`}), 1.5)
			p.addTo(stream.Counter, counterKey("django_total_by_view_total", nil), 1)
			p.addTo(stream.Counter, counterKey("unused_total", nil), 0)
			p.addTo(stream.Summary, key("size", "size_count", nil), 2).addTo(stream.Summary, key("size", "size_sum", nil), -8)
			p.addTo("gauge_all", key("depth", "depth", nil), 7)
		}
		pass(interval)
		w.check(strings.ReplaceAll(`
			django_by_view_total{@} 2
			h_bucket{@,le="0.5"} 2
			h_bucket{@,le="2"} 4
			h_bucket{@,le="+Inf"} 6
			h_count{@} 6
			h_sum{@} 10.5
			jobs_total{exported_job="mail",@,path="/é\""} 3
			size_count{@} 4
			size_sum{@} -16
			unused_total{@} 0`, "@", `instance="web1",@`))
		r.checkQuiet()
	})
}

func TestRestart(t *testing.T) {
	for name, end := range map[string]func(*run){"stopped": (*run).stop, "killed": (*run).kill} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				for i := range 3 {
					r := w.start()
					if got := r.shown("c_total"); got != float64(12*i) {
						t.Fatalf("/metrics of run %d starts from %v", i, got)
					}
					w.check(strings.Repeat(fmt.Sprint("c_total{@} ", 12*i), min(i, 1)))
					p := w.spawnIn(r.LiveDir(), 10_000_000).add(5) // as in a container, each run has the same ID
					pass(interval)
					p.add(7).end()
					end(r)
					r.checkQuiet()
				}

				must(t, os.Rename(w.dir, w.dir+".lost"))
				r := w.start()
				r.spawn().add(1)
				if r.stop(); r.shown("c_total") != 1 {
					t.Errorf("/metrics shows %v in an empty directory", r.shown("c_total"))
				}
				w.check(map[string]string{"stopped": "c_total{@} 37", "killed": "c_total{@} 30"}[name])
			})
		})
	}
}

// TestOrphan checks a worker that keeps counting after its wrapper's successor has merged its file.
func TestOrphan(t *testing.T) {
	inWorld(t, func(w *world) {
		r := w.start()
		orphan := r.spawn().add(1)
		r.kill()
		r = w.start()
		pass(time.Minute)
		orphan.add(2).end()
		pass(interval)
		w.check("c_total{@} 3")
		checkLinks(r, 0)
		r.checkQuiet()
	})
}

// checkLinks checks how many links and files of positions a workspace has.
func checkLinks(r *run, want int) {
	r.t.Helper()
	if paths, _ := filepath.Glob(r.path(stateDir + "/[0-9]*")); len(paths) != want {
		r.t.Errorf("the state has %q, want %d files", paths, want)
	}
}

// TestReusedID checks that Python's two ways of reusing a file's name both count once.
func TestReusedID(t *testing.T) {
	for _, wiped := range []bool{false, true} {
		for _, pause := range []time.Duration{scanInterval, 2 * interval} {
			inWorld(t, func(w *world) {
				r := w.start(sidecar)
				for _, n := range []float64{5, 5, 7, 2} {
					w.spawnIn(r.LiveDir(), 10_000_000).add(n).end()
					if pass(pause); wiped {
						wipe(t, r.LiveDir())
					}
				}
				pass(interval)
				w.check("c_total{@} 19")
				r.checkQuiet()
			})
		}
	}
}

func TestSidecarStartsLate(t *testing.T) {
	inWorld(t, func(w *world) {
		live := filepath.Join(w.dir, liveDir)
		must(t, os.MkdirAll(live, 0o700))
		p := w.spawnIn(live, 10_000_000).add(5)
		w.start(sidecar).kill()
		p.add(2)
		w.start(sidecar).checkQuiet()
		w.check("c_total{@} 7")
	})
}

// TestRecycledWorkers checks that the files of ended workers cost neither reads, nor room in the progress, nor streams.
func TestRecycledWorkers(t *testing.T) {
	inWorld(t, func(w *world) {
		const workers = 3 * idleFilesPerRound
		r := w.start()
		own := w.spawnIn(r.LiveDir(), os.Getpid()).add(1)
		own.end()
		var last *process
		for i := range workers {
			if last = r.spawn().add(1); i%50 == 0 {
				pass(interval)
			}
			last.end()
		}
		pass(2 * interval)
		w.check(fmt.Sprint("c_total{@} ", workers+1))
		due := r.inspect(func(ws *workspace) int { return len(ws.dueFiles(false)) })
		if series := r.inspect(countSeries); due > idleFilesPerRound+1 || series != 1 {
			t.Errorf("a round reads %d files, and there are %d series", due, series)
		}

		w.spawnIn(r.LiveDir(), own.pid).add(10) // a visible process is noticed at once
		pass(interval)
		w.check(fmt.Sprint("c_total{@} ", workers+11))
		if n := r.inspect(func(ws *workspace) int { return len(ws.progress.Positions) }); n != 1 {
			t.Errorf("the progress has the positions of %d files", n)
		}
		w.spawnIn(r.LiveDir(), last.pid).add(100).end() // any other in turn
		pass(4 * interval)
		w.check(fmt.Sprint("c_total{@} ", workers+111))
		r.kill()

		r = w.start()
		if files, _ := filepath.Glob(r.LiveDir() + "/*.db"); len(files) != 1 || r.shown("c_total") != workers+111 {
			t.Errorf("/metrics shows %v from %d files", r.shown("c_total"), len(files))
		}
		w.check(fmt.Sprint("c_total{@} ", workers+111))
		checkLinks(r, 2) // both of the process that still runs
		r.checkQuiet()
	})
}

func TestUnusedSeriesAreForgotten(t *testing.T) {
	inWorld(t, func(w *world) {
		r := w.start(slow)
		r.spawn().observe(1)
		r.spawn().add(2).end()
		pass(keepUnused + 3*time.Minute)
		if n := r.inspect(countSeries); n != 1 {
			t.Errorf("there are %d series", n)
		}
		r.spawn().add(3)
		r.stop()
		w.check("c_total{@} 5\nh_bucket{@,le=\"+Inf\"} 1\nh_count{@} 1\nh_sum{@} 1")
	})
}

// TestReturningSeriesIsNewStream has the same time of the last poll before both creations of a series.
func TestReturningSeriesIsNewStream(t *testing.T) {
	inWorld(t, func(w *world) {
		r := w.start()
		p := r.spawn().add(5)
		r.stop()
		pass(2 * keepUnrefreshed)
		p.add(2)
		w.start()
		w.check("c_total{@} 7")
	})
}

// TestServiceLooksAliveOnlyWhileItRuns also checks that counts after a pause are in their minute.
func TestServiceLooksAliveOnlyWhileItRuns(t *testing.T) {
	inWorld(t, func(w *world) {
		checkLastPoint := func(want time.Time) {
			t.Helper()
			got := w.get("/v1/tenants/default/services")
			if !strings.Contains(got, want.UTC().Format(`"lastPoint":"2006-01-02T15:04`)) || strings.Contains(got, "CatchUp") {
				t.Errorf("got %s, want a last point at %v, and no catch-up", got, want)
			}
		}
		requests := counterKey("http_requests_total", nil)
		r := w.start(sidecar)
		p := r.spawn().addTo(stream.Counter, requests, 1)
		pass(20*time.Minute + 30*time.Second)
		ended := time.Now()
		p.end()
		pass(20 * time.Minute)
		checkLastPoint(ended)
		r.spawn().addTo(stream.Counter, requests, 1)
		pass(interval)
		checkLastPoint(time.Now())
		w.check("http_requests_total{@} 2")
	})
}

func TestChangedBuckets(t *testing.T) {
	inWorld(t, func(w *world) {
		r := w.start()
		r.spawn().observe(1, 1).observe(3, 1)
		r.spawn().observe(1, 1, 2).observe(2, 1, 2)
		r.stop()
		totals := w.totals()
		if totals[`h_count{job="shop"}`] != "4" || totals[`h_bucket{job="shop",le="1"}`] != "2" {
			t.Error(totals)
		}
	})
}

func TestIncompleteHistogramWaits(t *testing.T) {
	inWorld(t, func(w *world) {
		r := w.start()
		p := r.spawn().addTo(stream.Histogram, key("h", "h_sum", nil), 0)
		p.addTo(stream.Histogram, key("h", "h_bucket", labels{"le": "1"}), 0)
		pass(interval)
		w.check("")
		p.observe(2, 1, 2)
		pass(interval)
		w.check(`h_bucket{@,le="1"} 0
			h_bucket{@,le="2"} 1
			h_bucket{@,le="+Inf"} 1
			h_count{@} 1
			h_sum{@} 2`)
	})
}

// TestFallingCounter acts like two objects that each write their own total to one entry.
func TestFallingCounter(t *testing.T) {
	inWorld(t, func(w *world) {
		r := w.start(sidecar)
		p := r.spawn()
		for _, v := range []float64{100, 10, 101, 11} {
			p.set(v)
			pass(interval)
		}
		w.check("c_total{@} 101")
		r.checkReported("skipped", "fallen from 100 to 10")
	})
}

// TestArchivesAreNotExported checks the files into which some services merge those of their dead workers.
func TestArchivesAreNotExported(t *testing.T) {
	inWorld(t, func(w *world) {
		r := w.start()
		r.spawn().add(5).end()
		for _, name := range []string{"counter_0.db", "counter_archive.db"} {
			archive := encodeEntries([]entry{{[]byte(counterKey("c_total", nil)), 5}})
			must(t, os.WriteFile(filepath.Join(r.LiveDir(), name), archive, 0o600))
		}
		r.stop()
		w.check("c_total{@} 5")
	})
}

func TestTornRead(t *testing.T) {
	for _, reads := range [][2]float64{{12, 1e9}, {1e9, 12}, {2, 12}, {12, 2}} {
		s, position := slot{&series{Description: stream.Description{Kind: stream.Counter}}, sumBucket}, 10.0
		s.advance(&position, reads[0], reads[1], false)
		if s.advance(&position, 12, 12, false); s.series.Sum != 2 {
			t.Errorf("after the reads %v, the growth from 10 to 12 is %v", reads, s.series.Sum)
		}
	}
}

func TestBadEntriesAreSkipped(t *testing.T) {
	for name, tc := range map[string]struct {
		key   string
		value float64
		want  string
	}{
		"NaN":       {counterKey("bad_total", nil), math.NaN(), "cannot be counted"},
		"infinite":  {counterKey("bad_total", nil), math.Inf(1), "cannot be counted"},
		"negative":  {counterKey("bad_total", nil), -1, "cannot be counted"},
		"collision": {key("c", "c", nil), 1, "would both be c_total"},
		"no JSON":   {"[bad", 1, "is invalid"},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				r := w.start()
				r.spawn().add(1).addTo(stream.Counter, tc.key, tc.value).addTo(stream.Counter, counterKey("z_total", nil), 2)
				r.stop()
				w.start().stop()
				got := w.totals()
				if bad := got[`bad_total{job="shop"}`]; got[`c_total{job="shop"}`] != "1" || got[`z_total{job="shop"}`] != "2" ||
					bad != "" && bad != "0" {
					t.Error(got)
				}
				r.checkReported("skipped", tc.want)
			})
		})
	}
}

func TestWarnsOfServiceWithoutMetrics(t *testing.T) {
	inWorld(t, func(w *world) {
		r := w.start()
		r.spawn().add(1).end()
		pass(2 * time.Minute)
		r.spawn().add(1).end()
		r.kill()
		r.checkQuiet()

		r = w.start()
		if pass(5 * time.Minute); strings.Count(r.logged(), "no metrics") != 1 {
			t.Errorf("the log is %q", r.logged())
		}
		r.checkReported("skipped", "--require quipu-client/persist")
	})
}

func loseResponse(w *world) handler {
	return func(r *http.Request) (*http.Response, error) {
		w.serve(r)
		return nil, io.ErrUnexpectedEOF
	}
}

// TestLongOutage lets the nth request of a round begin an outage that lasts until Quipu has forgotten the streams.
// The first request repeats old values, and the second has the new ones.
func TestLongOutage(t *testing.T) {
	for name, tc := range map[string]struct {
		request int
		fail    func(*world) handler
	}{
		"refused repeat":          {1, func(*world) handler { return refuse }},
		"lost response to repeat": {1, loseResponse},
		"refused export":          {2, func(*world) handler { return refuse }},
		"lost response to export": {2, loseResponse},
	} {
		for _, isKilled := range []bool{false, true} {
			if testing.Short() && !isKilled && name != "lost response to export" {
				continue // seven hours of scans take seconds
			}
			t.Run(fmt.Sprint(name, "/killed=", isKilled), func(t *testing.T) {
				inWorld(t, func(w *world) {
					r := w.start(slow)
					p := r.spawn().add(5)
					pass(time.Minute)
					requests := 0
					w.handle(func(request *http.Request) (*http.Response, error) {
						if requests++; requests < tc.request {
							return w.serve(request)
						} else if requests == tc.request {
							return tc.fail(w)(request)
						}
						return refuse(request)
					})
					p.add(70)
					pass(2 * time.Minute)
					p.add(200).addTo(stream.Counter, counterKey("new_total", nil), 3)
					if isKilled {
						p.end()
						r.kill()
					}
					w.passHorizon()
					if w.handle(nil); isKilled {
						w.start()
					}
					pass(2 * time.Minute)
					w.check("c_total{@} 275\nnew_total{@} 3")
					if !isKilled {
						r.checkReported("export", "refused")
					}
				})
			})
		}
	}
}

// TestKillDuringExport kills the exporter while it waits for the response to each request of a large export.
func TestKillDuringExport(t *testing.T) {
	const series = stream.PointsPerRequest + 1
	for nth := 1; nth <= 4; nth++ {
		for _, isApplied := range []bool{false, true} {
			inWorld(t, func(w *world) {
				r := w.start()
				p, want, requests := r.spawn(), "", 0
				for i := range series {
					p.addTo(stream.Counter, counterKey(fmt.Sprint("c", i, "_total"), nil), 2)
					want += fmt.Sprint("c", i, "_total{@} 2\n")
				}
				w.handle(func(request *http.Request) (*http.Response, error) {
					if requests++; requests < nth {
						return w.serve(request)
					} else if isApplied {
						w.serve(request)
					}
					<-request.Context().Done()
					return nil, request.Context().Err()
				})
				pass(interval)
				r.kill()
				w.handle(nil)
				w.start()
				w.check(want)
			})
		}
	}
}
