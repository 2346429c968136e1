package pebblekv

import (
	"errors"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/ledger/kv"
)

// TestSnapshotAfterInterruptedOpen checks that a snapshot is intact if the previous Open crashed between
// removing Pebble's old WAL file and creating the next.
func TestSnapshotAfterInterruptedOpen(t *testing.T) {
	opts := Options{FS: vfs.NewMem(), Dir: "state"}
	s, err := Open(opts)
	if err != nil {
		t.Fatal(err)
	}
	key, w := []byte{kv.PrefixName, 'x'}, kv.WriteSet{State: new(kv.Buffer), IDs: new(kv.Buffer)}
	w.State.Add(key, []byte("value"))
	if err := errors.Join(s.Write(t.Context(), &w), s.Close()); err != nil {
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

	if s, err = Open(opts); err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := s.Snapshot("copy"); err != nil {
		t.Fatal(err)
	}
	var value []byte
	err = View("copy", opts.FS, func(s *Storage) (err error) {
		value, err = s.Get(key)
		return err
	})
	if err != nil || string(value) != "value" {
		t.Errorf("got %q, %v; want the value", value, err)
	}
}
