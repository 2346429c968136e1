package node

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestRemoveNode checks that a node can be removed only after its heartbeats stop, and that removal
// ends all its incarnations.
func TestRemoveNode(t *testing.T) { synctest.Test(t, testRemoveNode) }

func testRemoveNode(t *testing.T) {
	db := memtable.New()
	var conns []*memtable.Table
	open := func(node string) *tablestore.Store {
		conns = append(conns, db.Share())
		s, err := tablestore.Open(t.Context(), conns[len(conns)-1], tablestore.Config{Node: node})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { s.Close() })
		return s
	}
	first := open("duplicate")
	open("duplicate")
	admin := &tableBackend{Store: open("other")}

	// Opening the second store ended the first store's incarnation. Once the first store notices, its
	// next write starts a new incarnation, so that two are active.
	first.Lives(t.Context()) // lists the incarnations, which makes the first store notice
	for applied := false; !applied; {
		var b store.Batch
		const hash, coalesce = 0, false
		b.Add(&quipu.Op{Kind: quipu.KindAdd, Tenant: quipu.DefaultTenant, Name: "c", Value: 1}, hash, coalesce)
		done := make(chan struct{})
		first.Submit(&b, func(*store.Batch) { close(done) })
		<-done
		applied = b.Code == quipu.CodeOK && b.Results[0].Code == quipu.CodeOK
	}

	activeIncarnations := func() map[string]bool {
		ids := make(map[string]bool)
		for _, inc := range admin.Lives(context.Background()) {
			if inc.Node == "duplicate" && inc.Ending == 0 {
				ids[inc.ID.String()] = true
			}
		}
		return ids
	}
	before := activeIncarnations()
	if len(before) != 2 {
		t.Fatalf("got %d active incarnations, want 2", len(before))
	}
	if err := admin.removeNode(t.Context(), "duplicate"); err == nil {
		t.Error("removing a running node succeeded, want an error")
	}

	// Disconnect both "duplicate" stores, which stops their heartbeats.
	conns[0].Close()
	conns[1].Close()
	time.Sleep(2 * heartbeatTimeout)
	if err := admin.removeNode(t.Context(), "duplicate"); err != nil {
		t.Fatal(err)
	}
	for id := range activeIncarnations() {
		if before[id] {
			t.Errorf("incarnation %s is still active", id)
		}
	}
	if err := admin.removeNode(t.Context(), "unknown"); err == nil {
		t.Error("removing an unknown node succeeded, want an error")
	}
}

// TestNodesInDatabase checks that nodes publish their addresses and version through the database.
func TestNodesInDatabase(t *testing.T) {
	db := memtable.New()
	start := func(name string, c Cluster) *Node {
		n, err := New(t.Context(), Config{
			NodeName: name, HTTPAddr: "127.0.0.1:0", RESPAddr: "127.0.0.1:0", Version: "v" + name, Cluster: c,
			Database: &Database{Kind: "memory", Open: func(context.Context) (table.Table, error) { return db.Share(), nil }},
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { n.Stop(context.Background()) })
		return n
	}
	a, b := start("a", Cluster{}), start("b", Cluster{AdvertiseHTTP: "b.example:80"})
	nodes := a.store.(*tableBackend).nodes()
	if len(nodes) != 2 {
		t.Fatalf("got nodes %+v, want 2", nodes)
	}
	if got := nodes[0]; got.HTTP != a.HTTPAddr() || got.RESP != a.RESPAddr() || got.Version != "va" {
		t.Errorf("got %+v, want HTTP %s, RESP %s and version va", got, a.HTTPAddr(), a.RESPAddr())
	}
	if got := nodes[1]; got.HTTP != "b.example:80" || got.RESP != b.RESPAddr() {
		t.Errorf("got %+v, want HTTP b.example:80 and RESP %s", got, b.RESPAddr())
	}
}
