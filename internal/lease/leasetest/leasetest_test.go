package leasetest

import (
	"testing"

	"github.com/quipudb/quipu/internal/lease"
)

// TestMemory checks that the reference implementation passes both conformance suites.
func TestMemory(t *testing.T) {
	t.Run("watcher", func(t *testing.T) {
		RunWatcher(t, func(t *testing.T) WatcherHarness {
			m := NewMemory()
			var epoch uint64
			return WatcherHarness{
				Watcher: m,
				Start: func(h lease.Holder) {
					epoch++
					if _, err := m.Acquire(t.Context(), h, epoch); err != nil {
						t.Fatal(err)
					}
				},
				Kill:           m.Expire,
				SetPartitioned: m.SetPartitioned,
			}
		})
	})
	t.Run("acquirer", func(t *testing.T) {
		RunAcquirer(t, func(t *testing.T) AcquirerHarness {
			m := NewMemory()
			return AcquirerHarness{Acquirer: m, Watcher: m, Expire: m.Expire, SetPartitioned: m.SetPartitioned}
		})
	})
}
