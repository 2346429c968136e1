package wal

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// TestDamage flips a bit in every block of a closed log and cuts files short:
// each is either found, naming file and offset, or loses nothing.
func TestDamage(t *testing.T) {
	mem := vfs.NewMem()
	fs := VFS(mem)
	fs.MkdirAll("log", 0o755)
	l, m := mustOpen(t, fs, "log"), &model{base: 1}
	s := &script{rng: rand.New(rand.NewPCG(7, 7)), term: 1}
	for range 60 {
		st, entries := s.batch(m)
		if err := l.Append(st, entries); err != nil {
			t.Fatal(err)
		}
		m.append(st, entries)
	}
	if err := l.MarkDurable(); err != nil {
		t.Fatal(err)
	}
	segments := append([]*segment(nil), l.segments...)
	end := l.off
	l.Close()
	found := 0
	for i, seg := range segments {
		limit := seg.size
		if i == len(segments)-1 {
			limit = end
		}
		for off := int64(0); off < limit; off += BlockBytes {
			for _, at := range []int64{off + 3, off + 33, off + 50, off + BlockBytes - 1} {
				c := vfs.NewMem()
				vfs.Clone(mem, c, "log", "log")
				f, _ := c.Open(seg.name)
				b := make([]byte, 1)
				f.ReadAt(b, at)
				f.Close()
				writeAt(t, c, seg.name, []byte{b[0] ^ 0x40}, at)
				got, err := Open("log", testOptions(VFS(c)))
				var damage *DamageError
				switch {
				case errors.As(err, &damage):
					found++
					if damage.File != seg.name || damage.Offset > at {
						t.Fatalf("a bit flipped in %s at %d was reported as %v", seg.name, at, damage)
					}
				case err != nil:
					t.Fatalf("a bit flipped in %s at %d: %v", seg.name, at, err)
				default:
					if err := m.check(got); err != nil {
						t.Fatalf("a bit flipped in %s at %d lost: %v", seg.name, at, err)
					}
					got.Close()
				}
			}
		}
	}
	if found == 0 {
		t.Fatal("no damage was found")
	}
	t.Run("missing segment", func(t *testing.T) {
		if len(segments) < 3 {
			t.Fatalf("%d segments", len(segments))
		}
		c := vfs.NewMem()
		vfs.Clone(mem, c, "log", "log")
		c.Remove(segments[1].name)
		if _, err := Open("log", testOptions(VFS(c))); err == nil || !strings.Contains(err.Error(), "missing") {
			t.Fatalf("got %v", err)
		}
	})
}

// TestStaleRecords: recycled segments are full of whole records, of the same
// sizes and at the same offsets as those that follow the last one. None counts,
// and none is taken for damage.
func TestStaleRecords(t *testing.T) {
	mem := vfs.NewCrashableMem()
	fs := VFS(mem)
	fs.MkdirAll("log", 0o755)
	root, _ := mem.OpenDir("")
	root.Sync()
	l := mustOpen(t, fs, "log")
	defer l.Close()
	for i := uint64(1); i <= 100; i++ {
		e := []Entry{{Term: 1, Index: i, Data: bytes.Repeat([]byte{byte(i)}, 5000)}}
		if err := l.Append(State{Term: 1, Commit: i - 1}, e); err != nil {
			t.Fatal(err)
		}
		if i%10 == 0 {
			if err := l.Cut(i-5, 1); err != nil {
				t.Fatal(err)
			}
		}
		after, err := Open("log", testOptions(VFS(mem.CrashClone(vfs.CrashCloneCfg{}))))
		if err != nil {
			t.Fatalf("after entry %d: %v", i, err)
		}
		if last, commit := after.LastIndex(), after.State().Commit; last != i || commit != i-1 {
			t.Fatalf("after entry %d the log ends at %d, committed %d", i, last, commit)
		}
		after.Close()
	}
}

// TestDamagedRead: what has changed on disk since it was written is not handed
// out.
func TestDamagedRead(t *testing.T) {
	mem := vfs.NewMem()
	fs := VFS(mem)
	fs.MkdirAll("log", 0o755)
	l := mustOpen(t, fs, "log")
	defer func() { l.Close() }()
	var entries []Entry
	for i := range uint64(3) {
		entries = append(entries, Entry{Term: 1, Index: i + 1, Data: bytes.Repeat([]byte{byte(i)}, 100)})
	}
	if err := l.Append(State{Term: 1}, entries); err != nil {
		t.Fatal(err)
	}
	for _, when := range []string{"as written", "reopened"} {
		p := l.places[1]
		writeAt(t, mem, p.segment.name, []byte{77}, p.off+50)
		if got, err := l.Entries(1, 2, 1<<20); err != nil || len(got) != 1 {
			t.Fatalf("%s: the entry before: %d, %v", when, len(got), err)
		}
		_, err := l.Entries(1, 4, 1<<20)
		var damage *DamageError
		if !errors.As(err, &damage) || damage.File != p.segment.name || damage.Offset != p.off {
			t.Fatalf("%s: got %v", when, err)
		}
		writeAt(t, mem, p.segment.name, []byte{1}, p.off+50)
		l.Close()
		l = mustOpen(t, fs, "log")
	}
}
