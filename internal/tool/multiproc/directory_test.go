//go:build linux

package multiproc

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/persist/stream"
	"github.com/quipudb/quipu/internal/metering/otlp"
)

func TestWrappersShareDirectory(t *testing.T) {
	inWorld(t, func(w *world) {
		for range 2 {
			runs := []*run{w.start(), w.start(), w.start(named("mail")), w.start(sidecar, named("side"))}
			for i, r := range runs {
				p := r.spawn().add(float64(i + 1))
				pass(interval)
				p.add(10).end()
			}
			for _, r := range runs {
				r.kill()
				r.checkQuiet()
			}
		}
		w.start(sidecar, named("side")).checkQuiet() // exports what all have left
		w.check(`c_total{@} 46
			c_total{job="mail"} 26
			c_total{job="side"} 28`)
	})
}

func TestSecondSidecarWaits(t *testing.T) {
	inWorld(t, func(w *world) {
		first, second := w.start(sidecar), w.start(sidecar)
		p := first.spawn().add(1)
		pass(interval)
		p.add(2)
		first.kill()
		pass(interval)
		w.check("c_total{@} 3")
		second.checkReported("file", errLocked.Error())
	})
}

// TestChangedService checks that counts keep the name under which they were made, also if Quipu is down at the change.
func TestChangedService(t *testing.T) {
	for name, mode := range map[string]func(*Config){"wrapper": func(*Config) {}, "sidecar": sidecar} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				r := w.start(mode)
				p := r.spawn().add(1)
				pass(interval)
				p.add(2).end()
				r.kill()
				w.handle(refuse)
				r = w.start(mode, named("mail"))
				w.spawnIn(r.LiveDir(), p.pid).add(10).end()
				pass(time.Minute)
				r.kill()
				w.handle(nil)
				r = w.start(mode, named("mail"))
				w.check("c_total{@} 3\nc_total{job=\"mail\"} 10")

				pass(keepAbandoned + 2*time.Minute)
				states, _ := filepath.Glob(w.dir + "/*-1")
				wantStates := map[string]int{"wrapper": 1, "sidecar": 0}[name]
				accounts := r.inspect(func(ws *workspace) int { return len(ws.progress.Accounts) })
				if len(states) != wantStates || accounts != 1 {
					t.Errorf("the old service's state remains: %q", states)
				}
				w.check("c_total{@} 3\nc_total{job=\"mail\"} 10")
			})
		})
	}
}

// TestForbiddenTenant checks that the log says what to do, first about the flag, and then about the leftover counts.
func TestForbiddenTenant(t *testing.T) {
	inWorld(t, func(w *world) {
		w.handle(func(r *http.Request) (*http.Response, error) {
			if r.Header.Get("X-Scope-Orgid") == "acme" {
				return w.serve(r)
			}
			return &http.Response{
				StatusCode: http.StatusForbidden, Header: http.Header{"Content-Type": {string(otlp.Protobuf)}},
				Body: io.NopCloser(bytes.NewReader(otlp.Protobuf.Status("not allowed"))),
			}, nil
		})
		wrong := w.start()
		wrong.spawn().add(1).end()
		wrong.stop()
		right := w.start(func(c *Config) {
			cl, err := client.New(client.Config{Tenant: "acme", HTTPClient: &http.Client{Transport: *w.intercept.Load()}})
			must(t, err)
			c.Client = cl
		})
		right.spawn().add(2)
		right.stop()
		if got := parseSamples(w.get("/v1/tenants/acme/metrics"))[`c_total{job="shop"}`]; got != "2" {
			t.Errorf("the new tenant has %q", got)
		}
		for r, want := range map[*run]string{wrong: "check --tenant", right: "has left in " + wrong.path("")} {
			if !strings.Contains(r.logged(), want) {
				t.Errorf("the log lacks %q:\n%s", want, r.logged())
			}
		}
	})
}

func TestUnusableDirectory(t *testing.T) {
	inWorld(t, func(w *world) {
		must(t, os.WriteFile(w.dir, nil, 0o600))
		for range 2 {
			r := w.start()
			r.spawn().add(1).end()
			r.kill()
			r.checkReported("file", "using "+w.spare)
		}
		must(t, os.Remove(w.dir))
		w.start().checkQuiet()
		w.check("c_total{@} 2")
	})
}

