package node

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"time"

	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/network/peer"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/raftstore"
	"github.com/quipudb/quipu/internal/wire"
)

// raftBackend adapts the embedded store to storeBackend.
type raftBackend struct {
	*raftstore.Store
	dir   string
	peers *peer.Transport // nil for a single node
}

func (r *raftBackend) newPool(cfg pool.Config) (commitPool, error) {
	cfg.Store = r.Store
	p, err := pool.New(cfg)
	if err != nil {
		return nil, err
	}
	return p, nil
}

func (r *raftBackend) info() wire.StoreInfo {
	s := r.Stats()
	return wire.StoreInfo{
		Store: "raft", Cluster: s.Cluster, Incarnation: s.Incarnation, DataDir: r.dir, WriteMethod: s.WriteMethod,
		LogTime: time.UnixMilli(s.LogTime).UTC().Format(time.RFC3339Nano), Warning: r.Store.Clock().Warning,
	}
}

func (r *raftBackend) collect(emit emitFunc) {
	r.collectStorage(emit)
	r.collectClock(emit)
	r.collectMembership(emit)
	r.collectPeers(emit)
}

func (r *raftBackend) Nodes() []wire.Node {
	members := r.Members()
	nodes := make([]wire.Node, len(members))
	for i, m := range members {
		nodes[i] = wire.Node{
			Name: m.Name, ID: m.ID, Role: m.Role, State: m.State, Peer: m.Peer, HTTP: m.HTTP, RESP: m.RESP,
			Incarnation: m.Incarnation, Applied: m.Applied, Lag: m.Lag, LastSeenMs: m.LastSeenMs, Version: m.Version,
			Condition: string(m.Condition), ReadOnly: m.ReadOnly, MaxLedgerVersion: m.MaxLedgerVersion,
		}
	}
	return nodes
}

func (r *raftBackend) RemoveNode(ctx context.Context, name string) error {
	return translateRejection(r.Remove(ctx, name))
}

func (r *raftBackend) TransferTo(ctx context.Context, name string) error {
	return translateRejection(r.TransferLeadership(ctx, name))
}

func (r *raftBackend) Clock() (wire.Clock, error) {
	c := r.Store.Clock()
	const precision = time.Millisecond
	return wire.Clock{
		LogTime:  c.LogTime.Round(precision).UTC(),
		WallTime: c.WallTime.Round(precision).UTC(),
		Warning:  c.Warning,
	}, nil
}

func (r *raftBackend) ResetClock(ctx context.Context) error {
	return translateRejection(r.Store.ResetClock(ctx))
}

func (r *raftBackend) LedgerVersions() (lowest, highest uint64) {
	version := r.LedgerVersion()
	return version, version
}

func (r *raftBackend) FinishUpgrade(ctx context.Context) error {
	return translateRejection(r.Store.FinishUpgrade(ctx))
}

// translateRejection converts raftstore.ErrRejected to httpapi.ErrRejected.
func translateRejection(err error) error {
	if errors.Is(err, raftstore.ErrRejected) {
		return rejectedError{err}
	}
	return err
}

// rejectedError makes an error match httpapi.ErrRejected without changing its message.
type rejectedError struct{ error }

func (rejectedError) Is(target error) bool { return target == httpapi.ErrRejected }

// warnIfShared logs a warning if other users can replace the files in an existing data directory. The
// node does not change the mode, because the directory may belong to another user or a volume manager.
// Read access needs no warning, because the files and subdirectories that the node creates are private.
func warnIfShared(logger *slog.Logger, dir string) {
	if info, err := os.Stat(dir); err == nil && info.Mode()&0o022 != 0 {
		logger.Warn("data directory is writable by other users", "dir", dir, "mode", info.Mode().String())
	}
}

// DatabaseStatus returns the zero value, because the embedded store has no database.
func (r *raftBackend) DatabaseStatus() wire.DatabaseStatus { return wire.DatabaseStatus{} }
