package tablestore

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/ledger/format"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/tablestore/lsm"
	"github.com/quipudb/quipu/internal/tablestore/table"
)

// Each shard has its own ledger version, so an upgrade finishes one shard at a time. A node that does not support the
// version of every shard must not serve requests or take shards. It finds that out in three places:
//
//  1. Before it joins, it reads the version that each shard has stored.
//  2. Heartbeats list the versions, so it notices an upgrade that finished while it was starting or cut off.
//  3. If it takes such a shard before that, the ledger does not open.
//
// The first two only keep the node from disturbing the others. The third protects the data.

const (
	// shardConcurrency limits the shards whose versions are read or raised at the same time.
	shardConcurrency    = 16
	readVersionsTimeout = 10 * time.Second
)

// ErrOlderNodes matches the error with which FinishUpgrade rejects a request.
var ErrOlderNodes = errors.New("rejected")

// shardVersions holds the highest ledger version that each shard is known to have committed, or 0. It is safe for
// concurrent use.
type shardVersions struct {
	mu      sync.Mutex
	byShard []uint64
}

func (v *shardVersions) observe(shard int, version uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if shard < len(v.byShard) {
		v.byShard[shard] = max(v.byShard[shard], version)
	}
}

func (v *shardVersions) all() []uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	return slices.Clone(v.byShard)
}

// LedgerVersions returns the lowest and the highest ledger version of the shards. They differ while an upgrade is being
// finished, and are 0 until a new store has a running shard. It does not access the database, and may lag by about a
// second.
func (s *Store) LedgerVersions() (lowest, highest uint64) {
	known := slices.DeleteFunc(s.versions.all(), func(version uint64) bool { return version == 0 })
	if len(known) == 0 {
		return 0, 0
	}
	return slices.Min(known), slices.Max(known)
}

// newShardVersion returns the ledger version for a shard that has never had an entry. That is the latest version,
// unless it would keep an older node from running, or an upgrade from being rolled back.
func (s *Store) newShardVersion(v *view) uint64 {
	if _, highest := s.LedgerVersions(); highest != 0 {
		return min(v.ledgerVersion, highest)
	}
	return v.ledgerVersion
}

// CheckCompatible returns an error that matches store.ErrIncompatible if this release cannot run a shard. It only reads
// the database, so nodes may be running or stopped.
func CheckCompatible(ctx context.Context, db table.Table) error {
	_, err := readVersions(ctx, db)
	return err
}

// readVersions returns the stored ledger version of each shard, and fails only if one is incompatible. The version is 0
// for a shard that is new, damaged or unavailable, because such a shard must not keep a node from serving the others.
func readVersions(ctx context.Context, db table.Table) ([]uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, readVersionsTimeout)
	defer cancel()
	versions := make([]uint64, db.Layout().Shards)
	var group errgroup.Group
	group.SetLimit(shardConcurrency)
	for shard := range versions {
		group.Go(func() (err error) {
			if versions[shard], err = readVersion(ctx, db, shard); errors.Is(err, store.ErrIncompatible) {
				return fmt.Errorf("shard %d: %w", shard, err)
			}
			return nil
		})
	}
	return versions, group.Wait()
}

// readVersion returns the stored ledger version of a shard, or 0 if it is new.
func readVersion(ctx context.Context, db table.Table, shard int) (uint64, error) {
	metadata, err := lsm.ReadMetadata(ctx, db, shard)
	if err != nil || metadata == nil {
		return 0, err
	}
	return format.StoredVersion(metadata)
}

// checkRelease returns an error if this node cannot run beside the member.
func (e *member) checkRelease() error { return format.CheckPeer(e.Node, e.LedgerVersion) }

// refuseDistantReleases fails if a node whose release is too distant is running. That ends a rolling upgrade that skips
// a release at its first node. If such a node starts later, it gets no shards, and no calls pass between the two.
func refuseDistantReleases(ctx context.Context, db table.Heartbeats, failureTimeout time.Duration) error {
	distant, err := findLive(ctx, db, failureTimeout, func(e *member) bool { return e.checkRelease() != nil })
	if distant == nil {
		return err
	}
	return distant.checkRelease()
}

// learnVersions records the versions in the heartbeats, and fails the store if it does not support one.
func (s *Store) learnVersions(v *view) {
	for _, e := range v.members {
		for shard, version := range e.ShardVersions {
			s.versions.observe(shard, version)
		}
	}
	_, highest := s.LedgerVersions()
	s.failIfIncompatible(format.CheckVersion("the cluster", highest))
}

// failIfIncompatible takes the node out of service if err matches store.ErrIncompatible.
func (s *Store) failIfIncompatible(err error) {
	if errors.Is(err, store.ErrIncompatible) && s.incompatible.CompareAndSwap(nil, &err) {
		s.cfg.Fatal(err)
	}
}

// FinishUpgrade raises the ledger version of every shard to the highest that the nodes support. It is idempotent. The
// error matches ErrOlderNodes if any node, alive or not, runs an older release. After quipu.ErrUnknown, only some
// shards may have the new version.
func (s *Store) FinishUpgrade(ctx context.Context) error {
	maxVersions, err := s.members.readMaxVersions(ctx)
	if err != nil {
		return &quipu.Error{Code: quipu.CodeUnavailable, Cause: err}
	}
	target, err := ledger.UpgradeTarget(maxVersions)
	current := slices.Min(s.versions.all()) // 0 if any shard's version is unknown
	switch {
	case current >= target:
		return nil
	case err != nil:
		return fmt.Errorf("%w: %w", ErrOlderNodes, err)
	}
	s.cfg.Logger.Info("raising ledger version", "from", current, "to", target)
	var group errgroup.Group
	group.SetLimit(shardConcurrency)
	for _, o := range s.owners {
		group.Go(func() error { return newSender(o).raiseVersion(ctx, target) })
	}
	if err := group.Wait(); err != nil {
		const message = "only some shards may have the new ledger version; run quipu upgrade finish again"
		return &quipu.Error{Code: quipu.CodeUnknown, Message: message, Cause: err}
	}
	s.updateRetention()
	return nil
}

// raiseVersion returns nil once the shard has committed the version, or a higher one.
func (s *sender) raiseVersion(ctx context.Context, version uint64) error {
	request := binary.LittleEndian.AppendUint64(newRequest(opRaiseVersion, s.owner.index), version)
	if _, _, err := s.call(ctx, request); err != nil {
		return err
	}
	s.store.versions.observe(s.owner.index, version)
	return nil
}

// ledgerVersion asks the owner for the shard's ledger version.
func (s *sender) ledgerVersion(ctx context.Context) (uint64, error) {
	body, err := s.query(ctx, newRequest(opVersion, s.owner.index))
	if err != nil {
		return 0, err
	}
	if len(body) != 8 {
		return 0, errMalformedResponse
	}
	return binary.LittleEndian.Uint64(body), nil
}
