package pebblekv

import (
	"errors"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/ledger/kv"
)

var testKey = []byte{kv.PrefixName, 'x'}

func mustOpen(t *testing.T, opts Options) *Storage {
	t.Helper()
	s, err := Open(opts)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// openWithValue returns an in-memory Storage that maps testKey to "value", and the options to reopen it.
func openWithValue(t *testing.T) (*Storage, Options) {
	t.Helper()
	opts := Options{FS: vfs.NewMem(), Dir: "state"}
	s := mustOpen(t, opts)
	w := kv.WriteSet{State: new(kv.Buffer), IDs: new(kv.Buffer)}
	w.State.Add(testKey, []byte("value"))
	if err := s.Write(t.Context(), &w); err != nil {
		t.Fatal(err)
	}
	return s, opts
}

// TestSnapshotAfterInterruptedOpen checks that a snapshot is intact if the previous Open crashed between
// removing Pebble's old WAL file and creating the next.
func TestSnapshotAfterInterruptedOpen(t *testing.T) {
	s, opts := openWithValue(t)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	names, err := opts.FS.List(opts.Dir)
	for _, name := range names {
		if strings.HasSuffix(name, ".log") {
			err = errors.Join(err, opts.FS.Remove(opts.FS.PathJoin(opts.Dir, name)))
		}
	}
	if err != nil {
		t.Fatal(err)
	}

	s = mustOpen(t, opts)
	defer s.Close()
	if err := s.Snapshot("copy"); err != nil {
		t.Fatal(err)
	}
	var value []byte
	err = View("copy", opts.FS, func(s *Storage) (err error) {
		value, err = s.Get(testKey)
		return err
	})
	if err != nil || string(value) != "value" {
		t.Errorf("got %q, %v; want the value", value, err)
	}
}
