// Package oneshard runs a real table store with one node and one shard on an in-memory database, for tests of
// the code above a store.
package oneshard

import (
	"context"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/network/peer"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/tablestore"
	"github.com/quipudb/quipu/internal/tablestore/rpc"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/tablestore/table/tabletest"
)

// Open returns the shard of an empty table store, which is closed when the test ends. intercept may be nil.
func Open(t testing.TB, intercept tabletest.Interceptor) store.Store {
	t.Helper()
	db := tabletest.NewMemory(table.Layout{Shards: 1})
	s, err := tablestore.Open(t.Context(), tablestore.Config{
		Table: db.Connect(intercept), Transport: noPeers{}, Node: "n", Peer: "n:1", Deadline: time.Minute,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s.Shards()[0]
}

// noPeers is the transport of a cluster's only node.
type noPeers struct{}

func (noPeers) Serve([16]byte, rpc.Endpoint, rpc.Handler) {}

func (noPeers) Call(context.Context, rpc.Endpoint, []byte) ([]byte, error) {
	return nil, peer.ErrNotSent
}
