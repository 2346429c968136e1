package tablestore

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// BenchmarkAdds adds among few counters and among a million, in batches of a thousand, of which
// four are under way: what a node does for an add besides what its clients and the database cost.
func BenchmarkAdds(b *testing.B) {
	for _, counters := range []int{1000, 1_000_000} {
		s, err := Open(b.Context(), memtable.New(), Config{Node: "n", Deadline: time.Minute})
		if err != nil {
			b.Fatal(err)
		}
		addMany(b, s, counters, func(i int) int { return i })
		b.Run(fmt.Sprint("counters=", counters), func(b *testing.B) {
			addMany(b, s, b.N, func(int) int { return rand.IntN(counters) })
		})
		s.Close()
	}
}

// addMany adds n times, to the counters that which names.
func addMany(b *testing.B, s *Store, n int, which func(i int) int) {
	const together = 1000
	batches := make(chan int)
	var clients sync.WaitGroup
	for range 4 {
		clients.Go(func() {
			var batch store.Batch
			ended := make(chan struct{})
			for first := range batches {
				batch.Reset()
				for i := first; i < min(first+together, n); i++ {
					op := quipu.Op{Tenant: "t", Name: "counter:" + strconv.Itoa(which(i)), Kind: quipu.KindAdd, Value: 1}
					batch.Add(&op, store.Hash(op.Tenant, op.Name), true)
				}
				s.Submit(&batch, func(*store.Batch) { ended <- struct{}{} })
				if <-ended; batch.Code != quipu.CodeOK || batch.Results[0].Code != quipu.CodeOK {
					b.Errorf("code %v, %v", batch.Code, batch.Results[0].Code)
				}
			}
		})
	}
	for first := 0; first < n; first += together {
		batches <- first
	}
	close(batches)
	clients.Wait()
}
