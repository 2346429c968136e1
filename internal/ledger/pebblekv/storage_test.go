package pebblekv

import (
	"errors"
	"maps"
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

// TestRangeViewIsLive checks a view before and after each kind of change.
func TestRangeViewIsLive(t *testing.T) {
	prefix := string(kv.NumberKey(kv.PrefixOpaque, 1)) // the family that every kind of change can reach
	buffer := func(pairs map[string]string) *kv.Buffer {
		buf := new(kv.Buffer)
		for key, value := range pairs {
			buf.Add([]byte(prefix+key), []byte(value))
		}
		return buf
	}
	write := func(s *Storage, pairs map[string]string) error {
		return s.Write(t.Context(), &kv.WriteSet{State: new(kv.Buffer), IDs: buffer(pairs)})
	}
	for name, test := range map[string]struct {
		change func(*Storage) error
		want   map[string]string
	}{
		"write": {
			func(s *Storage) error { return write(s, map[string]string{"b": "new", "c": "changed"}) },
			map[string]string{"a": "", "b": "new", "c": "changed"},
		},
		"delete": {
			func(s *Storage) error { return s.Delete(t.Context(), buffer(map[string]string{"c": ""})) },
			map[string]string{"a": ""},
		},
		"purge": {func(s *Storage) error { return s.purgeIDs(t.Context(), Retention{FirstGeneration: 2}) }, nil},
	} {
		t.Run(name, func(t *testing.T) {
			s := mustOpen(t, Options{FS: vfs.NewMem(), Dir: "state"})
			defer s.Close()
			expect := func(view kv.RangeView, want map[string]string) {
				t.Helper()
				got := make(map[string]string)
				next, err := view.Scan(func(key, value []byte) bool {
					got[string(key[len(prefix):])] = string(value)
					return value != nil // an empty value must not look like a deletion
				})
				if err != nil || string(next) != prefix+"d" || !maps.Equal(got, want) {
					t.Errorf("got %q, next %q, %v; want %q", got, next, err, want)
				}
			}
			if err := write(s, map[string]string{"a": "", "c": "old", "d": "beyond the limit"}); err != nil {
				t.Fatal(err)
			}
			view, err := s.FetchRange(t.Context(), kv.Family(kv.PrefixOpaque), 2)
			if err != nil {
				t.Fatal(err)
			}
			defer view.Close()
			expect(view, map[string]string{"a": "", "c": "old"})
			if err := test.change(s); err != nil {
				t.Fatal(err)
			}
			expect(view, test.want)
		})
	}
}

func TestLargeRangeIsNotCopied(t *testing.T) {
	s, _ := openWithValue(t)
	defer s.Close()
	w := kv.WriteSet{State: new(kv.Buffer), IDs: new(kv.Buffer)}
	w.State.Add([]byte{kv.PrefixName, 'y'}, make([]byte, maxCopiedBytes))
	w.State.Add([]byte{kv.PrefixName, 'z'}, []byte("small"))
	if err := s.Write(t.Context(), &w); err != nil {
		t.Fatal(err)
	}
	view, err := s.FetchRange(t.Context(), kv.Family(kv.PrefixName), 10)
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	if view.(*rangeView).pairs != nil {
		t.Error("the view holds a copy")
	}
	var names string
	next, err := view.Scan(func(key, _ []byte) bool {
		names += string(key[1:])
		return true
	})
	if names != "xyz" || next != nil || err != nil {
		t.Errorf("got %q, next %q, %v; want xyz", names, next, err)
	}
}
