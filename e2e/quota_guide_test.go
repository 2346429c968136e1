//go:build integration

package e2e

import (
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/metering"
)

func TestQuotaGuide(t *testing.T) {
	// All commands of the guide must run in the same month.
	if _, end := metering.Month.Period(time.Now(), time.UTC); time.Until(end) < waitTimeout {
		time.Sleep(time.Until(end))
	}
	testGuide(t, "docs/guides/quotas.md", "raft", `\d{4}-\d\d-01T00:00:00Z`, `"resetInMs":\d+`, `retry after \d+`)
}
