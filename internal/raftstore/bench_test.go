package raftstore

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
)

// BenchmarkBursts measures adds through the pool and a single node, without an API server. 50
// simulated connections send bursts to 100,000 cached counters; keyed adds carry request IDs. Set
// TMPDIR to a memory file system to measure only the CPU cost.
func BenchmarkBursts(b *testing.B) {
	const connections, names = 50, 100_000
	for _, burst := range []int{1, 16, 128} {
		for _, keyed := range []bool{false, true} {
			b.Run(fmt.Sprintf("burst=%d/keyed=%t", burst, keyed), func(b *testing.B) {
				s, err := Open(Config{Dir: b.TempDir(), NodeName: "n", MinFreeSpaceBytes: 1})
				if err != nil {
					b.Fatal(err)
				}
				defer s.Close()
				p, err := pool.New(pool.Config{Store: s})
				if err != nil {
					b.Fatal(err)
				}
				defer p.Close()
				rng := rand.New(rand.NewPCG(1, 2))
				ids := store.NewIDSource(nil)
				var wg sync.WaitGroup
				subs := make([]*pool.Submission, connections)
				for i := range subs {
					subs[i] = &pool.Submission{Ops: make([]store.Op, burst), Done: func(*pool.Submission) { wg.Done() }}
					for j := range subs[i].Ops {
						subs[i].Ops[j] = store.Op{Kind: store.OpAdd, Tenant: quipu.DefaultTenant, Value: quipu.Int(1)}
					}
				}
				fillOps := func(name func() int, withID bool) {
					for _, sub := range subs {
						for j := range sub.Ops {
							op := &sub.Ops[j]
							op.Name = fmt.Sprintf("counter:%012d", name())
							op.Options = nil
							if withID {
								op.Options = &store.Options{ID: ids.Next()}
							}
						}
					}
				}
				submit := func() {
					wg.Add(len(subs))
					p.SubmitAll(subs)
					wg.Wait()
				}
				for n := 0; n < names; {
					fillOps(func() int { n++; return n % names }, false)
					submit()
				}
				b.ResetTimer()
				for b.Loop() {
					b.StopTimer()
					fillOps(func() int { return rng.IntN(names) }, keyed)
					b.StartTimer()
					submit()
				}
				b.StopTimer()
				for i := range subs {
					for j := range subs[i].Results {
						if c := subs[i].Results[j].Code; c != quipu.CodeOK {
							b.Fatalf("add: got %v, want OK", c)
						}
					}
				}
				b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*connections*burst), "ns/add")
			})
		}
	}
}
