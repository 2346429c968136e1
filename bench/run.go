package main

// The scenario in this file measures what quipu run costs: in each call of a Prometheus client, and in the wrapper's
// own process. The services are testdata/counts.py and testdata/counts.js.

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	h "github.com/quipudb/quipu/bench/internal/harness"
)

// pinnedClients has the files that pin the Prometheus clients.
const pinnedClients = "e2e/telemetry/testdata/run/"

var countingCalls = []string{"inc", "observe"}

// A countingProgram is a service in testdata, with one Prometheus client.
type countingProgram struct {
	client  string
	install func() string // returns the environment variable that locates its packages
	command []string
}

func wrapper(b *h.Build) {
	cluster := b.Lazy(h.Options{Flags: []string{longDeadline}})
	installNode := sync.OnceValue(installNodeClients)
	node := []string{"node", "--require", "quipu-client/persist", "bench/testdata/counts.js"}
	python := countingProgram{
		"python", sync.OnceValue(installPythonClient), []string{"python3", "-B", "bench/testdata/counts.py"},
	}
	for _, p := range []countingProgram{
		python,
		{"prom-client", installNode, slices.Concat(node, []string{"prom-client"})},
		{"prometheus-io", installNode, slices.Concat(node, []string{"@prometheus-io/client"})},
	} {
		for _, call := range countingCalls {
			b.Case(fmt.Sprintf("client=%s/call=%s", p.client, call), func() h.Metrics {
				return p.timeCalls(b, cluster(), call)
			})
		}
	}
	for _, workers := range []int{0, 10_000} {
		// Recycling takes long, so all rounds use the same services.
		services := sync.OnceValue(func() []*wrappedService { return python.startAged(b, cluster(), workers) })
		b.Case(fmt.Sprint("recycled=", workers), func() h.Metrics { return timeWrappers(services()) })
	}
}

func installPythonClient() string {
	return pipInstall("prometheus_client", pinnedClients+"python/requirements.txt")
}

func installNodeClients() string {
	dir := h.TempDir()
	h.Run("cp", pinnedClients+"javascript/package.json", pinnedClients+"javascript/package-lock.json", dir)
	h.Run("npm", "ci", "--ignore-scripts", "--prefix", dir)
	return installTypeScript() + ":" + filepath.Join(dir, "node_modules")
}

// A wrappedService is a countingProgram under quipu run, which exports to a tenant of its own.
type wrappedService struct {
	*h.Dialog
	cluster      *h.Cluster
	tenant, call string
	counted      int
}

func (p countingProgram) startWrapped(b *h.Build, c *h.Cluster, call string) *wrappedService {
	s := &wrappedService{cluster: c, tenant: h.UUIDv4(), call: call}
	run := []string{b.Binary, "run", "--server", c.HTTP, "--tenant", s.tenant, "--service", "shop", "--dir", h.TempDir()}
	s.Dialog = h.StartDialog(p.install(), slices.Concat(run, []string{"--"}, p.command, []string{call})...)
	return s
}

// askToCount makes a program count in some series in turn, and returns the CPU time per call in microseconds.
func askToCount(d *h.Dialog, calls, series int) float64 {
	seconds := h.Must(strconv.ParseFloat(strings.TrimSpace(d.Ask(fmt.Sprint("count ", calls, " ", series))), 64))
	return seconds * 1e6 / float64(calls)
}

func (s *wrappedService) count(calls, series int) float64 {
	s.counted += calls
	return askToCount(s.Dialog, calls, series)
}

func (s *wrappedService) waitForExport() {
	h.WaitFor(func() error { return compareRequests(s.cluster, s.tenant, s.counted) })
}

// timeCalls compares the calls of two processes that take turns, one of them under quipu run.
func (p countingProgram) timeCalls(b *h.Build, c *h.Cluster, call string) h.Metrics {
	const turns = 5 // the median leaves out the first, which warms up
	calls := h.Size(40_000)
	plain := h.StartDialog(p.install(), slices.Concat(p.command, []string{call})...)
	wrapped := p.startWrapped(b, c, call)
	var without, with []float64
	for range turns {
		without = append(without, askToCount(plain, calls, 1))
		with = append(with, wrapped.count(calls, 1))
	}
	plain.Stop()
	wrapped.Stop()
	h.Check(compareRequests(c, wrapped.tenant, wrapped.counted))
	return h.Metrics{
		"plain-us/op": h.Median(without), "wrapped-us/op": h.Median(with), "added-us/op": h.Median(with) - h.Median(without),
	}
}

const wrappedSeries = 1000

// startAged starts one service with counters and one with histograms. Each first runs a number of short-lived workers.
func (p countingProgram) startAged(b *h.Build, c *h.Cluster, workers int) (services []*wrappedService) {
	const callsPerWorker = 10
	var aging sync.WaitGroup
	for _, call := range countingCalls {
		s, series := p.startWrapped(b, c, call), h.Size(wrappedSeries)
		services = append(services, s)
		aging.Go(func() {
			if workers > 0 {
				s.Ask(fmt.Sprint("recycle ", h.Size(workers), " ", callsPerWorker, " ", series))
				s.counted += h.Size(workers) * callsPerWorker
				s.waitForExport()
			}
			s.count(series, series)
			s.waitForExport()
		})
	}
	aging.Wait()
	return services
}

// timeWrappers changes every series in every interval, and returns each wrapper's share of a core by its call.
func timeWrappers(services []*wrappedService) h.Metrics {
	const intervals, interval = 2, 5 * time.Second // the default
	series, before := h.Size(wrappedSeries), make(map[*wrappedService]float64)
	changeAll := func() {
		for _, s := range services {
			s.count(series, series)
		}
	}
	changeAll()
	start := time.Now()
	for _, s := range services {
		before[s] = s.OwnCPUSeconds()
	}
	for range 2 * intervals {
		time.Sleep(h.Duration(interval / 2))
		changeAll()
	}
	metrics := make(h.Metrics)
	for _, s := range services {
		metrics[s.call+"-%"] = 100 * (s.OwnCPUSeconds() - before[s]) / time.Since(start).Seconds()
	}
	for _, s := range services {
		s.waitForExport()
	}
	return metrics
}
