//go:build integration

package balancer

import (
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
)

// TestPrefixedKey checks that a write with only an X-Idempotency-Key is retried. Both headers must arrive unchanged,
// even if the node will reject them.
func TestPrefixedKey(t *testing.T) {
	const key, prefixed, misspelled = "Idempotency-Key", "X-Idempotency-Key", "Idempotency_key"
	for _, kind := range []string{"haproxy with cluster ID", "nginx with cluster ID"} {
		t.Run(kind, func(t *testing.T) {
			f := newFixture(t, kind)
			for name, c := range map[string]struct {
				header   http.Header
				loseOnce bool
			}{
				"prefixed":      {http.Header{prefixed: {`"a,b"`}}, true},
				"both":          {http.Header{prefixed: {"a"}, key: {"b"}}, true},
				"empty is kept": {http.Header{key: {""}}, false},
				"misspelled":    {http.Header{misspelled: {"a"}}, false},
				"not invented":  {http.Header{}, false},
			} {
				var mu sync.Mutex
				var attempts []http.Header
				for _, n := range f.nodes {
					n.setHandler(func(_ http.ResponseWriter, r *http.Request) {
						mu.Lock()
						defer mu.Unlock()
						if attempts = append(attempts, r.Header); c.loseOnce && len(attempts) == 1 {
							panic(http.ErrAbortHandler)
						}
					})
				}
				req, _ := http.NewRequest("POST", f.url+counterPath, strings.NewReader("{}"))
				req.Header, req.GetBody = c.header, nil // only the load balancer may retry
				resp, err := f.client.Do(req)
				if err != nil {
					t.Fatalf("%s: %v", name, err)
				}
				resp.Body.Close()
				mu.Lock()
				if resp.StatusCode != http.StatusOK || len(attempts) == 0 {
					t.Errorf("%s: got status %d after %d attempts, want 200", name, resp.StatusCode, len(attempts))
				}
				for _, got := range attempts {
					if !slices.Equal(got[key], c.header[key]) || !slices.Equal(got[prefixed], c.header[prefixed]) ||
						!slices.Equal(got[misspelled], c.header[misspelled]) || got.Get("Quipu-Cluster") != testCluster {
						t.Errorf("%s: got the headers %q, want %q and the cluster's ID", name, got, c.header)
					}
				}
				mu.Unlock()
			}
		})
	}
}
