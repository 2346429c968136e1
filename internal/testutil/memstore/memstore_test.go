package memstore_test

import (
	"sync/atomic"
	"testing"

	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
	"github.com/quipudb/quipu/internal/testutil/storetest"
)

// TestConformance checks that the store passes the storetest suite.
func TestConformance(t *testing.T) {
	storetest.Run(t, func(_ *testing.T, cfg storetest.Config) *storetest.Subject {
		var fault atomic.Int32
		s := memstore.New(memstore.Config{
			Settings: cfg.Settings(), Now: cfg.Now, Evaluator: cfg.Evaluator,
			Fault: func(*store.Batch) memstore.Fault { return memstore.Fault(fault.Swap(int32(memstore.NoFault))) },
		})
		s.SetVersion(cfg.Version)
		return &storetest.Subject{
			Store: s,
			Begin: func(node string, incarnation [16]byte) error { s.Begin(node, incarnation); return nil },
			Apply: func(incarnation [16]byte, sequence uint64, b *store.Batch) (store.ApplyStatus, error) {
				return s.Apply(incarnation, sequence, b), nil
			},
			Inject: func(f storetest.Fault) {
				fault.Store(int32(map[storetest.Fault]memstore.Fault{
					storetest.FailBefore: memstore.FailBefore, storetest.LoseResult: memstore.LoseResult,
				}[f]))
			},
			Restart: func() {},
			Upgrade: func() error { s.SetVersion(store.LatestVersion); return nil },
		}
	})
}
