//go:build integration

package e2e

import (
	"strings"
	"testing"
)

// TestSimulateWithBalancer checks that quipu simulate --lb auto finds an installed HAProxy, and routes
// requests through it without losing or duplicating increments.
func TestSimulateWithBalancer(t *testing.T) {
	if out := testSimulate(t, "auto"); !strings.Contains(out, "behind haproxy") {
		t.Errorf("got output\n%s\nwant a cluster behind haproxy; is it installed?", out)
	}
}
