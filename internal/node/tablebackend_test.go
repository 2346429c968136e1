package node

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/raftstore/datadir"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/tablestore/table/tabletest"
	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/wire"
)

// TestTableStoreNodes checks that nodes publish their addresses through the database, that a stopping node hands
// its shards over, and that only then can it be removed.
func TestTableStoreNodes(t *testing.T) {
	const shards = 4
	db := tabletest.NewMemory(table.Layout{Shards: shards})
	start := func(name string, c Cluster) *Node {
		n, err := New(t.Context(), Config{
			NodeName: name, HTTPAddr: "127.0.0.1:0", RESPAddr: "127.0.0.1:0", Version: "v" + name, Cluster: c,
			Database: &Database{Kind: "memory", Open: func(context.Context) (table.Table, error) {
				return db.Connect(nil), nil
			}},
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { n.Stop(context.Background()) })
		return n
	}
	a, b := start("a", Cluster{}), start("b", Cluster{AdvertiseHTTP: "b.example:80"})
	waitForB := func(state string, shardsOfB int) (nodes []wire.Node) {
		t.Helper()
		poll.UntilNoError(t, "b to be "+state, func() error {
			nodes = a.store.Nodes()
			if len(nodes) != 2 || nodes[1].State != state || len(nodes[1].Shards) != shardsOfB ||
				len(nodes[0].Shards) != shards-shardsOfB {
				return fmt.Errorf("got %+v", nodes)
			}
			return nil
		})
		return nodes
	}

	nodes := waitForB("alive", shards/2)
	got := nodes[0]
	if got.HTTP != a.HTTPAddr() || got.RESP != a.RESPAddr() || got.Peer != a.peers.Addr() || got.Version != "va" {
		t.Errorf("got %+v, want the addresses of node a and version va", got)
	}
	if got := nodes[1]; got.HTTP != "b.example:80" || got.RESP != b.RESPAddr() {
		t.Errorf("got %+v, want HTTP b.example:80 and RESP %s", got, b.RESPAddr())
	}
	if err := a.store.RemoveNode(t.Context(), "b"); !errors.Is(err, httpapi.ErrRejected) {
		t.Errorf("removing a running node: got %v, want a rejection", err)
	}

	if err := b.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	waitForB("stopped", 0)
	if err := a.store.RemoveNode(t.Context(), "b"); err != nil {
		t.Fatal(err)
	}
	poll.Until(t, "b to be removed", func() bool { return len(a.store.Nodes()) == 1 })
}

// TestTableStoreExpectedCluster checks that a node refuses another cluster before it uses its data.
func TestTableStoreExpectedCluster(t *testing.T) {
	id := datadir.NewID()
	db := tabletest.NewMemory(table.Layout{Shards: 1, ClusterID: id})
	start := func(expected datadir.ID, intercept tabletest.Interceptor) error {
		open := func(context.Context) (table.Table, error) { return db.Connect(intercept), nil }
		n, err := New(t.Context(), Config{
			NodeName: "a", HTTPAddr: "127.0.0.1:0", RESPAddr: "127.0.0.1:0",
			Cluster: Cluster{ExpectedID: expected}, Database: &Database{Kind: "memory", Open: open},
		})
		if err != nil {
			return err
		}
		return n.Stop(t.Context())
	}
	err := start(datadir.NewID(), func(_ context.Context, call tabletest.Call, execute func()) error {
		t.Errorf("got the call %+v to another cluster's database", call)
		execute()
		return nil
	})
	if !errors.Is(err, ErrConfig) {
		t.Errorf("other cluster: got %v, want ErrConfig", err)
	}
	if err := start(id, nil); err != nil {
		t.Errorf("expected cluster: %v", err)
	}
}

// TestDatabaseFailsDuringJoin checks that a node starts although its first heartbeat fails, applied or not.
func TestDatabaseFailsDuringJoin(t *testing.T) {
	for _, applied := range []bool{false, true} {
		t.Run(fmt.Sprint("applied=", applied), func(t *testing.T) {
			t.Parallel()
			var failed atomic.Bool
			intercept := func(_ context.Context, call tabletest.Call, execute func()) error {
				if call.Method != "PutHeartbeat" || failed.Swap(true) {
					execute()
					return nil
				}
				if applied {
					execute()
				}
				return table.Unavailable(tabletest.ErrInjected)
			}
			db := tabletest.NewMemory(table.Layout{Shards: 1})
			open := func(context.Context) (table.Table, error) { return db.Connect(intercept), nil }
			n, err := New(t.Context(), Config{
				NodeName: "a", HTTPAddr: "127.0.0.1:0", RESPAddr: "127.0.0.1:0", Database: &Database{Kind: "memory", Open: open},
			})
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { n.Stop(context.Background()) })
			poll.Until(t, "the node to own the shard", func() bool {
				nodes := n.store.Nodes()
				return n.store.Ready() == nil && len(nodes) == 1 && len(nodes[0].Shards) == 1
			})
		})
	}
}
