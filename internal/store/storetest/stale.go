package storetest

import (
	"context"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// staleReads: all that was acknowledged through a store is in its stale answers at
// once, and all that was acknowledged anywhere when WhenCurrent says so.
func staleReads(w *world) {
	way := w.store
	w.store = stale{way}
	lists(w)
	w.do(of("_node", remove("kept"))) // as it was
	w.store = current{stale{way}, w}
	lists(w)
}

// stale answers all reads as they may be stale.
type stale struct{ store.Store }

func (s stale) reader() store.Reader {
	r, _ := s.Stale()
	return r
}

// TryRead implements store.Reader, and so do the others.
func (s stale) TryRead(ops []quipu.Op, results []quipu.Result) bool {
	return s.reader().TryRead(ops, results)
}

func (s stale) Read(ctx context.Context, ops []quipu.Op, results []quipu.Result) error {
	return s.reader().Read(ctx, ops, results)
}

func (s stale) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	return s.reader().List(ctx, req)
}

func (s stale) Size(ctx context.Context, tenant string) (int64, error) {
	return s.reader().Size(ctx, tenant)
}

func (s stale) Random(ctx context.Context, tenant string) (string, bool, error) {
	return s.reader().Random(ctx, tenant)
}

// current waits before it reads.
type current struct {
	stale
	w *world
}

// TryRead implements store.Reader.
func (c current) TryRead(ops []quipu.Op, results []quipu.Result) bool {
	ended := make(chan error, 2)
	c.WhenCurrent(time.Minute, func(err error) { ended <- err })
	if err := <-ended; err != nil {
		c.w.Errorf("the store can't tell what is current: %v", err)
	}
	if _, age := c.Stale(); age < 0 {
		c.w.Errorf("the answers are %v old", age)
	}
	return c.stale.TryRead(ops, results)
}
