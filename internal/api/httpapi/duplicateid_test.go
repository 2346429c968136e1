package httpapi

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
)

// postBatch sends a batch and returns one word per result: the value, the value followed by "r" for a
// replay, or the error code.
func postBatch(t testing.TB, h http.Handler, atomic bool, headerKey string, ops ...string) (string, http.Header) {
	t.Helper()
	var header []string
	if headerKey != "" {
		header = []string{"Idempotency-Key", headerKey}
	}
	_, body, responseHeader := doRequest(h, "POST", fmt.Sprint("/v1/batch?atomic=", atomic),
		"["+strings.Join(ops, ",")+"]", header...)
	var results []struct {
		Value    int64
		Replayed bool
		Error    *struct{ Type string }
	}
	if err := json.Unmarshal([]byte(body), &results); err != nil {
		t.Fatalf("decode %s: %v", body, err)
	}
	words := make([]string, len(results))
	for i, r := range results {
		switch {
		case r.Error != nil:
			words[i] = strings.TrimPrefix(r.Error.Type, quipu.ProblemPrefix)
		case r.Replayed:
			words[i] = fmt.Sprint(r.Value, "r")
		default:
			words[i] = fmt.Sprint(r.Value)
		}
	}
	return strings.Join(words, " "), responseHeader
}

// addOp returns an add to the counter "usage". An empty key is omitted.
func addOp(delta int, key string) string {
	if key == "" {
		return fmt.Sprintf(`{"op":"add","name":"usage","delta":%d}`, delta)
	}
	return fmt.Sprintf(`{"op":"add","name":"usage","delta":%d,"id":%q}`, delta, key)
}

const getUsage = `{"op":"get","name":"usage"}`

// TestDuplicateKeys checks batches that repeat a request ID, and retries of those batches.
func TestDuplicateKeys(t *testing.T) {
	uuid := store.NewIDSource(nil).Next().String()
	event, unkeyed := addOp(7, "k"), addOp(7, "")
	for _, row := range []struct {
		name, headerKey string
		ops             []string
		want            string
		wantAtomic      string // if different from want
		usage           string
	}{
		{name: "adjacent", ops: []string{event, event}, want: "7 7r", usage: "7"},
		{name: "not adjacent", ops: []string{event, addOp(1, "j"), getUsage, event, event}, want: "7 8 8 7r 7r", usage: "8"},
		{
			name: "UUID in both cases", ops: []string{addOp(7, uuid), addOp(7, strings.ToUpper(uuid))}, want: "7 7r", usage: "7",
		},
		{name: "explicit defaults", ops: []string{`{"op":"add","name":"usage","id":"k"}`,
			`{"op":"add","tenant":"default","name":"usage","delta":1,"overflow":"reject","id":"k"}`}, want: "1 1r", usage: "1"},
		{
			name: "other delta", ops: []string{event, addOp(8, "k")}, want: "7 id-reused",
			wantAtomic: "aborted id-reused", usage: "7",
		},
		{name: "other operation", ops: []string{event, `{"op":"delete","name":"usage","id":"k"}`, event},
			want: "7 id-reused 7r", wantAtomic: "aborted id-reused aborted", usage: "7"},
		{name: "other item", ops: []string{`{"op":"addItem","name":"s","item":"a","id":"k"}`,
			`{"op":"addItem","name":"s","item":"b","id":"k"}`},
			want: "1 id-reused", wantAtomic: "aborted id-reused", usage: "0"},
		{
			name: "after a reset", ops: []string{event, `{"op":"reset","name":"usage","id":"j"}`, event},
			want: "7 0 7r", usage: "0",
		},
		{name: "other tenant and name", ops: []string{event, `{"op":"add","tenant":"t","name":"usage","delta":7,"id":"k"}`,
			`{"op":"add","name":"other","delta":7,"id":"k"}`, event}, want: "7 7 7 7r", usage: "7"},
		{name: "header only", headerKey: "h", ops: []string{unkeyed, unkeyed}, want: "7 14", usage: "14"},
		{
			name: "header and keys", headerKey: "h", ops: []string{unkeyed, event, unkeyed, event},
			want: "7 14 21 14r", usage: "21",
		},
		{name: "header equals all keys", headerKey: "k", ops: []string{event, event}, want: "7 7r", usage: "7"},
		{
			name: "header equals an earlier key", headerKey: "k",
			ops: []string{event, unkeyed, event, unkeyed}, want: "7 14 7r 21", usage: "21",
		},
		{
			name: "header equals a later key", headerKey: "k", ops: []string{unkeyed, unkeyed, event, event},
			want: "7 14 21 21r", usage: "21",
		},
	} {
		for _, atomic := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/atomic=%t", row.name, atomic), func(t *testing.T) {
				h := newTestHandler(t)
				want, usage := row.want, row.usage
				if atomic && row.wantAtomic != "" {
					want, usage = row.wantAtomic, "0"
				}
				got, header := postBatch(t, h, atomic, row.headerKey, row.ops...)
				if got != want || header.Get("Idempotency-Replayed") != "" {
					t.Errorf("got %q and headers %v, want %q and no Idempotency-Replayed", got, header, want)
				}
				got, header = postBatch(t, h, atomic, row.headerKey, row.ops...)
				if aborted := strings.Contains(want, "aborted"); (header.Get("Idempotency-Replayed") == "true") == aborted {
					t.Errorf("retry: got %q and headers %v, want Idempotency-Replayed unless aborted", got, header)
				}
				if got, _ := postBatch(t, h, false, "", getUsage); got != usage {
					t.Errorf("usage after a retry: got %s, want %s", got, usage)
				}
			})
		}
	}
}

