package storetest

import (
	"sync"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/store"
)

// lossyStore simulates an unreliable network between a follower and its leader. It delivers every
// batch three times: with a sequence number that is too high (as if the previous batch had been lost),
// normally, and as a duplicate (as if the result had been lost). The caller receives the cached
// results of the duplicate.
type lossyStore struct {
	*Subject
	t           *testing.T
	incarnation [16]byte

	mu  sync.Mutex
	seq uint64
}

var _ store.Store = (*lossyStore)(nil)

func newLossyStore(t *testing.T, s *Subject) *lossyStore {
	l := &lossyStore{Subject: s, t: t, incarnation: [16]byte{'l', 'o', 's', 's', 'y'}}
	if err := s.Begin("lossy", l.incarnation); err != nil {
		t.Fatal(err)
	}
	return l
}

// Submit implements store.Store.
func (l *lossyStore) Submit(b *store.Batch, done func(*store.Batch)) {
	l.mu.Lock()
	l.seq++
	for _, delivery := range []struct {
		seq  uint64
		want store.ApplyStatus
	}{{l.seq + 1, store.Gap}, {l.seq, store.Applied}, {l.seq, store.Duplicate}} {
		b.Results = b.Results[:0]
		status, err := l.Apply(l.incarnation, delivery.seq, b)
		if err != nil || status != delivery.want {
			l.t.Errorf("batch %d after batch %d: got %v, %v; want %v", delivery.seq, l.seq-1, status, err, delivery.want)
			b.Code = quipu.CodeUnknown
			break
		}
	}
	l.mu.Unlock()
	done(b)
}
