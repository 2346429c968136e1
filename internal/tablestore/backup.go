package tablestore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger/backupfile"
	"github.com/quipudb/quipu/internal/tablestore/lsm"
)

// exportAttempts limits how often a backup starts to export one shard.
const exportAttempts = 5

// Backup writes a backup that includes every write acknowledged before the call. Each shard is a consistent snapshot,
// but the snapshots are taken one after another. The store keeps serving in the meantime.
// id is the backup's backupfile.Info.ID.
func (s *Store) Backup(ctx context.Context, to io.Writer, id string) error {
	// Report known problems before the first byte, while the client can still be told the reason.
	var highestVersion uint64
	for _, o := range s.owners {
		version, err := newSender(o).ledgerVersion(ctx)
		if err != nil {
			return err
		}
		highestVersion = max(highestVersion, version)
	}
	w, err := backupfile.NewWriter(to, backupfile.Info{
		Cluster: fmt.Sprintf("%x", s.table.Layout().ClusterID), Node: s.cfg.Node, ID: id, Shards: len(s.owners),
		LogTime: time.UnixMilli(s.clock.estimate()).UTC(), LedgerVersion: highestVersion,
	})
	if err != nil {
		return err
	}
	for _, o := range s.owners {
		if err := newSender(o).export(ctx, w); err != nil {
			return fmt.Errorf("back up shard %d: %w", o.index, err)
		}
	}
	return w.Finish()
}

// export writes the shard to w. It starts again with a new snapshot if a takeover interferes.
func (s *sender) export(ctx context.Context, w *backupfile.Writer) error {
	for attempt := 1; ; attempt++ {
		root, err := queryGob[lsm.Root](ctx, s, opSnapshot, struct{}{})
		if err == nil {
			err = s.exportSnapshot(ctx, w, root)
		}
		transient := errors.Is(err, lsm.ErrNotPinned) || errors.Is(err, quipu.ErrUnavailable)
		if !transient || attempt == exportAttempts || !background.Sleep(ctx, s.store.cfg.FailureTimeout) {
			return err
		}
		s.owner.logger.Warn("restarting the backup of a shard", "error", err)
	}
}

// exportSnapshot reads a snapshot directly from the database. Blobs never change, so an export that succeeds is correct
// even if the snapshot's pin was lost.
func (s *sender) exportSnapshot(ctx context.Context, w *backupfile.Writer, root lsm.Root) error {
	var renewer sync.WaitGroup
	defer renewer.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	renewer.Go(func() {
		for background.Sleep(ctx, lsm.PinDuration/4) {
			s.keepSnapshot(ctx, root)
		}
	})
	err := lsm.View(ctx, s.store.table, root, func(dir string, fs vfs.FS) error {
		return w.Export(ctx, s.owner.index, dir, fs)
	})
	if errors.Is(err, lsm.ErrCorrupt) && !s.keepSnapshot(ctx, root) {
		return lsm.ErrNotPinned
	}
	return err
}

// keepSnapshot renews the pin of a snapshot, and reports whether it is certain that no owner has
// deleted any of its blobs.
func (s *sender) keepSnapshot(ctx context.Context, root lsm.Root) bool {
	kept, err := queryGob[bool](ctx, s, opKeepSnapshot, root)
	return kept && err == nil
}
