package client_test

import (
	"errors"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memshards"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// newShardedClient returns a client for the tenant t0, which is in shard 0.
func newShardedClient(t *testing.T, noIDs bool) (*client.Client, *memshards.Shards) {
	shards := memshards.New(t, nil)
	api, err := httpapi.New(httpapi.Config{Backend: shards, Deadline: memshards.Deadline})
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(api.Handler())
	t.Cleanup(server.Close)
	c, err := client.New(client.Config{
		Servers: []string{server.URL}, Tenant: "t0", NoIDs: noIDs, Timeout: memshards.Deadline, AttemptTimeout: memshards.Deadline,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdle)
	return c, shards
}

// TestAddItemsInPart checks that AddItems does not report "not applied" after it has added some items.
func TestAddItemsInPart(t *testing.T) {
	c, shards := newShardedClient(t, true /* noIDs */)
	items := make([]string, 1000) // more than a shard's batch
	for i := range items {
		items[i] = fmt.Sprintf("%0*d", quipu.MaxNameBytes, i)
	}
	shards.Inject(0, memstore.NoFault, memstore.FailBefore)
	added, err := c.AddItems(t.Context(), "s", items...)
	if e, ok := errors.AsType[*quipu.Error](err); !ok || e.Outcome() != quipu.Unknown || !errors.Is(err, quipu.ErrNotReady) {
		t.Errorf("got %v after %d items, want an unknown outcome with its cause", err, added)
	}
	if rest, err := c.AddItems(t.Context(), "s", items...); err != nil || added+rest != len(items) {
		t.Errorf("got %d and then %d new items, and error %v; want %d in total", added, rest, err, len(items))
	}
}

// TestBatchAcrossShards checks that a batch that fails in one shard is never counted twice in another, and
// that each result has the true outcome.
func TestBatchAcrossShards(t *testing.T) {
	ops := []store.Op{
		{Kind: store.KindAdd, Tenant: "t0", Name: "a", Value: quipu.Int(1)},
		{Kind: store.KindAdd, Tenant: "t1", Name: "a", Value: quipu.Int(1)},
	}
	for _, test := range []struct {
		noIDs   bool
		fault   memstore.Fault
		outcome quipu.Outcome // in the faulty shard
		value   int64
	}{
		{false, memstore.FailBefore, quipu.Applied, 1},
		{false, memstore.LoseResult, quipu.Applied, 1},
		{true, memstore.FailBefore, quipu.NotApplied, 0},
		{true, memstore.LoseResult, quipu.Unknown, 1},
	} {
		c, shards := newShardedClient(t, test.noIDs)
		if _, err := c.Atomic(t.Context(), ops); !errors.Is(err, quipu.ErrUnsupported) || !strings.Contains(err.Error(), "one tenant") {
			t.Errorf("Atomic: got %v, want an error that names the rule", err)
		}
		shards.Inject(0, test.fault)
		results, err := c.Batch(t.Context(), ops)
		if err != nil || results[0].Outcome() != test.outcome || results[1].Outcome() != quipu.Applied {
			t.Errorf("%+v: got %+v, %v", test, results, err)
		}
		results, err = c.Batch(t.Context(), []store.Op{
			{Kind: store.KindGet, Tenant: "t0", Name: "a"}, {Kind: store.KindGet, Tenant: "t1", Name: "a"},
		})
		if err != nil || results[0].Value != quipu.Int(test.value) || results[1].Value != quipu.Int(1) {
			t.Errorf("%+v: read %+v, %v", test, results, err)
		}
	}
}