// TestKeyRetriedAlone checks that a key identifies the same write in a batch and in any later request.
func TestKeyRetriedAlone(t *testing.T) {
	h := newTestHandler(t)
	event := addOp(7, "k")
	postBatch(t, h, false, "k", addOp(1, ""), event, event)
	if got, _ := postBatch(t, h, true, "", event, event, event); got != "8r 8r 8r" {
		t.Errorf("longer batch: got %q, want three replays of 8", got)
	}
	status, got, _ := doRequest(h, "POST", "/v1/tenants/default/counters/usage/add", `{"delta":7}`, "Idempotency-Key", "k")
	if status != 200 || !strings.Contains(got, `"value":8`) || !strings.Contains(got, `"replayed":true`) {
		t.Errorf("single request: got %d %s, want a replay of 8", status, got)
	}
}

// FuzzBatchKeys checks a batch of adds and its retry against a direct statement of the rules. Each
// input byte selects the key and the delta of one add.
func FuzzBatchKeys(f *testing.F) {
	f.Add([]byte{1, 1}, false)
	f.Add([]byte{0, 3, 0, 3, 7, 2}, false)
	f.Add([]byte{3, 0, 1, 5}, true)
	// Creating a server takes far longer than a batch, so each input gets only a new backend.
	var backend struct{ *pool.Pool }
	s, err := New(Config{Backend: &backend})
	if err != nil {
		f.Fatal(err)
	}
	h := s.Handler()
	f.Fuzz(func(t *testing.T, choices []byte, atomic bool) {
		if len(choices) == 0 || len(choices) > 100 {
			return
		}
		var ops []string
		total, reused, deltaOf := 0, false, map[string]int{}
		for _, c := range choices {
			key, delta := []string{"", "a", "b", "header"}[c%4], 1+int(c/4%2)
			ops = append(ops, addOp(delta, key))
			if first, used := deltaOf[key]; used && key != "" {
				reused = reused || first != delta
				continue
			}
			deltaOf[key] = delta
			total += delta
		}
		if atomic && reused {
			total = 0
		}
		backend.Pool = newMemoryPool(t)
		for attempt := range 2 {
			results, _ := postBatch(t, h, atomic, "header", ops...)
			if got, _ := postBatch(t, h, false, "", getUsage); got != fmt.Sprint(total) {
				t.Fatalf("attempt %d of %v: got results %q and total %s, want total %d", attempt, ops, results, got, total)
			}
		}
	})
}
