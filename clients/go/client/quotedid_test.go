package client_test

import (
	"testing"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/internal/store"
)

// TestRequestIDsWithQuotes checks that IDs that differ only in quotes stay distinct in the Idempotency-Key
// header, whose value may itself be quoted.
func TestRequestIDsWithQuotes(t *testing.T) {
	c := newClient(t, client.Config{Servers: []string{serve(t, newAPIHandler(t))}})
	for _, key := range []string{`a`, `a"`, `"a`, `"a"`, `""a""`, `"`, `""`} {
		if _, err := c.Add(t.Context(), "hits", 1); err != nil {
			t.Fatal(err)
		}
		if err := c.DeleteTenant(t.Context(), store.RequestID{Key: key}); err != nil {
			t.Errorf("ID %s: %v", key, err)
		}
		if value, _ := c.Get(t.Context(), "hits"); value != 0 {
			t.Errorf("ID %s was taken for a retry of an earlier ID", key)
		}
	}
}
