package node

import (
	"context"
	"time"

	"github.com/quipudb/quipu"
)

// lastBackupCounter holds the Unix time of the last good backup, in the tenant quipu.NodeTenant. Its name has no slash,
// so it is not a counter of any node.
const lastBackupCounter = "last_backup"

// lastBackupReadTimeout keeps an unavailable shard from delaying the node's other metrics.
const lastBackupReadTimeout = 500 * time.Millisecond

// backupRecord keeps the time of the last good backup in the store, so that every node reports it, also after a restart.
type backupRecord struct {
	pool commitPool
	now  func() time.Time
}

func (n *Node) backupRecord() backupRecord { return backupRecord{n.pool, n.cfg.now} }

// RecordBackup implements httpapi.Cluster.
func (b backupRecord) RecordBackup(ctx context.Context) (time.Time, error) {
	now := b.now().UTC().Truncate(time.Second)
	set := quipu.Op{Kind: quipu.KindSet, Tenant: quipu.NodeTenant, Name: lastBackupCounter, Value: quipu.Int(now.Unix())}
	results := make([]quipu.Result, 1)
	b.pool.Do(ctx, []quipu.Op{set}, nil, results)
	return now, results[0].Err()
}

// collect reports the time, or nothing if it cannot be read.
func (b backupRecord) collect(emit emitFunc) {
	ctx, cancel := context.WithTimeout(context.Background(), lastBackupReadTimeout)
	defer cancel()
	reader, _ := b.pool.Stale()
	get := quipu.Op{Kind: quipu.KindGet, Tenant: quipu.NodeTenant, Name: lastBackupCounter}
	results := make([]quipu.Result, 1)
	if reader.Read(ctx, []quipu.Op{get}, results) == nil && results[0].Err() == nil {
		emit("quipu_last_backup_timestamp_seconds", "When the cluster's last backup was verified, or 0.", gauge, float64(results[0].Value.Whole))
	}
}
