package tablestore

import (
	"context"
	"fmt"
	"log/slog"
	"sync"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/tablestore/ring"
	"github.com/quipudb/quipu/internal/tablestore/shard"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/timeline"
)

// rollbackDetector reports if a shard's head lacks a record that this process has written, or has
// seen in an earlier serial read. It is safe for concurrent use.
//
// A running shard notices lost writes by itself. However, a database usually loses writes in a
// crash or a restore, and the shard stops during that outage. Every node reads every head from time
// to time, so any node that kept running can notice.
type rollbackDetector struct {
	table.Table
	report func(error)
	logger *slog.Logger

	mu     sync.Mutex
	latest ringPosition
}

// ringPosition identifies a committed record. The zero value stands for an empty ring.
type ringPosition struct {
	end  uint64 // offset after the record
	span timeline.Span
}

// missingFrom reports whether a ring certainly lacks the record.
func (p ringPosition) missingFrom(t timeline.Timeline, end uint64) bool {
	if p.end == 0 {
		return false
	}
	span, known := t.At(p.end - 1)
	return end < p.end || known && span != p.span
}

func (d *rollbackDetector) Update(ctx context.Context, index int, fence table.Fence, u table.Update) (bool, error) {
	applied, err := d.Table.Update(ctx, index, fence, u)
	if applied && err == nil {
		d.observe(u.State, ringPosition{})
	}
	return applied, err
}

func (d *rollbackDetector) ReadHead(ctx context.Context, index int) (table.Head, error) {
	want := d.position()
	head, err := d.Table.ReadHead(ctx, index)
	if err != nil {
		return head, err
	}
	if t, end, stateErr := ring.Timeline(head.State); stateErr == nil && want.missingFrom(t, end) {
		// A plain read proves nothing. It can miss a record, or show one that is not durable yet.
		return d.ReadHeadSerial(ctx, index)
	}
	return head, nil
}

func (d *rollbackDetector) ReadHeadSerial(ctx context.Context, index int) (table.Head, error) {
	want := d.position() // the read may miss records that are committed after it starts
	head, err := d.Table.ReadHeadSerial(ctx, index)
	if err == nil && !d.observe(head.State, want) {
		d.report(fmt.Errorf("%w: the ring lacks the record that ended at offset %d", shard.ErrLostWrites, want.end))
		d.mu.Lock()
		defer d.mu.Unlock()
		d.latest = ringPosition{} // report once
	}
	return head, err
}

func (d *rollbackDetector) position() ringPosition {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.latest
}

// observe remembers the last record of a head's state. It returns false if the state lacks the record at want.
func (d *rollbackDetector) observe(state []byte, want ringPosition) bool {
	t, end, err := ring.Timeline(state)
	if err != nil {
		return true // the node that acquires the shard reports this
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.latest.missingFrom(t, end) {
		if _, known := t.At(d.latest.end - 1); d.latest.end > 0 && !known {
			d.logger.Warn("cannot check for a rollback, because this node has missed too many takeovers")
		}
		d.latest = ringPosition{end, t.Last()}
	}
	return !want.missingFrom(t, end)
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
	message := fmt.Sprintf("shard %d is stopped because the database lost acknowledged writes; "+
		"repair the database and restart node %s, or restore a backup", o.index, node)
	return &quipu.Error{Code: quipu.CodeShardStopped, Message: message}
}
