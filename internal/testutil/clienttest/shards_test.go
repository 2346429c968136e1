package clienttest

import (
	"errors"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/testutil/memshards"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// newShardedClient returns a client for the tenant t0, which is in shard 0.
func newShardedClient(t *testing.T, config client.Config) (*client.Client, *memshards.Shards) {
	shards := memshards.New(t, nil)
	api, err := httpapi.New(httpapi.Config{Backend: shards, Deadline: memshards.Deadline})
	if err != nil {
		t.Fatal(err)
	}
	config.Servers, config.Tenant = []string{serve(t, api.Handler())}, "t0"
	return newClient(t, config), shards
}

// TestBatchAcrossShards checks that a batch that fails in one shard is never counted twice in another, and
// that each result has the true outcome.
func TestBatchAcrossShards(t *testing.T) {
	ops := []client.Op{
		{Kind: client.KindAdd, Tenant: "t0", Name: "a", Value: quipu.Int(1)},
		{Kind: client.KindAdd, Tenant: "t1", Name: "a", Value: quipu.Int(1)},
	}
	for _, test := range []struct {
		noIDs   bool
		fault   memstore.Fault
		outcome quipu.Outcome // in the faulty shard
	}{
		{false, memstore.FailBefore, quipu.Applied},
		{false, memstore.LoseResult, quipu.Applied},
		{true, memstore.FailBefore, quipu.Applied},
		{true, memstore.LoseResult, quipu.Unknown},
	} {
		c, shards := newShardedClient(t, client.Config{NoIDs: test.noIDs})
		if _, err := c.Atomic(t.Context(), ops); !errors.Is(err, quipu.ErrUnsupported) ||
			!strings.Contains(err.Error(), "one tenant") {
			t.Errorf("Atomic: got %v, want an error that names the rule", err)
		}
		shards.Inject(0, test.fault)
		results, err := c.Batch(t.Context(), ops)
		if outcome(t, err) != test.outcome || outcome(t, results[0].Err) != test.outcome || results[1].Err != nil {
			t.Errorf("%+v: got %+v, %v", test, results, err)
		}
		results, err = c.Batch(t.Context(), []client.Op{
			{Kind: client.KindGet, Tenant: "t0", Name: "a"}, {Kind: client.KindGet, Tenant: "t1", Name: "a"},
		})
		if err != nil || results[0].Value != quipu.Int(1) || results[1].Value != quipu.Int(1) {
			t.Errorf("%+v: read %+v, %v", test, results, err)
		}
	}
}
