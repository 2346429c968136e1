package shard

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/quipudb/quipu/internal/ledger/kv"
	"github.com/quipudb/quipu/internal/tablestore/lsm"
	"github.com/quipudb/quipu/internal/tablestore/ring"
)

// storage implements kv.Storage. A write goes to the ring and then to the lsm.Store, which serves all reads.
type storage struct {
	*lsm.Store
	ring *ring.Ring // used by the committer
	// checkpoint, if not nil, is stored in the head by the committer's next cycle.
	checkpoint atomic.Pointer[ring.Checkpoint]

	commits, commitBytes atomic.Uint64
	unflushedSlots       atomic.Int64
}

// openStorage opens the root in the head, and replays the later records.
func openStorage(ctx context.Context, cfg *Config, log *ring.Ring, q *queue) (s *storage, err error) {
	s = &storage{ring: log}
	s.Store, err = lsm.Open(ctx, lsm.Config{
		Blobs: cfg.Table, Resources: cfg.Resources, Shard: cfg.Shard, Fence: log.Takeover(),
		Checkpoint: log.Checkpoint(), Logger: cfg.Logger,
		Commit: func(ctx context.Context, c ring.Checkpoint) error {
			s.checkpoint.Store(&c)
			return q.barrier(ctx)
		},
	})
	if err != nil {
		return nil, err
	}
	if err := log.Replay(ctx, s.Apply); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// Write commits w as one record.
func (s *storage) Write(ctx context.Context, w *kv.WriteSet) error {
	record := lsm.EncodeRecord(w)
	s.takeCheckpoint()
	if err := s.ring.Append(ctx, record); err != nil {
		return err
	}
	s.commits.Add(1)
	s.commitBytes.Add(uint64(len(record)))
	return s.Apply(record, s.ring.End())
}

// confirm checks that this node still owns the shard, and stores a pending checkpoint in the head.
func (s *storage) confirm(ctx context.Context) error {
	if s.takeCheckpoint() {
		return s.ring.Sync(ctx)
	}
	return s.ring.Confirm(ctx)
}

// takeCheckpoint passes the pending checkpoint to the ring, and reports whether there was one.
func (s *storage) takeCheckpoint() bool {
	c := s.checkpoint.Swap(nil)
	if c != nil {
		s.ring.SetCheckpoint(*c)
	}
	return c != nil
}

// classifyFailure returns an error that matches ErrLostWrites if err shows that the database has
// lost data. A former owner also finds data missing, because its successor deletes blobs and reuses
// slots, so the ownership is confirmed first.
func classifyFailure(ctx context.Context, log *ring.Ring, err error) error {
	if !errors.Is(err, lsm.ErrCorrupt) && !errors.Is(err, ring.ErrBadRecord) {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	if err := log.ConfirmTakeover(ctx); err != nil {
		return err
	}
	return fmt.Errorf("%w: %w", ErrLostWrites, err)
}
