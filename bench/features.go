package main

// The scenario "features" looks for slow corners. It runs every job of featureList at a usual size and at ten times
// that, on Quipu and on a peer, and measures the CPU time of the server and the client together.

import (
	"fmt"
	"path/filepath"
	"runtime"
	"slices"
	"sync"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
)

// featuresScenario is the name of the scenario, of its results and of its block in the page.
const featuresScenario = "features"

// A feature is a data set, and the jobs that work on it.
type feature struct {
	name string
	// size is the usual number of units, such as events or stored keys. All costs are per unit.
	size int
	// writes gives each run a new server. Otherwise all jobs and rounds share one.
	writes bool
	// server is the kind of Quipu's server, and flags are its further flags.
	server serverKind
	flags  []string
	// testClock, if not zero, is the time at which the node's clock starts.
	testClock time.Time
	peer      serverKind
	// load and loadPeer prepare a new server, and are not measured. Either may be nil.
	load, loadPeer func(*site)
	jobs           []job
}

// A job is one use of a feature, through one interface.
type job struct {
	name, via, label string
	want             func(*site) tally
	quipu, peer      action // peer is nil if there is none
}

// An action is the measured part of a job. It returns a function that is not measured, and that sums up the action's
// output, or the data that it wrote.
type action func(*site) (result func() tally)

// A tally is a number of rows, and the sum of their values.
type tally struct{ rows, sum int64 }

func (t *tally) add(value int64) { t.rows, t.sum = t.rows+1, t.sum+value }

// result is the result of an action that has added up its rows already.
func (t tally) result() tally { return t }

// sizeFactors are the multiples of the usual size at which each job runs.
var sizeFactors = []int{1, 10}

// totalUnit is the unit of the CPU time of a server and its client.
const totalUnit = "total-us/op"

func features(b *h.Build) {
	scripts := newListingScripts()
	for _, f := range featureList {
		sites := make(map[string]func() *site)
		define := func(add func(string, func() h.Metrics), j job, factor int, kind serverKind, run action) {
			start := func() *site { return f.start(b, kind, h.Size(f.size)*factor, scripts) }
			key := siteKeys(factor, kind)
			if sites[key] == nil {
				sites[key] = sync.OnceValue(start)
			}
			add(f.jobKeys(j)+"/"+key, func() h.Metrics {
				if startScript := scripts[j.via]; startScript != nil {
					startScript() // installs a library, which must not be measured
				}
				if !f.writes {
					return sites[key]().measureRead(run, j.want)
				}
				s := start()
				defer s.stop()
				return s.measure(run, j.want, 0)
			})
		}
		for _, j := range f.jobs {
			for _, factor := range sizeFactors {
				define(b.Case, j, factor, f.server, j.quipu)
				if j.peer != nil {
					define(b.Reference, j, factor, f.peer, j.peer)
				}
			}
		}
	}
}

// start starts a server, and loads the feature's data. The inputs depend only on the seed and the size.
func (f feature) start(b *h.Build, kind serverKind, size int, scripts listingScripts) *site {
	flags := slices.Concat([]string{longDeadline, "--memory-limit=1GiB"}, f.flags)
	s := startSite(b, kind, h.Options{Flags: flags, TestClock: f.testClock})
	s.size, s.scripts, s.file, s.rng = size, scripts, filepath.Join(h.TempDir(), "file"), h.NewRand(size)
	s.names = randomCustomers(s.rng, size)
	for range size {
		s.values = append(s.values, 1+s.rng.Int64N(1000))
	}
	switch {
	case s.cluster == nil && f.loadPeer != nil:
		f.loadPeer(s)
	case s.cluster != nil && f.load != nil:
		f.load(s)
		waitUntilIdle(s.cluster, 100*time.Millisecond, 0.1) // or a job would pay for the compactions of the load
	}
	return s
}

// jobKeys and siteKeys return the two halves of the name of a case.
func (f feature) jobKeys(j job) string {
	return fmt.Sprintf("feature=%s/job=%s/via=%s", f.name, j.name, j.via)
}

func siteKeys(factor int, kind serverKind) string {
	return fmt.Sprintf("size=%dx/server=%s", factor, kind)
}

// measureRead measures a long read once. After a short one, which then serves as a warm-up, it measures repeats.
func (s *site) measureRead(run action, want func(*site) tally) h.Metrics {
	minimum := time.Duration(h.Size(150)) * time.Millisecond
	metrics := s.measure(run, want, 0)
	if seconds := float64(s.size) / metrics["ops/s"]; seconds > minimum.Seconds() {
		return metrics
	}
	return s.measure(run, want, minimum)
}

// measure repeats an action for a minimum time, and verifies each result.
func (s *site) measure(run action, want func(*site) tally, minimum time.Duration) h.Metrics {
	var results []func() tally
	repeat := func() (r h.Result) {
		for start := time.Now(); r.Ops == 0 || r.Elapsed < minimum; r.Elapsed = time.Since(start) {
			results = append(results, run(s))
			r.Ops += int64(s.size)
		}
		return r
	}
	if s.http != nil {
		s.http.Close() // the node may have closed it as idle since the previous job, and it never retries
	}
	runtime.GC() // or the client would pay for the garbage of earlier cases
	s.scriptSeconds = 0
	var metrics h.Metrics
	if s.kind == embeddedNode {
		metrics = s.cluster.Measure(repeat) // also profiles the node
	} else {
		metrics = h.Measure(s, repeat)
	}
	metrics["client-us/op"] += s.scriptSeconds * 1e6 / float64(len(results)*s.size)
	metrics[totalUnit] = metrics["cpu-us/op"] + metrics["client-us/op"]

	wanted := want(s)
	for _, result := range results {
		if got := result(); got != wanted {
			h.Fatalf("got %+v, want %+v", got, wanted)
		}
	}
	return metrics
}
