package raftstore

import (
	"context"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/ledger/pebblekv"
	"github.com/quipudb/quipu/internal/raftstore/cluster"
	"github.com/quipudb/quipu/internal/raftstore/logclock"
	"github.com/quipudb/quipu/internal/raftstore/pipeline"
	"github.com/quipudb/quipu/internal/raftstore/replica"
	"github.com/quipudb/quipu/internal/store"
)

// localReader reads this node's ledger without contacting other nodes, so its results may be stale.
type localReader struct {
	replica.Env
	replica    *replica.Replica
	clock      *logclock.Clock
	membership *cluster.Membership
	freshness  *pipeline.FreshnessTracker
	timekeeper *timekeeper
}

// staleness returns an upper bound on how far the local ledger is behind the cluster.
func (r *localReader) staleness() time.Duration {
	if r.membership.SoleMember() || r.Config.Transport == nil {
		return 0
	}
	now := r.Config.Now()
	at := r.freshness.CurrentAsOf()
	age := now.Sub(at)
	if at.IsZero() {
		// No leader has been seen since startup. The ledger has every write that was acknowledged
		// before the timestamp of its last entry. Only the wall clock knows the downtime, but it may be
		// behind log time.
		ref := r.replica.Acquire()
		l := ref.Ledger
		elapsed := time.Duration(r.clock.Timestamp()-l.LastTimestamp()) * time.Millisecond
		age = max(now.Sub(time.UnixMilli(l.LogTime())), elapsed)
		ref.Release()
	}
	// A partitioned leader takes up to two election timeouts to step down. A failover can replace it at
	// the very start of that time.
	return max(age, 0) + 2*r.Config.TickInterval*time.Duration(r.Config.ElectionTicks)
}

var errNoStateYet = &quipu.Error{
	Code: quipu.CodeNotReady, Message: "this node has just joined its cluster and has no data yet",
}

var errCorruptRead = &quipu.Error{
	Code: quipu.CodeNotReady, Message: "this node's copy of the data is corrupt; use another node",
}

// readLocal calls read with the ledger. It fails on a new member that is still waiting for its first
// snapshot, and while a downtime needs confirmation.
func readLocal[T any](r *localReader, read func(*ledger.DiskLedger) (T, error)) (T, error) {
	var zero T
	if err := r.timekeeper.checkDowntime(); err != nil {
		return zero, err
	}
	ref := r.replica.Acquire()
	defer ref.Release()
	if applied, _ := ref.Ledger.Applied(); applied == 0 {
		return zero, errNoStateYet
	}
	result, err := read(ref.Ledger)
	if corrupt, _ := pebblekv.ClassifyCorruption(err); corrupt {
		err = errCorruptRead // the log names the file
	}
	return result, err
}

// TryRead implements store.Reader.
func (r *localReader) TryRead(ops []store.Op, results []store.Result) bool {
	if r.timekeeper.checkDowntime() != nil {
		return false
	}
	ref := r.replica.Acquire()
	defer ref.Release()
	applied, _ := ref.Ledger.Applied()
	return applied > 0 && ref.Ledger.TryRead(r.clock.Timestamp(), ops, results)
}

// Read implements store.Reader.
func (r *localReader) Read(ctx context.Context, ops []store.Op, results []store.Result) error {
	_, err := readLocal(r, func(l *ledger.DiskLedger) (struct{}, error) {
		return struct{}{}, l.Read(ctx, r.clock.Timestamp(), ops, results)
	})
	return err
}

// List implements store.Reader.
func (r *localReader) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	return readLocal(r, func(l *ledger.DiskLedger) (store.ListPage, error) {
		return l.List(ctx, r.clock.Timestamp(), req)
	})
}

// Size implements store.Reader.
func (r *localReader) Size(ctx context.Context, tenant string) (int64, error) {
	return readLocal(r, func(l *ledger.DiskLedger) (int64, error) { return l.Size(ctx, tenant) })
}

// Random implements store.Reader.
func (r *localReader) Random(ctx context.Context, tenant string) (name string, ok bool, err error) {
	name, err = readLocal(r, func(l *ledger.DiskLedger) (name string, err error) {
		name, ok, err = l.Random(ctx, tenant)
		return name, err
	})
	return name, ok, err
}
