// Package tablestoretest holds a driver of a foreign database to what counting needs of
// it: the conformance suite of stores, with package tablestore over the driver. A
// driver's own test calls Run, beside tabletest.
package tablestoretest

import (
	"context"
	"crypto/rand"
	"sync"
	"testing"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/storetest"
	"github.com/quipudb/quipu/internal/store/tablestore"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Run holds tenants of both modes to the contract. open returns a way of its own to one
// database, which all cases share; slow asks for a part of each case.
func Run(t *testing.T, slow bool, open func(t *testing.T) table.Table) {
	for column, mode := range map[string]tablestore.Mode{"table spread": tablestore.Spread, "table strict": tablestore.Strict} {
		t.Run(mode.String(), func(t *testing.T) {
			storetest.RunTableStore(t, column, func(t *testing.T, cfg storetest.Config) *storetest.Subject {
				place := rand.Text()
				start := func() store.Store {
					s, err := tablestore.Open(context.Background(), In(place, open(t)), tablestore.Config{
						Node: "n1", Now: cfg.Now, Window: cfg.RequestIDRetention, SkewAllowance: cfg.MaxClockSkew,
					})
					if err != nil {
						t.Fatal(err)
					}
					t.Cleanup(func() {
						if err := s.Close(); err != nil {
							t.Error(err)
						}
					})
					if mode == tablestore.Strict {
						return &strict{Store: s, t: t}
					}
					return s
				}
				subject := &storetest.Subject{Store: start(), Slow: slow, Durable: true}
				// The former life goes on until the end of the test, as one does that nobody
				// could stop.
				subject.Restart = func() { subject.Store = start() }
				return subject
			})
		})
	}
}

// strict makes every tenant strict before the first write to it.
type strict struct {
	*tablestore.Store
	t      *testing.T
	chosen sync.Map
}

func (s *strict) Submit(b *store.Batch, done func(*store.Batch)) {
	for i := range b.Records {
		op := &b.Records[i].Op
		tenant := op.Tenant
		if _, known := s.chosen.Load(tenant); known || op.Kind.IsRead() && op.Options == nil || tenant == "" || quipu.IsReserved(tenant) {
			continue
		}
		if err := s.SetMode(context.Background(), tenant, tablestore.Strict); err != nil {
			s.t.Errorf("tenant %q: %v", tenant, err)
		}
		s.chosen.Store(string([]byte(tenant)), true)
	}
	s.Store.Submit(b, done)
}
