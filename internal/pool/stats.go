package pool

import (
	"sync/atomic"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// Stats holds a pool's metrics. QueuedOps, QueuedBytes and InFlight are gauges. The other fields are
// totals since the pool started.
type Stats struct {
	Batches  uint64
	Ops      uint64 // operations in committed batches
	Records  uint64 // records in committed batches, after coalescing
	Replayed uint64 // operations that were retries of an applied request ID
	Unknown  uint64 // operations whose outcome was unknown to the caller
	Rejected uint64 // operations whose whole submission was rejected
	Busy     uint64 // the subset of Rejected caused by a full queue
	Loads    uint64 // submissions that waited for a disk read

	TooManyNames uint64 // operations rejected by a tenant's name limit
	ClientOps    uint64 // operations from clients in batches that were committed or have an unknown outcome

	QueuedOps   int
	QueuedBytes int
	InFlight    int
}

func (s *Stats) add(o Stats) {
	s.Batches += o.Batches
	s.Ops += o.Ops
	s.Records += o.Records
	s.Replayed += o.Replayed
	s.Unknown += o.Unknown
	s.Rejected += o.Rejected
	s.Busy += o.Busy
	s.Loads += o.Loads
	s.TooManyNames += o.TooManyNames
	s.ClientOps += o.ClientOps
	s.QueuedOps += o.QueuedOps
	s.QueuedBytes += o.QueuedBytes
	s.InFlight += o.InFlight
}

type counters struct {
	batches, ops, records, replayed, unknown, rejected, busy, loads, tooManyNames, clientOps atomic.Uint64
}

func (c *counters) recordFailure(code quipu.Code, ops int) {
	switch code {
	case quipu.CodeUnknown:
		c.unknown.Add(uint64(ops))
		return
	case quipu.CodeBusy:
		c.busy.Add(uint64(ops))
	}
	c.rejected.Add(uint64(ops))
}

func (c *counters) recordBatch(b *store.Batch, clientOps int) {
	c.batches.Add(1)
	if b.Code.Outcome() != quipu.NotApplied {
		c.clientOps.Add(uint64(clientOps))
	}
	if b.Code == quipu.CodeOK {
		c.ops.Add(uint64(b.Ops))
		c.records.Add(uint64(len(b.Records)))
	}
}

// Stats returns the pool's current metrics.
func (p *Pool) Stats() Stats {
	c := &p.stats
	s := Stats{
		Batches: c.batches.Load(), Ops: c.ops.Load(), Records: c.records.Load(), Replayed: c.replayed.Load(),
		Unknown: c.unknown.Load(), Rejected: c.rejected.Load(), Busy: c.busy.Load(), Loads: c.loads.Load(),
		TooManyNames: c.tooManyNames.Load(), ClientOps: c.clientOps.Load(),
	}
	p.mu.Lock()
	s.QueuedOps, s.QueuedBytes, s.InFlight = p.usage.ops, p.usage.bytes, len(p.inflight)
	p.mu.Unlock()
	return s
}
