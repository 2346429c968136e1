package raftstore

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/network/peer"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// BenchmarkMajority measures the commit throughput of three members in one process, with 16 callers
// sending batches of 1,000 adds. It uses real peer connections and a real disk, but no API clients
// that would compete for CPU.
func BenchmarkMajority(b *testing.B) {
	const callers, batch = 16, 1000
	for _, names := range []int{1_000, 10_000, 1_000_000} {
		b.Run(fmt.Sprintf("names=%d", names), func(b *testing.B) {
			leader := startDiskCluster(b)
			p, err := pool.New(pool.Config{Store: leader})
			if err != nil {
				b.Fatal(err)
			}
			defer p.Close()
			acknowledged := int64(0)
			// commit sends n batches, spread across the callers.
			commit := func(n int, number func(*rand.Rand, int) int) {
				var wg sync.WaitGroup
				for c := range callers {
					wg.Go(func() {
						rng, done := rand.New(rand.NewPCG(uint64(c), 1)), make(chan struct{}, 1)
						sub := &pool.Submission{Ops: make([]store.Op, batch), Done: func(*pool.Submission) { done <- struct{}{} }}
						request := make([]byte, 0, batch*len(counterName(0))) // names alias this buffer, as in the API servers
						for i := c; i < n; i += callers {
							request = request[:0]
							for j := range sub.Ops {
								at := len(request)
								request = appendCounterName(request, number(rng, i*batch+j))
								name := unsafe.String(&request[at], len(request)-at)
								sub.Ops[j] = store.Op{Kind: store.OpAdd, Tenant: quipu.DefaultTenant, Name: name, Value: quipu.Int(1)}
							}
							p.Submit(sub)
							<-done
							for j := range sub.Results {
								if sub.Results[j].Code != quipu.CodeOK {
									b.Errorf("add: got %v, want OK", sub.Results[j].Code)
									return
								}
							}
						}
					})
				}
				wg.Wait()
				acknowledged += int64(n) * batch
			}
			commit(names/batch, func(_ *rand.Rand, i int) int { return i })
			before := cpuTime()
			b.ResetTimer()
			commit(b.N, func(rng *rand.Rand, _ int) int { return rng.IntN(names) })
			b.StopTimer()
			b.ReportMetric(float64(b.N)*batch/b.Elapsed().Seconds(), "adds/s")
			b.ReportMetric(float64(cpuTime()-before)/float64(b.N*batch), "cpu-ns/add")

			ops := make([]store.Op, names)
			for i := range ops {
				ops[i] = store.Op{Kind: store.OpGet, Tenant: quipu.DefaultTenant, Name: counterName(i)}
			}
			total, results := int64(0), make([]store.Result, names)
			if err := p.Read(b.Context(), ops, results); err != nil {
				b.Fatal(err)
			}
			for i := range results {
				total += results[i].Value.Floor()
			}
			if total != acknowledged {
				b.Fatalf("got total %d, want %d", total, acknowledged)
			}
		})
	}
}

func counterName(number int) string { return string(appendCounterName(nil, number)) }

func appendCounterName(dst []byte, number int) []byte {
	dst = append(dst, "counter:000000000000"...)
	for at := len(dst) - 1; number > 0; at, number = at-1, number/10 {
		dst[at] = byte('0' + number%10)
	}
	return dst
}

// BenchmarkOneCommit measures the latency of a single add on three members in one process. As a
// baseline, it alternates the adds with plain 4 KiB writes followed by fdatasync.
func BenchmarkOneCommit(b *testing.B) {
	leader := startDiskCluster(b)
	p, err := pool.New(pool.Config{Store: leader})
	if err != nil {
		b.Fatal(err)
	}
	defer p.Close()
	baseline, err := os.Create(filepath.Join(b.TempDir(), "baseline"))
	if err != nil {
		b.Fatal(err)
	}
	defer baseline.Close()
	page := make([]byte, 4096)
	const pages = 4096 // written in advance, so that later writes change no metadata
	for range pages {
		if _, err := baseline.Write(page); err != nil {
			b.Fatal(err)
		}
	}
	if err := baseline.Sync(); err != nil {
		b.Fatal(err)
	}
	ops, results := []store.Op{add(counterName(1), 1, store.RequestID{})}, make([]store.Result, 1)
	var commits, syncs []time.Duration
	for i := 0; b.Loop(); i++ {
		start := time.Now()
		if p.Do(b.Context(), ops, nil, results); results[0].Code != quipu.CodeOK {
			b.Fatalf("add: got %v, want OK", results[0].Code)
		}
		done := time.Now()
		if _, err := baseline.WriteAt(page, int64(i%pages)*int64(len(page))); err != nil {
			b.Fatal(err)
		}
		if err := unix.Fdatasync(int(baseline.Fd())); err != nil {
			b.Fatal(err)
		}
		commits, syncs = append(commits, done.Sub(start)), append(syncs, time.Since(done))
	}
	if want := int64(len(commits)); results[0].Value != quipu.Int(want) {
		b.Fatalf("got value %d, want %d", results[0].Value.Floor(), want)
	}
	slices.Sort(commits)
	slices.Sort(syncs)
	commit, sync := commits[len(commits)/2], syncs[len(syncs)/2]
	b.ReportMetric(float64(commit.Microseconds()), "commit-p50-µs")
	b.ReportMetric(float64(sync.Microseconds()), "fdatasync-p50-µs")
	b.ReportMetric(float64(commit)/float64(sync), "fdatasyncs")
}

// cpuTime returns the CPU time used by this process. Unlike wall time, it is barely affected by other
// load.
func cpuTime() time.Duration {
	var r unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &r); err != nil {
		return 0
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

// startDiskCluster starts three voters on the real disk and returns the leader.
func startDiskCluster(b *testing.B) *Store {
	b.Helper()
	var stores []*Store
	var joinAddrs []string
	for i := range 3 {
		t, err := peer.Listen(b.Context(), peer.Config{Listen: "127.0.0.1:0"})
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { t.Close() })
		cfg := Config{
			Dir: b.TempDir(), NodeName: fmt.Sprintf("n%d", i+1), PeerAddr: t.Addr(), Transport: t, MinFreeSpaceBytes: 1,
		}
		if i > 0 {
			if cfg.Identity, err = Join(b.Context(), cfg, joinAddrs, false /* bootstrap */); err != nil {
				b.Fatal(err)
			}
		}
		s := open(b, cfg)
		b.Cleanup(func() { s.Close() })
		t.Serve(s)
		stores, joinAddrs = append(stores, s), append(joinAddrs, t.Addr())
	}
	var leader *Store
	poll.Until(b, "a leader with three voters", func() bool {
		for _, s := range stores {
			voters := 0
			for _, m := range s.Members() {
				if m.Role != "learner" {
					voters++
				}
			}
			if s.cluster.Leader.IsSelf() && voters == len(stores) {
				leader = s
			}
		}
		return leader != nil
	})
	return leader
}
