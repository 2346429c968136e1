//go:build integration && linux

package e2e

import (
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/poll"
)

// TestRollingUpgrade checks that a cluster can be upgraded one node at a time under load. The ledger
// version must be raised only after all members support it, and the old binary must then fail to
// start. The build tag "previous" simulates the old binary.
func TestRollingUpgrade(t *testing.T) {
	previous := filepath.Join(t.TempDir(), "quipu-previous")
	if err := buildBinary(previous, "testhooks,previous"); err != nil {
		t.Fatal(err)
	}
	c := newIsolatedCluster(t)
	for range 3 {
		c.addHost().binary = previous
	}
	c.startAll()
	const clients, seed = 4, 1
	load := c.startWorkload(clients, seed)
	versionRaised := func() bool {
		for _, n := range c.nodes {
			if strings.Contains(n.out.String(), "upgrading ledger version") {
				return true
			}
		}
		return false
	}
	// Fractions require the new ledger version. An old member could not decode a batch that has them.
	addHalf := func() (status int, body string) {
		url := fmt.Sprintf("http://%s/v1/tenants/decimal/counters/seconds/add", c.nodes[0].httpAddr)
		resp, err := c.nodes[0].client.Post(url, "application/json", strings.NewReader(`{"delta":0.5}`))
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		data, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		return resp.StatusCode, string(data)
	}

	for i, n := range c.nodes {
		poll.Until(t, "a fraction to be rejected", func() bool {
			status, body := addHalf()
			if status != http.StatusServiceUnavailable && status != http.StatusGatewayTimeout { // an election can cause a timeout
				t.Fatalf("add of a fraction with %d of %d nodes upgraded: got %d %s, want 503", i, len(c.nodes), status, body)
			}
			return status == http.StatusServiceUnavailable
		})
		load.waitForAcks(100)
		if versionRaised() {
			t.Fatalf("the version was raised with %d of %d nodes upgraded", i, len(c.nodes))
		}
		n.stop()
		n.binary = ""
		n.start()
		c.waitAllReady()
		c.waitForVoters(3)
	}
	poll.Until(t, "the ledger version to be raised", versionRaised)
	poll.Until(t, "a fraction to be accepted", func() bool {
		status, body := addHalf()
		if status == http.StatusOK && !strings.Contains(body, `"value":0.5`) {
			t.Errorf("got %s, want the value 0.5, because the rejected adds must have no effect", body)
		}
		return status == http.StatusOK || status == http.StatusGatewayTimeout // a retry could count twice
	})
	load.waitForAcks(100)

	downgraded := c.nodes[0]
	downgraded.stop()
	downgraded.binary = previous
	downgraded.startAsync()
	if code := downgraded.wait(); code == 0 || !strings.Contains(downgraded.out.String(), "newer release") {
		t.Errorf("old binary on upgraded data: got exit code %d, want a version error:\n%s", code, downgraded.out.String())
	}
	downgraded.binary = ""
	downgraded.start()
	c.waitAllReady()
	load.waitForAcks(100)
	c.verify(load)
}
