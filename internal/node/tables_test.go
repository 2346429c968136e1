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

// TestRemoveNode: a node is removed with all of its lives, once it is silent.
func TestRemoveNode(t *testing.T) { synctest.Test(t, removeNode) }

func removeNode(t *testing.T) {
	db := memtable.New()
	var ways []*memtable.Table
	open := func(node string) *tablestore.Store {
		ways = append(ways, db.Share())
		s, err := tablestore.Open(t.Context(), ways[len(ways)-1], tablestore.Config{Node: node})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { s.Close() })
		return s
	}
	first, _, other := open("twice"), open("twice"), &tables{Store: open("other")}
	// The second start has ended the first one's life. That begins another when it counts and
	// has heard of it.
	first.Lives(t.Context())
	for applied := false; !applied; {
		var b store.Batch
		b.Add(&quipu.Op{Kind: quipu.KindAdd, Tenant: quipu.DefaultTenant, Name: "c", Value: 1}, 0, false)
		ended := make(chan struct{})
		first.Submit(&b, func(*store.Batch) { close(ended) })
		<-ended
		applied = b.Code == quipu.CodeOK && b.Results[0].Code == quipu.CodeOK
	}
	living := func() map[string]bool {
		all := make(map[string]bool)
		for _, l := range other.Lives(context.Background()) {
			if l.Node == "twice" && l.Ending == 0 {
				all[l.ID.String()] = true
			}
		}
		return all
	}
	before := living()
	if len(before) != 2 {
		t.Fatalf("%d lives, want 2", len(before))
	}
	if err := other.removeNode(t.Context(), "twice"); err == nil {
		t.Error("a node is removed while it runs")
	}
	ways[0].Close()
	ways[1].Close()
	time.Sleep(2 * silentAfter)
	if err := other.removeNode(t.Context(), "twice"); err != nil {
		t.Fatal(err)
	}
	for id := range living() {
		if before[id] {
			t.Errorf("life %s was not ended", id)
		}
	}
	if err := other.removeNode(t.Context(), "nobody"); err == nil {
		t.Error("a node that never was is removed")
	}
}

// TestNodesInDatabase: nodes that count in a database tell each other by it where they serve.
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
	all := a.store.(*tables).nodes()
	if len(all) != 2 || all[0].HTTP != a.HTTPAddr() || all[0].RESP != a.RESPAddr() || all[0].Version != "va" || all[1].HTTP != "b.example:80" || all[1].RESP != b.RESPAddr() {
		t.Errorf("%+v", all)
	}
}
