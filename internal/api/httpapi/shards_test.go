package httpapi

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/testutil/memshards"
	"github.com/quipudb/quipu/internal/testutil/memstore"
)

// shardedServer serves the API from shards in which tenant tN is in shard N modulo 4.
type shardedServer struct {
	*memshards.Shards
	t       *testing.T
	handler http.Handler
}

func newShardedServer(t *testing.T) shardedServer {
	shards := memshards.New(t, nil)
	s, err := New(Config{Backend: shards, Deadline: memshards.Deadline})
	if err != nil {
		t.Fatal(err)
	}
	return shardedServer{shards, t, s.Handler()}
}

// post checks a response's status, and that its body contains want.
func (s shardedServer) post(path, body string, status int, want string, header ...string) http.Header {
	s.t.Helper()
	gotStatus, got, gotHeader := doRequest(s.handler, "POST", path, body, header...)
	if gotStatus != status || !strings.Contains(got, want) {
		s.t.Errorf("%s: got %d %.400s, want %d and %s", path, gotStatus, got, status, want)
	}
	return gotHeader
}

// checkCounts checks the number of items in the tenants t0, t1 and so on.
func (s shardedServer) checkCounts(want ...int) {
	s.t.Helper()
	for i, n := range want {
		_, got, _ := doRequest(s.handler, "GET", fmt.Sprintf("/items/t%d/count", i), "")
		if got != fmt.Sprintf(`{"count":%d}`, n) {
			s.t.Errorf("tenant t%d: got %s, want %d items", i, got, n)
		}
	}
}

// itemArray returns a JSON array of n elements. format receives a distinct item of the maximum length, and a
// number that cycles from 0 to tenants-1.
func itemArray(format string, n, tenants int) string {
	elems := make([]string, n)
	for i := range elems {
		elems[i] = fmt.Sprintf(format, fmt.Sprintf("%0*d", quipu.MaxNameBytes, i), i%tenants)
	}
	return "[" + strings.Join(elems, ",") + "]"
}

const (
	itemFormat    = `{"id":%q,"tenant":"t%d"}`
	addItemFormat = `{"op":"addItem","name":"items","item":%q,"tenant":"t%d"}`
)

func TestShardedAtomicLimits(t *testing.T) {
	s := newShardedServer(t)
	s.post("/v1/batch?atomic=true", itemArray(addItemFormat, 2, 2), 422, `limited to one tenant`)
	s.post("/v1/batch?atomic=true",
		`[{"op":"add","name":"items","tenant":"t0"},{"op":"get","name":"a","tenant":"t4"}]`, 422, `not_applied`)
	s.post("/v1/batch?atomic=true", itemArray(addItemFormat, 1000, 1), 413, `524288`)
	s.post("/v1/tenants/t0/sets/items/items", `{"items":`+itemArray(`%[1]q`, 1000, 1)+`}`, 413, `524288`)
	s.checkCounts(0, 0)
	s.post("/v1/batch?atomic=true", itemArray(addItemFormat, 900, 1), 200, `"value":900`)
	s.post("/v1/batch", itemArray(addItemFormat, 2000, 1), 200, `"value":2000`)
}

func TestShardedBatchOutcomes(t *testing.T) {
	for fault, outcome := range map[memstore.Fault]string{
		memstore.FailBefore: "not_applied", memstore.LoseResult: "unknown",
	} {
		s := newShardedServer(t)
		s.Inject(0, fault)
		status, body, header := doRequest(s.handler, "POST", "/v1/batch", itemArray(addItemFormat, 2, 2))
		if status != 200 || header.Get("Retry-After") != "" ||
			!strings.HasPrefix(body, `[{"outcome":"`+outcome) || !strings.Contains(body, `},{"outcome":"applied"`) {
			t.Errorf("got %d %s, want 200 with the outcomes %s and applied", status, body, outcome)
		}
	}
}

// TestShardedItemsRetry checks that a request that fails in any piece is reported as unknown, and that a
// retry completes it.
func TestShardedItemsRetry(t *testing.T) {
	body := itemArray(itemFormat, 2000, 2) // two pieces per tenant
	for _, header := range [][]string{nil, {"Idempotency-Key", "k"}} {
		for _, faults := range [][]memstore.Fault{
			{memstore.FailBefore}, {memstore.LoseResult},
			{memstore.NoFault, memstore.FailBefore}, {memstore.NoFault, memstore.LoseResult},
		} {
			s := newShardedServer(t)
			s.Inject(0, faults...)
			s.post("/items", body, 504, `"outcome":"unknown"`, header...)
			got := s.post("/items", body, 200, string(itemsSuccessBody), header...)
			s.checkCounts(1000, 1000)
			allApplied := len(faults) == 2 && faults[1] == memstore.LoseResult
			if replayed := got.Get("Idempotency-Replayed") != ""; replayed != (header != nil && allApplied) {
				t.Errorf("header %v, faults %v: the retry has replayed=%v", header, faults, replayed)
			}
		}
	}
}

func TestShardedItems(t *testing.T) {
	s := newShardedServer(t)
	s.post("/items", `[{"id":"a","tenant":"t0"},{"id":"","tenant":"t1"}]`, 400, string(itemsMissingValueBody))
	s.Inject(0, memstore.FailBefore)
	s.Inject(1, memstore.FailBefore)
	s.post("/items", itemArray(itemFormat, 2, 2), 503, `"outcome":"not_applied"`)
	s.checkCounts(0, 0)

	s.post("/items", itemArray(itemFormat, limit.BatchOps, 5), 200, string(itemsSuccessBody), "Idempotency-Key", "k")
	s.checkCounts(2000, 2000, 2000, 2000, 2000)

	// In tenant t5, the name is taken by a counter.
	s.post("/v1/batch", `[{"op":"add","name":"items","tenant":"t5"}]`, 200, `"applied"`)
	s.post("/items", `[{"id":"a","tenant":"t5"}]`, 409, `"outcome":"not_applied"`)
	s.post("/items", `[{"id":"a","tenant":"t5"},{"id":"a","tenant":"t0"}]`, 504,
		`\"t5\" failed with wrong-kind; a retry will fail`)
	s.checkCounts(2001)
}