func TestSpareDirectoryMustBePrivate(t *testing.T) {
	inWorld(t, func(w *world) {
		must(t, os.WriteFile(w.dir, nil, 0o600))
		r := w.start()
		r.stop()
		must(t, os.Chmod(r.spareDir(), 0o777))
		if r = w.start(); r.LiveDir() != "" {
			t.Errorf("the service would count in %s", r.LiveDir())
		}
		r.checkReported("file", "nothing is exported")
	})
}

func TestSidecarWaitsForDirectory(t *testing.T) {
	inWorld(t, func(w *world) {
		must(t, os.WriteFile(w.dir, nil, 0o600))
		r := w.start(sidecar)
		r.checkReported("file", "not a directory")
		must(t, os.Remove(w.dir))
		pass(interval)
		r.spawn().add(1)
		pass(interval)
		w.check("c_total{@} 1")
	})
}

func TestLiveDirectoryHasModeOfParent(t *testing.T) {
	inWorld(t, func(w *world) {
		w.start().stop()
		must(t, os.Chmod(w.dir, 0o770))
		r := w.start()
		for path, want := range map[string]os.FileMode{r.path(""): 0o770, r.LiveDir(): 0o770, r.path(stateDir): 0o700} {
			if info, err := os.Stat(path); err != nil || info.Mode().Perm() != want {
				t.Errorf("%s: got %v, %v, want the mode %v", path, info, err, want)
			}
		}
	})
}

func TestDeletionWhileRunning(t *testing.T) {
	for _, name := range []string{"..", ".", liveDir, stateDir, progressFile} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				r := w.start()
				r.spawn().add(1).end()
				p := r.spawn().add(2)
				pass(interval)
				p.add(4)
				must(t, os.RemoveAll(r.path(name)))
				pass(2 * scanInterval)
				p.add(8)
				next := r.spawn().add(16)
				pass(interval)
				w.check("c_total{@} 31")
				if name != liveDir {
					r.checkReported("damage", "was deleted")
				}
				p.end()
				next.add(32).end()
				r.kill()
				w.start()
				w.check("c_total{@} 63")
			})
		})
	}
}

// TestStartScriptRecreatesDirectory acts like "rm -r $PROMETHEUS_MULTIPROC_DIR && mkdir $PROMETHEUS_MULTIPROC_DIR".
func TestStartScriptRecreatesDirectory(t *testing.T) {
	inWorld(t, func(w *world) {
		r := w.start()
		must(t, os.RemoveAll(r.LiveDir()))
		pass(scanInterval)
		must(t, os.Mkdir(r.LiveDir(), 0o700))
		r.spawn().add(1)
		r.stop()
		w.check("c_total{@} 1")
		r.checkQuiet()
	})
}

// TestLostState checks that nothing counts twice if the state is lost between two runs. The running process has counted
// 4 since the last export, which may be lost.
func TestLostState(t *testing.T) {
	flip := func(t *testing.T, path, old, new string) {
		data, err := os.ReadFile(path)
		must(t, err)
		if !bytes.Contains(data, []byte(old)) {
			t.Fatalf("%s lacks %s: %s", path, old, data)
		}
		must(t, os.WriteFile(path, bytes.Replace(data, []byte(old), []byte(new), 1), 0o600))
	}
	for name, tc := range map[string]struct {
		damage func(*run)
		want   int
	}{
		"no state":    {func(r *run) { must(r.t, os.RemoveAll(r.path(stateDir))) }, 3},
		"no progress": {func(r *run) { must(r.t, os.Remove(r.path(progressFile))) }, 3},
		"empty":       {func(r *run) { must(r.t, os.Truncate(r.path(progressFile), 0)) }, 3},
		"wrong digit": {func(r *run) { flip(r.t, r.path(progressFile), `"2":[2]`, `"2":[0]`) }, 3},
		"copy": {func(r *run) {
			must(r.t, os.Rename(r.world.dir, r.world.dir+".old"))
			must(r.t, os.CopyFS(r.world.dir, os.DirFS(r.world.dir+".old")))
		}, 3},
		"no positions":    {func(r *run) { must(r.t, os.Remove(r.path(stateDir+"/1.positions"))) }, 7},
		"wrong positions": {func(r *run) { flip(r.t, r.path(stateDir+"/1.positions"), "[1]", "[0]") }, 7},
	} {
		for mode, option := range map[string]func(*Config){"wrapper": func(*Config) {}, "sidecar": sidecar} {
			t.Run(name+"/"+mode, func(t *testing.T) {
				inWorld(t, func(w *world) {
					r := w.start(option)
					r.spawn().add(1).end()
					pass(interval)
					p := r.spawn().add(2)
					pass(interval)
					p.add(4).end()
					r.kill()
					tc.damage(r)

					r = w.start(option)
					w.spawnIn(r.LiveDir(), p.pid).add(100).end()
					r.stop()
					r.checkReported("damage", stateDir)
					w.start(option).checkQuiet()
					w.check(fmt.Sprint("c_total{@} ", tc.want+100))
				})
			})
		}
	}
}

