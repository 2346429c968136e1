package storetest

import (
	"context"
	"time"

	"github.com/quipudb/quipu/internal/store"
)

// testStaleReads checks that the Stale reader reflects every write that the store acknowledged, both
// immediately and after WhenCurrent.
func testStaleReads(h *harness) {
	base := h.store
	h.store = staleStore{base}
	testLists(h)
	h.doAndCompare(inTenant("_node", deleteOp("survivor"))) // left over from testLists
	h.store = currentStore{staleStore{base}, h}
	testLists(h)
}

// staleStore redirects the methods of store.Reader to the store's Stale reader.
type staleStore struct{ store.Store }

func (s staleStore) reader() store.Reader {
	r, _ := s.Stale()
	return r
}

func (s staleStore) TryRead(ops []store.Op, results []store.Result) bool {
	return s.reader().TryRead(ops, results)
}

func (s staleStore) Read(ctx context.Context, ops []store.Op, results []store.Result) error {
	return s.reader().Read(ctx, ops, results)
}

func (s staleStore) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	return s.reader().List(ctx, req)
}

func (s staleStore) Size(ctx context.Context, tenant string) (int64, error) {
	return s.reader().Size(ctx, tenant)
}

func (s staleStore) Random(ctx context.Context, tenant string) (string, bool, error) {
	return s.reader().Random(ctx, tenant)
}

// currentStore is a staleStore that waits for WhenCurrent before each TryRead.
type currentStore struct {
	staleStore
	h *harness
}

// TryRead implements store.Reader.
func (c currentStore) TryRead(ops []store.Op, results []store.Result) bool {
	done := make(chan error, 2)
	c.WhenCurrent(time.Minute, func(err error) { done <- err })
	if err := <-done; err != nil {
		c.h.Errorf("WhenCurrent: %v", err)
	}
	if _, age := c.Stale(); age < 0 {
		c.h.Errorf("Stale: got age %v, want at least 0", age)
	}
	return c.staleStore.TryRead(ops, results)
}
