package pebblekv

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/quipudb/quipu/internal/ledger/kv"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// TestInterruptedRewrite checks that the table that forces a rewrite hides nothing and causes no work, if a crash
// leaves it in the database.
func TestInterruptedRewrite(t *testing.T) {
	s, opts := openWithValue(t)
	forceRewrite := func(w *sstable.Writer) error { return w.RangeKeyDelete(kv.NameData.Start, kv.NameData.End) }
	if err := errors.Join(s.ingestTable(t.Context(), forceRewrite), s.Close()); err != nil {
		t.Fatal(err)
	}
	s = mustOpen(t, opts)
	defer s.Close()
	var values string
	err := s.Scan(kv.NameData, func(_, value []byte) error { values += string(value); return nil })
	if err != nil || values != "value" {
		t.Errorf("got %q, %v; want the value", values, err)
	}
	poll.Until(t, "Compact to finish", func() bool {
		more, err := s.Compact(t.Context(), true /* exhaustive */)
		if err != nil {
			t.Fatal(err)
		}
		return !more
	})
	if n := s.Compactions(); n > 0 {
		t.Errorf("got %d compactions without garbage", n)
	}
}
