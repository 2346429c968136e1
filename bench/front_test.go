//go:build integration && long

package main

import "testing"

// TestSmokeFront runs every case of the scenario. Each verifies its counts, and that the front waits for a replica.
// It downloads Redis and PostgreSQL.
func TestSmokeFront(t *testing.T) {
	out := runTiny(t, "front")
	for name, table := range tables {
		if scenarioOf(name) != "front" {
			continue
		}
		if _, err := table.render(out); err != nil {
			t.Errorf("%s: %v in:\n%s", name, err, out)
		}
	}
	for _, peer := range []string{"redis", "postgresql"} {
		if header(out, peer) == "" {
			t.Errorf("the version of %s is missing in:\n%s", peer, out)
		}
	}
}
