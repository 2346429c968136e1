//go:build integration && linux

package e2e

import (
	"errors"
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
	// Importing request IDs requires the new ledger version.
	importRequestID := func() error {
		const body = `{"ids":[{"tenant":"t","name":"n","key":"k","ordinal":0,"receipt":"AQEAAAAAAAAAAQIAAgAAAA"}]}`
		resp, err := c.nodes[0].client.Post("http://"+c.nodes[0].httpAddr+"/v1/request-ids", "application/json", strings.NewReader(body))
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return errors.New(resp.Status)
		}
		return nil
	}

	for i, n := range c.nodes {
		if err := importRequestID(); err == nil || !strings.HasPrefix(err.Error(), "503") {
			t.Errorf("import with %d of %d nodes upgraded: got %v, want status 503", i, len(c.nodes), err)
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
	waitFor(t, "the import to succeed", importRequestID)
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
