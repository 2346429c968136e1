package leasetest

import (
	"testing"

	"github.com/quipudb/quipu/internal/lease"
)

func TestMemory(t *testing.T) {
	t.Run("watcher", func(t *testing.T) {
		Watcher(t, func(t *testing.T) Service {
			m, epoch := NewMemory(), uint64(0)
			return Service{
				Watcher: m,
				Live: func(h lease.Holder) {
					epoch++
					if _, err := m.Take(t.Context(), h, epoch); err != nil {
						t.Fatal(err)
					}
				},
				Kill: m.Expire,
				Cut:  m.Cut,
			}
		})
	})
	t.Run("keeper", func(t *testing.T) {
		Keeper(t, func(t *testing.T) KeeperService {
			m := NewMemory()
			return KeeperService{Keeper: m, Watcher: m, Expire: m.Expire, Cut: m.Cut}
		})
	})
}