// editProgress changes a field of the progress, and keeps its checksum valid.
func editProgress(t *testing.T, path, field string, value any) {
	text, err := readJSON(path)
	must(t, err)
	var fields map[string]json.RawMessage
	must(t, json.Unmarshal(text, &fields))
	fields[field], err = json.Marshal(value)
	must(t, err)
	_, err = writeJSON(path, fields)
	must(t, err)
}

// TestPowerLoss checks that an old page of a file is not taken for a reset of its counter.
func TestPowerLoss(t *testing.T) {
	inWorld(t, func(w *world) {
		r := w.start(sidecar)
		p := r.spawn().add(10)
		pass(interval)
		r.kill()
		p.set(6).end()
		editProgress(t, r.path(progressFile), "Boot", "earlier")
		w.start(sidecar)
		w.spawnIn(r.LiveDir(), p.pid).add(1)
		pass(interval)
		w.check("c_total{@} 11")
	})
}

func TestLaterReleaseIsLeftAlone(t *testing.T) {
	inWorld(t, func(w *world) {
		later := w.start()
		later.spawn().add(1).end()
		later.kill()
		editProgress(t, later.path(progressFile), "Version", progressVersion+1)
		r := w.start()
		r.spawn().add(10)
		r.stop()
		r.checkReported("file", "use the release that wrote it")
		w.check("c_total{@} 10")

		editProgress(t, later.path(progressFile), "Version", progressVersion)
		w.start()
		w.check("c_total{@} 11")
	})
}

// TestNothingIsSentUnsaved blocks the file through which the progress is replaced.
func TestNothingIsSentUnsaved(t *testing.T) {
	inWorld(t, func(w *world) {
		r := w.start()
		p := r.spawn().add(1)
		pass(interval)
		next := r.path(progressFile + ".next")
		must(t, os.Remove(next))
		must(t, os.Mkdir(next, 0o700))
		p.add(2)
		r.spawn().add(4).end()
		pass(time.Minute)
		w.check("c_total{@} 1")
		r.checkReported("file", "is a directory")
		must(t, os.Remove(next))
		pass(interval)
		w.check("c_total{@} 7")
	})
}

func TestDamagedFile(t *testing.T) {
	inWorld(t, func(w *world) {
		r := w.start()
		p := r.spawn().add(1).addTo(stream.Counter, counterKey("z_total", nil), 2)
		info, err := os.Stat(p.path(stream.Counter))
		must(t, err)
		must(t, os.Truncate(p.path(stream.Counter), info.Size()-20))
		p.end()
		r.kill()
		r = w.start()
		if r.checkReported("damage", "damaged after 1 entries"); r.shown("c_total") != 1 {
			t.Errorf("/metrics shows %v", r.shown("c_total"))
		}
		w.check("c_total{@} 1")
	})
}

// TestInterruptedMerge leaves the merge directory as a kill would, before and after the exchange.
func TestInterruptedMerge(t *testing.T) {
	for _, isExchanged := range []bool{false, true} {
		inWorld(t, func(w *world) {
			r := w.start()
			r.spawn().add(5).end()
			r.kill()
			ws, err := openWorkspace(w.dir, r.path(""), nil, r.status)
			must(t, err)
			if must(t, ws.writeSums()); isExchanged {
				must(t, exchange(r.path(mergeDir), r.LiveDir()))
			}
			ws.close()
			if r = w.start(); r.shown("c_total") != 5 {
				t.Errorf("/metrics shows %v", r.shown("c_total"))
			}
			w.check("c_total{@} 5")
			r.checkQuiet()
		})
	}
}
