package lsm

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quipudb/quipu/internal/invariants"
	"github.com/quipudb/quipu/internal/tablestore/ring"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/tablestore/table/tabletest"
)

// TestViolationKeepsData plants bugs in the bookkeeping of a Store that has flushed one record, and holds another.
func TestViolationKeepsData(t *testing.T) {
	bugs := map[string]func(s *Store) error{
		"a root frees an unflushed record": func(s *Store) error { return s.commitRoot(2) },
		"the root is deleted":              func(s *Store) error { return s.blobs.delete([]table.BlobID{s.blobs.root.ID}) },
		"an sstable is deleted before the next root": func(s *Store) error {
			var ids []table.BlobID
			for path, blob := range s.blobs.rootTables {
				s.blobs.removeTable(path)
				ids = append(ids, blob.ID)
			}
			return s.blobs.delete(ids)
		},
	}
	for name, bug := range bugs {
		t.Run(name, func(t *testing.T) {
			resources := NewResources(1, 1<<20, 1<<20)
			defer resources.Close()
			cfg := Config{
				Blobs: tabletest.NewMemory(table.Layout{Shards: 1}).Connect(nil), Resources: resources,
				Fence: table.Fence{Epoch: 1}, Logger: slog.New(slog.DiscardHandler),
			}
			cfg.Commit = func(_ context.Context, c ring.Checkpoint) error {
				cfg.Checkpoint = c
				return nil
			}
			s := mustOpen(t, cfg)
			defer s.Close()
			var record pebble.Batch
			put(&record, []byte("key"), []byte("value"))
			err := s.Apply(record.Repr(), 1)
			s.requestFlush()
			flushed, _ := s.freezeIfDue(false /* periodic */)
			if err := errors.Join(err, s.flush(flushed), s.Apply(record.Repr(), 2)); err != nil {
				t.Fatal(err)
			}

			if err := bug(s); !errors.Is(err, invariants.ErrViolated) {
				t.Errorf("got error %v, want a violation", err)
			}
			if got := cfg.Checkpoint.Offset; got != 1 {
				t.Errorf("got a checkpoint at offset %d, want 1", got)
			}
			cfg.Fence.Epoch++
			successor := mustOpen(t, cfg)
			defer successor.Close()
			value, closer, err := successor.db.Get([]byte("key"))
			if err != nil || string(value) != "value" {
				t.Fatalf("the next owner reads %q, %v; want the flushed value", value, err)
			}
			closer.Close()
		})
	}
}

func mustOpen(t *testing.T, cfg Config) *Store {
	t.Helper()
	s, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	return s
}
