//go:build integration

package e2e

import "testing"

func TestQuotaGuide(t *testing.T) {
	testGuide(t, "docs/guides/quotas.md", "raft", `\d{4}-\d\d-01T00:00:00Z`, `"resetInMs":\d+`, `retry after \d+`)
}
