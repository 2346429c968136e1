package tlsconfig

import (
	"bytes"
	"slices"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/testcert"
)

// TestParseKeyPairTruncated checks that a chain is accepted only if it ends between two certificates.
func TestParseKeyPairTruncated(t *testing.T) {
	ca := testcert.NewAuthority(t)
	leaf, key := ca.Issue(t)
	chain := slices.Concat(leaf, ca.PEM)
	for size := range len(chain) + 1 {
		_, err := ParseKeyPair(chain[:size], key)
		complete := bytes.HasSuffix(bytes.TrimSpace(chain[:size]), []byte("-----END CERTIFICATE-----"))
		if (err == nil) != complete {
			t.Errorf("first %d of %d bytes: got error %v, want success: %v", size, len(chain), err, complete)
		}
	}
	if _, err := ParseKeyPair(slices.Concat(chain, key), slices.Concat(chain, key)); err != nil {
		t.Errorf("chain and key in one file: %v", err)
	}
}
