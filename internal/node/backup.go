package node

import (
	"context"
	"crypto/rand"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/store"
)

// lastBackupCounter holds the Unix time of the last good backup, in the tenant quipu.NodeTenant. Its name has no slash,
// so it is not a counter of any node.
const lastBackupCounter = "last_backup"

// backupIDSet holds the IDs of all backups that were started, in the tenant quipu.NodeTenant.
//
// If all disks or the database are restored from a snapshot, the cluster keeps its ID and cannot tell
// that writes are missing. But it then lacks the ID of every backup since the snapshot, so the holder of
// such a backup can tell. Comparing log indexes would not work, because the log soon regains its length.
const backupIDSet = "backups"

// lastBackupReadTimeout keeps an unavailable shard from delaying the node's other metrics.
const lastBackupReadTimeout = 500 * time.Millisecond

// backupRecord keeps the IDs of backups and the time of the last good one in the store, so that every node has them.
type backupRecord struct {
	pool     commitPool
	now      func() time.Time
	deadline time.Duration
}

func (n *Node) backupRecord() backupRecord { return backupRecord{n.pool, n.cfg.now, n.cfg.Deadline} }

func (b backupRecord) write(ctx context.Context, op store.Op) error {
	ctx, cancel := context.WithTimeout(ctx, b.deadline)
	defer cancel()
	results := make([]store.Result, 1)
	b.pool.Do(ctx, []store.Op{op}, nil, results)
	return results[0].Err()
}

// recordID returns the ID for a new backup, or "" if it could not be recorded. A cluster that
// rejects writes still needs backups.
func (b backupRecord) recordID(ctx context.Context, cluster string) string {
	id := cluster + "-" + rand.Text()
	if b.write(ctx, store.Op{Kind: store.OpAddItem, Tenant: quipu.NodeTenant, Name: backupIDSet, Member: id}) != nil {
		return ""
	}
	return id
}

// checkRecorded returns an httpapi.RolledBackError for the first ID that the store lacks. It ignores the IDs
// of other clusters.
func (b backupRecord) checkRecorded(ctx context.Context, cluster string, ids []string) error {
	var ops []store.Op
	for _, id := range ids {
		if strings.HasPrefix(id, cluster+"-") {
			ops = append(ops, store.Op{Kind: store.OpHasItem, Tenant: quipu.NodeTenant, Name: backupIDSet, Member: id})
		}
	}
	if len(ops) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, b.deadline)
	defer cancel()
	results := make([]store.Result, len(ops))
	if err := b.pool.Read(ctx, ops, results); err != nil {
		return err
	}
	for i, result := range results {
		if err := result.Err(); err != nil {
			return err
		}
		if !result.MemberExisted {
			return httpapi.RolledBackError{BackupID: ops[i].Member}
		}
	}
	return nil
}

// RecordBackup implements httpapi.Cluster.
func (b backupRecord) RecordBackup(ctx context.Context) (time.Time, error) {
	now := b.now().UTC().Truncate(time.Second)
	set := store.Op{Kind: store.OpSet, Tenant: quipu.NodeTenant, Name: lastBackupCounter, Value: quipu.Int(now.Unix())}
	return now, b.write(ctx, set)
}

// collect reports the time, or nothing if it cannot be read.
func (b backupRecord) collect(emit emitFunc) {
	ctx, cancel := context.WithTimeout(context.Background(), lastBackupReadTimeout)
	defer cancel()
	reader, _ := b.pool.Stale()
	get := store.Op{Kind: store.OpGet, Tenant: quipu.NodeTenant, Name: lastBackupCounter}
	results := make([]store.Result, 1)
	if reader.Read(ctx, []store.Op{get}, results) == nil && results[0].Err() == nil {
		emit("quipu_last_backup_timestamp_seconds", "When the cluster's last backup was verified, or 0.", gauge,
			results[0].Value.Float64())
	}
}
