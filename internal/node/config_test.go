package node

import (
	"strings"
	"testing"
)

// TestNodeNames checks which node names are accepted.
func TestNodeNames(t *testing.T) {
	for _, row := range []struct {
		name string
		ok   bool
	}{
		{"n1", true}, {"db-3.example.com", true}, {strings.Repeat("n", 255), true},
		{"", false}, {"a/b", false}, {strings.Repeat("n", 256), false}, {"a\nb", false},
	} {
		cfg := Config{DataDir: "d", NodeName: row.name}
		if err := cfg.validate(); (err == nil) != row.ok {
			t.Errorf("name %.20q: got error %v, want valid = %t", row.name, err, row.ok)
		}
	}
}

func TestNameLimitNeedsEmbeddedStore(t *testing.T) {
	cfg := Config{NodeName: "n", Database: &Database{Kind: "cassandra"}, TenantMaxNames: map[string]int64{"a": 1}}
	if err := cfg.validate(); err == nil || !strings.Contains(err.Error(), "tenant-max-names: not supported with the cassandra store") {
		t.Errorf("got %v, want the name limit to be rejected", err)
	}
}
