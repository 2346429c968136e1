//go:build integration && linux

package e2e

import (
	"fmt"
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
	c := newIsolatedCluster(t, "--tenant-max-names", "limited=1")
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
	// Name limits require the new ledger version. An old member could not decode a batch that has them.
	names := 0
	isLimited := func() bool {
		names++
		url := fmt.Sprintf("http://%s/v1/tenants/limited/counters/c%d/add", c.nodes[0].httpAddr, names)
		resp, err := c.nodes[0].client.Post(url, "application/json", nil)
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		return resp.StatusCode == http.StatusConflict
	}
	isLimited() // creates the only name that the limit allows

	for i, n := range c.nodes {
		if isLimited() {
			t.Errorf("the name limit took effect with %d of %d nodes upgraded", i, len(c.nodes))
		}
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
	poll.Until(t, "the name limit to take effect", isLimited)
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
