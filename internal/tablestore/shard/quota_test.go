package shard

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/metering/quota"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/tablestore/table/tabletest"
)

// roundTrips returns the number of consecutive blob reads that do waits for. Concurrent reads count once.
func roundTrips(o *owner, do func()) int {
	const latency = 10 * time.Millisecond
	o.inject("ReadBlob", func(_ context.Context, _ tabletest.Call, execute func()) error {
		time.Sleep(latency) // only this advances the virtual time
		execute()
		return nil
	})
	defer o.faults.Delete("ReadBlob")
	start := time.Now()
	do()
	return int(time.Since(start) / latency)
}

// quotaRequests sends batches with one request for each of the customers 0 to n-1.
func (f *fixture) quotaRequests(o *owner, action quota.Action, reservation string, n int) {
	f.Helper()
	p, err := pool.New(pool.Config{Store: &localStore{Shard: o.Shard}})
	f.expectError(err, nil)
	defer p.Close()
	requests := make([]quota.Request, n)
	for i := range requests {
		name := hashedAdd(i).Name + strings.Repeat("x", 200) // so that few quotas share a block
		requests[i] = quota.Request{
			Action: action, ReservationID: reservation + name, TTLMs: time.Hour.Milliseconds(),
			Quotas: []quota.Quota{{Name: name, Step: metering.Month, Limit: quipu.Int(9), Amount: quipu.Int(1)}},
		}
	}
	service := quota.Service{Backend: p, Config: &metering.Config{}}
	for batch := range slices.Chunk(requests, 100) {
		for _, result := range service.Do(f.Context(), "t", batch...) {
			f.expectError(result.Err, nil)
		}
	}
}

// The quotas of a batch must be read from the database together, and not one after another.
func TestCostOfColdQuotas(t *testing.T) {
	for name, c := range map[string]struct {
		action      quota.Action
		reservation string
	}{
		"consume": {quota.Consume, ""},
		"reserve": {quota.Reserve, "new"},
		"settle":  {quota.Settle, "open"},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				const customers, batch, maxTrips = 1000, 64, 40
				f.cfg.Evaluator = quota.Evaluator{}
				o := f.acquire()
				f.quotaRequests(o, quota.Reserve, "open", customers)
				o = f.coldOwner(o)
				trips := roundTrips(o, func() { f.quotaRequests(o, c.action, c.reservation, batch) })
				f.Logf("%d round trips, %d batches", trips, o.batches.Load())
				if trips == 0 || trips > maxTrips {
					f.Errorf("got %d round trips for %d requests, want 1 to %d", trips, batch, maxTrips)
				}
			})
		})
	}
}
