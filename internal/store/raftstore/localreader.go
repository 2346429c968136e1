package raftstore

import (
	"context"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store"
)

// localReader reads this node's ledger without contacting other nodes, so its results may be stale.
type localReader struct {
	env
	replica    *replica
	clock      *clock
	membership *membership
	freshness  *freshnessTracker
}

// staleness returns how old at most the state is that this node shows.
func (o *localReader) staleness() time.Duration {
	if o.membership.soleMember.Load() || o.cfg.Transport == nil {
		return 0
	}
	now := o.cfg.Now()
	at := o.freshness.currentAsOf()
	if at.IsZero() {
		// No leader was heard since the start. All that was acknowledged before the
		// last entry was stamped is here.
		o.replica.mu.RLock()
		at = time.UnixMilli(o.replica.ledger.LogTime())
		o.replica.mu.RUnlock()
	}
	// A leader that hears no majority steps down after so many ticks. Until then another one
	// may lead already.
	return max(now.Sub(at), 0) + o.cfg.TickEvery*time.Duration(o.cfg.ElectionTicks)
}

// errNothingYet is the answer of a node that has joined and has no state yet.
var errNothingYet = &quipu.Error{Code: quipu.CodeNotReady, Message: "this node has joined its cluster and holds nothing yet"}

// readLocal reads from the ledger, unless it is that of a node that has joined and
// holds nothing yet.
func readLocal[T any](o *localReader, read func(*ledger.Ledger) (T, error)) (T, error) {
	o.replica.mu.RLock()
	defer o.replica.mu.RUnlock()
	if applied, _ := o.replica.ledger.Applied(); applied == 0 {
		var none T
		return none, errNothingYet
	}
	return read(o.replica.ledger)
}

// TryRead implements store.Reader.
func (o *localReader) TryRead(ops []quipu.Op, results []quipu.Result) bool {
	o.replica.mu.RLock()
	defer o.replica.mu.RUnlock()
	applied, _ := o.replica.ledger.Applied()
	return applied > 0 && o.replica.ledger.TryRead(o.clock.stamp(), ops, results)
}

// Read implements store.Reader.
func (o *localReader) Read(ctx context.Context, ops []quipu.Op, results []quipu.Result) error {
	_, err := readLocal(o, func(l *ledger.Ledger) (struct{}, error) {
		return struct{}{}, l.Read(ctx, o.clock.stamp(), ops, results)
	})
	return err
}

// List implements store.Reader.
func (o *localReader) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	return readLocal(o, func(l *ledger.Ledger) (store.ListPage, error) { return l.List(ctx, req) })
}

// Size implements store.Reader.
func (o *localReader) Size(ctx context.Context, tenant string) (int64, error) {
	return readLocal(o, func(l *ledger.Ledger) (int64, error) { return l.Size(ctx, tenant) })
}

// Random implements store.Reader.
func (o *localReader) Random(ctx context.Context, tenant string) (name string, ok bool, err error) {
	name, err = readLocal(o, func(l *ledger.Ledger) (name string, err error) {
		name, ok, err = l.Random(ctx, tenant)
		return name, err
	})
	return name, ok, err
}
