package raftstore

import (
	"context"
	"slices"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store"
)

// own reads what this node holds itself, whatever the others have.
type own Store

func (s *Store) own() *own { return (*own)(s) }

// Stale implements store.Store.
func (s *Store) Stale() (store.Reader, time.Duration) {
	age := s.age()
	return s.own(), age
}

// age returns how old at most the state is that this node shows.
func (s *Store) age() time.Duration {
	if s.only.Load() || s.cfg.Transport == nil {
		return 0
	}
	now := s.cfg.Now()
	s.peers.mu.Lock()
	f := s.peers.fresh
	s.peers.mu.Unlock()
	if s.reads.holds(&f) {
		f.at = f.sentAt
	}
	if f.at.IsZero() {
		// No leader was heard since the start. All that was acknowledged before the
		// last entry was stamped is here.
		s.parts.RLock()
		f.at = time.UnixMilli(s.ledger.LogTime())
		s.parts.RUnlock()
	}
	// A leader that hears no majority steps down after so many ticks. Until then another one
	// may lead already.
	return max(now.Sub(f.at), 0) + s.cfg.TickEvery*time.Duration(s.cfg.ElectionTicks)
}

// majorityAt returns since when a majority of the voters, this node among them,
// was heard.
func (p *peers) majorityAt(me uint64, now time.Time) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	heard := make([]time.Time, 0, maxVoters)
	for _, id := range p.voters {
		if id == me {
			heard = append(heard, now)
		} else {
			heard = append(heard, p.heardAt[id])
		}
	}
	slices.SortFunc(heard, func(a, b time.Time) int { return b.Compare(a) })
	return heard[len(heard)/2]
}

// errNothingYet is the answer of a node that has joined and has no state yet.
var errNothingYet = &quipu.Error{Code: quipu.CodeNotReady, Message: "this node has joined its cluster and holds nothing yet"}

// holding reads from the ledger, unless it is that of a node that has joined and
// holds nothing yet.
func holding[T any](o *own, read func(*ledger.Ledger) (T, error)) (T, error) {
	o.parts.RLock()
	defer o.parts.RUnlock()
	if applied, _ := o.ledger.Applied(); applied == 0 {
		var none T
		return none, errNothingYet
	}
	return read(o.ledger)
}

// TryRead implements store.Reader.
func (o *own) TryRead(ops []quipu.Op, results []quipu.Result) bool {
	o.parts.RLock()
	defer o.parts.RUnlock()
	applied, _ := o.ledger.Applied()
	return applied > 0 && o.ledger.TryRead(o.clock.stamp(), ops, results)
}

// Read implements store.Reader.
func (o *own) Read(ctx context.Context, ops []quipu.Op, results []quipu.Result) error {
	_, err := holding(o, func(l *ledger.Ledger) (struct{}, error) {
		return struct{}{}, l.Read(ctx, o.clock.stamp(), ops, results)
	})
	return err
}

// List implements store.Reader.
func (o *own) List(ctx context.Context, req store.ListRequest) (store.ListPage, error) {
	return holding(o, func(l *ledger.Ledger) (store.ListPage, error) { return l.List(ctx, req) })
}

// Size implements store.Reader.
func (o *own) Size(ctx context.Context, tenant string) (int64, error) {
	return holding(o, func(l *ledger.Ledger) (int64, error) { return l.Size(ctx, tenant) })
}

// Random implements store.Reader.
func (o *own) Random(ctx context.Context, tenant string) (name string, ok bool, err error) {
	name, err = holding(o, func(l *ledger.Ledger) (name string, err error) {
		name, ok, err = l.Random(ctx, tenant)
		return name, err
	})
	return name, ok, err
}
