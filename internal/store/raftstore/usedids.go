package raftstore

import (
	"context"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store"
)

// UsedIDs implements store.RequestIDs.
func (s *Store) UsedIDs(ctx context.Context, cursor string, limit int) (store.UsedPage, error) {
	if err := s.waitCurrent(ctx); err != nil {
		return store.UsedPage{}, err
	}
	return holding(s.own(), func(l *ledger.Ledger) (store.UsedPage, error) { return l.UsedIDs(ctx, cursor, limit) })
}

// Remember implements store.RequestIDs.
func (s *Store) Remember(ctx context.Context, ids []store.UsedID) (fresh int, err error) {
	if s.version() < ledger.VersionRemember {
		return 0, &quipu.Error{Code: quipu.CodeNotReady, Message: "some members of the cluster run an older program, which can't take request ids from elsewhere"}
	}
	if s.changesAhead() {
		return 0, &quipu.Error{Code: quipu.CodeBusy}
	}
	return store.SubmitUsed(ctx, s, ids)
}
