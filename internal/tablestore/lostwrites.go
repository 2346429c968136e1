package tablestore

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/tablestore/ring"
	"github.com/quipudb/quipu/internal/tablestore/shard"
	"github.com/quipudb/quipu/internal/tablestore/table"
)

// fenceRecorder remembers the last update of one shard's head that the database acknowledged to this process.
//
// A running shard notices lost writes by itself. However, a database usually loses writes in a crash, and the shard
// stops during that outage, so its successor must check.
type fenceRecorder struct {
	table.Table
	acknowledged atomic.Pointer[table.Fence]
}

func (r *fenceRecorder) Update(ctx context.Context, index int, fence table.Fence, u table.Update) (bool, error) {
	applied, err := r.Table.Update(ctx, index, fence, u)
	if applied && err == nil {
		fence.Version++
		r.acknowledged.Store(&fence)
	}
	return applied, err
}

// check returns an error that matches shard.ErrLostWrites if the head is older than the acknowledged update.
func (r *fenceRecorder) check(ctx context.Context, index int) error {
	want := r.acknowledged.Load()
	if want == nil {
		return nil
	}
	head, err := r.ReadHeadSerial(ctx, index)
	if err != nil || head.Epoch > want.Epoch || head.Token == want.Token && head.Version >= want.Version {
		return err
	}
	return fmt.Errorf("%w: the head has epoch %d and version %d, but this node wrote epoch %d and version %d",
		shard.ErrLostWrites, head.Epoch, head.Version, want.Epoch, want.Version)
}

// rollbackDetector reports if a read finds a shard's ring shorter than an earlier read did. Every node reads every
// head from time to time, so a restored snapshot of the database is noticed even if the shard's owner has restarted.
// It misses a loss that new records make up for between two reads. Calls of ReadHead must not overlap.
type rollbackDetector struct {
	table.Heads
	report func(error)
	end    uint64
}

func (d *rollbackDetector) ReadHead(ctx context.Context, index int) (table.Head, error) {
	head, err := d.Heads.ReadHead(ctx, index)
	if err != nil || d.advance(head) {
		return head, err
	}
	// The earlier read may have seen a CAS that was still in progress. Only a serial read is sure to see it too.
	head, err = d.ReadHeadSerial(ctx, index)
	if err == nil && !d.advance(head) {
		d.report(fmt.Errorf("%w: the ring no longer reaches offset %d", shard.ErrLostWrites, d.end))
		d.end = 0 // report once
	}
	return head, err
}

// advance records the end of the head's ring. It returns false if that has decreased.
func (d *rollbackDetector) advance(head table.Head) bool {
	end, err := ring.End(head)
	if err != nil {
		return true // the node that acquires the shard reports this
	}
	d.end = max(d.end, end)
	return end == d.end
}

// reportLostWrites stops the shard on all nodes. It is safe for concurrent use.
func (o *owner) reportLostWrites(err error) {
	o.lostWrites.Store(true)
	o.logger.Error("database lost acknowledged writes; the shard is stopped until this node restarts", "error", err)
}

// lostWritesError returns an error that matches quipu.ErrShardStopped if any node has found that the database lost
// writes of the shard. No node runs such a shard, because it would serve counts that are too low.
func (o *owner) lostWritesError() error {
	node, lost := o.store.members.view().lostWrites[o.index]
	if o.lostWrites.Load() {
		node, lost = o.store.self.Node, true
	}
	if !lost {
		return nil
	}
	return &quipu.Error{Code: quipu.CodeShardStopped, Message: fmt.Sprintf(
		"shard %d is stopped because the database lost acknowledged writes; repair the database and restart node %s, or restore a backup",
		o.index, node)}
}
