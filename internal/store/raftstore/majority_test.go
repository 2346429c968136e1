//go:build unix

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

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/network/peer"
	"github.com/quipudb/quipu/internal/pool"
)

// BenchmarkMajority is how fast three members in one process commit batches of 1,000 adds
// of 16 callers, each batch durable on a majority before it is answered: over real
// connections and on the machine's disk, but without clients that need the processors to
// write requests and read answers.
func BenchmarkMajority(b *testing.B) {
	const callers, batch = 16, 1000
	for _, names := range []int{1_000, 10_000, 1_000_000} {
		b.Run(fmt.Sprintf("names=%d", names), func(b *testing.B) {
			leader := majority(b)
			p, err := pool.New(pool.Config{Store: leader})
			if err != nil {
				b.Fatal(err)
			}
			defer p.Close()
			acknowledged := int64(0)
			// commit has the callers send batches until there were n.
			commit := func(n int, number func(*rand.Rand, int) int) {
				var sending sync.WaitGroup
				for c := range callers {
					sending.Go(func() {
						rng, answered := rand.New(rand.NewPCG(uint64(c), 1)), make(chan struct{}, 1)
						sub := &pool.Submission{Ops: make([]quipu.Op, batch), Done: func(*pool.Submission) { answered <- struct{}{} }}
						request := make([]byte, 0, batch*len(counter(0))) // the names alias it, as an edge's do
						for i := c; i < n; i += callers {
							request = request[:0]
							for j := range sub.Ops {
								at := len(request)
								request = appendCounter(request, number(rng, i*batch+j))
								name := unsafe.String(&request[at], len(request)-at)
								sub.Ops[j] = quipu.Op{Kind: quipu.KindAdd, Tenant: quipu.DefaultTenant, Name: name, Value: 1}
							}
							p.Submit(sub)
							<-answered
							for j := range sub.Results {
								if sub.Results[j].Code != quipu.CodeOK {
									b.Errorf("an add answered %v", sub.Results[j].Code)
									return
								}
							}
						}
					})
				}
				sending.Wait()
				acknowledged += int64(n) * batch
			}
			commit(names/batch, func(_ *rand.Rand, i int) int { return i })
			before := processorTime()
			b.ResetTimer()
			commit(b.N, func(rng *rand.Rand, _ int) int { return rng.IntN(names) })
			b.StopTimer()
			b.ReportMetric(float64(b.N)*batch/b.Elapsed().Seconds(), "adds/s")
			b.ReportMetric(float64(processorTime()-before)/float64(b.N*batch), "cpu-ns/add")

			ops := make([]quipu.Op, names)
			for i := range ops {
				ops[i] = quipu.Op{Kind: quipu.KindGet, Tenant: quipu.DefaultTenant, Name: counter(i)}
			}
			counted, results := int64(0), make([]quipu.Result, names)
			if err := p.Read(b.Context(), ops, results); err != nil {
				b.Fatal(err)
			}
			for i := range results {
				counted += results[i].Value
			}
			if counted != acknowledged {
				b.Fatalf("%d adds were acknowledged, the counters hold %d", acknowledged, counted)
			}
		})
	}
}

// counter is a counter's name, which appendCounter appends.
func counter(number int) string { return string(appendCounter(nil, number)) }

func appendCounter(dst []byte, number int) []byte {
	dst = append(dst, "counter:000000000000"...)
	for at := len(dst) - 1; number > 0; at, number = at-1, number/10 {
		dst[at] = byte('0' + number%10)
	}
	return dst
}

// BenchmarkOneCommit is how long one caller waits for one add on three members in one process,
// beside bare fdatasyncs of 4 KiB that take turns with the adds.
func BenchmarkOneCommit(b *testing.B) {
	leader := majority(b)
	p, err := pool.New(pool.Config{Store: leader})
	if err != nil {
		b.Fatal(err)
	}
	defer p.Close()
	bare, err := os.Create(filepath.Join(b.TempDir(), "bare"))
	if err != nil {
		b.Fatal(err)
	}
	defer bare.Close()
	page := make([]byte, 4096)
	const pages = 4096 // written before, so that a write changes no metadata
	for range pages {
		if _, err := bare.Write(page); err != nil {
			b.Fatal(err)
		}
	}
	if err := bare.Sync(); err != nil {
		b.Fatal(err)
	}
	ops, results := []quipu.Op{{Kind: quipu.KindAdd, Tenant: quipu.DefaultTenant, Name: counter(1), Value: 1}}, make([]quipu.Result, 1)
	var commits, syncs []time.Duration
	for i := 0; b.Loop(); i++ {
		began := time.Now()
		if p.Do(b.Context(), ops, nil, results); results[0].Code != quipu.CodeOK {
			b.Fatalf("an add answered %v", results[0].Code)
		}
		answered := time.Now()
		if _, err := bare.WriteAt(page, int64(i%pages)*int64(len(page))); err != nil {
			b.Fatal(err)
		}
		if err := unix.Fdatasync(int(bare.Fd())); err != nil {
			b.Fatal(err)
		}
		commits, syncs = append(commits, answered.Sub(began)), append(syncs, time.Since(answered))
	}
	if want := int64(len(commits)); results[0].Value != want {
		b.Fatalf("%d adds were acknowledged, the counter holds %d", want, results[0].Value)
	}
	slices.Sort(commits)
	slices.Sort(syncs)
	commit, sync := commits[len(commits)/2], syncs[len(syncs)/2]
	b.ReportMetric(float64(commit.Microseconds()), "commit-p50-µs")
	b.ReportMetric(float64(sync.Microseconds()), "fdatasync-p50-µs")
	b.ReportMetric(float64(commit)/float64(sync), "fdatasyncs")
}

// processorTime is what this process has had of the processors: unlike time, other work on
// the machine hardly changes it.
func processorTime() time.Duration {
	var r unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &r); err != nil {
		return 0
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

// majority starts three voters on the machine's disk and returns the one that leads.
func majority(b *testing.B) *Store {
	b.Helper()
	var stores []*Store
	var others []string
	for i := range 3 {
		t, err := peer.Listen(peer.Config{Listen: "127.0.0.1:0"})
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { t.Close() })
		cfg := Config{Dir: b.TempDir(), NodeName: fmt.Sprintf("n%d", i+1), PeerAddr: t.Addr(), Transport: t, FreeSpaceFloorBytes: 1}
		if cfg.Place, err = Enter(b.Context(), cfg, others, false); err != nil {
			b.Fatal(err)
		}
		s := open(b, cfg)
		b.Cleanup(func() { s.Close() })
		t.Serve(s)
		stores, others = append(stores, s), append(others, t.Addr())
	}
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		for _, s := range stores {
			voters := 0
			for _, m := range s.Members() {
				if m.Role != "learner" {
					voters++
				}
			}
			if s.leader.isSelf.Load() && voters == len(stores) {
				return s
			}
		}
		if time.Now().After(deadline) {
			b.Fatal("three members never vote")
		}
	}
}
