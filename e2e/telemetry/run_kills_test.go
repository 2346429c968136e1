//go:build integration

package telemetry

import (
	"testing"

	"github.com/quipudb/quipu/e2e"
)

// TestMiddlewareWithKills follows a service under quipu run from its first request, through kills of its workers, its
// master, the wrapper and Quipu's nodes, to the loss of its directory.
func TestMiddlewareWithKills(t *testing.T) {
	onMiddlewares(t, func(t *testing.T, m middleware) {
		s := newWrappedShop(t, m)
		s.start()

		// Without kills, every count is exact. That includes the first errors, which create their series.
		s.send(&s.orders, 100)
		s.waitForCounts("Quipu", s.exportedCounts, s.acknowledgedCounts())
		s.send(&s.errors, 40)
		s.waitForCounts("Quipu", s.exportedCounts, s.acknowledgedCounts())

		// After a restart, /metrics continues.
		s.killService()
		s.start()
		s.send(&s.orders, 10)
		s.waitForCounts("/metrics", s.shownCounts, s.acknowledgedCounts())
		s.waitForCounts("Quipu", s.exportedCounts, s.acknowledgedCounts())

		s.killUnderLoad(e2e.Sized(2, 10))
		totals := s.restartAndScrape()
		s.checkBounds(totals)
		s.waitForCounts("Quipu", s.exportedCounts, totals)

		// In an empty directory, /metrics starts from 0, and Quipu's totals continue.
		s.killServiceAndWrapper()
		s.dir = t.TempDir()
		s.start()
		s.send(&s.orders, 7)
		added := shopCounts{"starts": 1, "handled orders": 7, "middleware orders": 7}
		s.waitForCounts("/metrics", s.shownCounts, added)
		for key, n := range added {
			totals.add(key, n)
		}
		s.stop()
		s.waitForCounts("Quipu", s.exportedCounts, totals)
	})
}
