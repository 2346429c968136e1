package migrate

import (
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/testutil/memshards"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// TestShardedStore migrates to a sharded store with faulty shards, and back. The names have the maximum
// length, so that a page of request IDs exceeds a shard's batch.
func TestShardedStore(t *testing.T) {
	t.Parallel()
	shards := memshards.New(t, nil)
	cfg := newEmbedded(t).apiConfig
	cfg.Backend, cfg.RequestIDs = shards, shards
	api, err := httpapi.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	server := httptest.NewServer(api.Handler())
	defer server.Close()
	first, sharded, last := newEmbedded(t), &cluster{t: t}, newEmbedded(t)
	if sharded.Client, err = client.New(client.Config{Servers: []string{server.URL}, NoIDs: true, Timeout: time.Minute}); err != nil {
		t.Fatal(err)
	}
	defer sharded.CloseIdle()

	long := strings.Repeat("x", quipu.MaxNameBytes-4)
	var adds []client.Op
	for i := range 600 {
		adds = append(adds, addWithID(long+"t1", fmt.Sprint(long, i), 1, first.NewID()))
	}
	for i := range 20 {
		tenant := fmt.Sprint("t", i)
		adds = append(adds, addWithID(tenant, "a", 1, first.NewID()))
		first.mustDo(addItem(tenant, "s", long), withTTL(setCounter(tenant, "b", 2), time.Hour))
	}
	first.mustDo(adds...)
	for shard := range memshards.Count {
		shards.Inject(shard, memstore.LoseResult, memstore.FailBefore)
	}
	for _, step := range [][2]*cluster{{first, sharded}, {sharded, last}} {
		if _, err := Run(t.Context(), Config{From: step[0].Client, To: step[1].Client}); err != nil {
			t.Fatal(err)
		}
		step[1].mustDo(adds...) // retries, which must change nothing
		mustEqual(t, first, step[1])
	}
}
