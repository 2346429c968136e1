package node

import (
	"context"
	"errors"
	"io"
	"time"

	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/network/peer"
	"github.com/quipudb/quipu/internal/store/raftstore"
)

// raft is the embedded store.
type raft struct {
	*raftstore.Store
	dir   string
	peers *peer.Transport // nil if the node is alone
}

func (r *raft) about() httpapi.About {
	s := r.Stats()
	return httpapi.About{
		Store: "raft", Cluster: s.Cluster, Incarnation: s.Incarnation, DataDir: r.dir, WriteMethod: s.WriteMethod,
		LogTime: time.UnixMilli(s.LogTime).UTC().Format(time.RFC3339Nano),
	}
}

func (r *raft) metrics() []reader {
	return []reader{readStore(r.Store), readMembership(r.Store), readPeers(r.Store, r.peers)}
}

func (r *raft) nodes() []httpapi.Node {
	members := r.Members()
	nodes := make([]httpapi.Node, len(members))
	for i, m := range members {
		nodes[i] = httpapi.Node{
			Name: m.Name, ID: m.ID, Role: m.Role, State: m.State, Peer: m.Peer, HTTP: m.HTTP, RESP: m.RESP,
			Incarnation: m.Incarnation, Applied: m.Applied, Lag: m.Lag, LastSeenMs: m.LastSeenMs, Version: m.Version,
		}
	}
	return nodes
}

func (r *raft) removeNode(ctx context.Context, name string) error {
	return refusal(r.Remove(ctx, name))
}

func (r *raft) transferTo(ctx context.Context, name string) error {
	return refusal(r.Lead(ctx, name))
}

func (r *raft) backup(ctx context.Context, w io.Writer) error { return r.Backup(ctx, w) }

// tenantMode: one log gives all operations one order.
func (r *raft) tenantMode(context.Context, string) (string, error) { return "strict", nil }

func (r *raft) setTenantMode(_ context.Context, _, mode string) error {
	if mode != "strict" {
		return refuse("make the tenant "+mode, "the embedded store keeps all tenants strict")
	}
	return nil
}

func refusal(err error) error {
	if errors.Is(err, raftstore.ErrRefused) {
		return refused{err}
	}
	return err
}

// refused is an httpapi.ErrRefused whose text says so by itself.
type refused struct{ error }

func (refused) Is(target error) bool { return target == httpapi.ErrRefused }
