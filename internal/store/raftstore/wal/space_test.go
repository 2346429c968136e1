package wal

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// TestRecycles: a steady load with cuts makes no new files.
func TestRecycles(t *testing.T) {
	fs := VFS(vfs.NewMem())
	fs.MkdirAll("log", 0o755)
	l := mustOpen(t, fs, "log")
	defer l.Close()
	for i := uint64(1); i <= 2000; i++ {
		if err := l.Append(State{Term: 1}, []Entry{{Term: 1, Index: i, Data: make([]byte, 3000)}}); err != nil {
			t.Fatal(err)
		}
		if i%20 == 0 {
			if err := l.Cut(i-1, 1); err != nil {
				t.Fatal(err)
			}
		}
	}
	names, _ := fs.List("log")
	if len(names) > 8 {
		t.Fatalf("the folder holds %v", names)
	}
}

// TestGrows: the first segments are small, so that the next is ready before one
// is full; then they have the usual size.
func TestGrows(t *testing.T) {
	fs := VFS(vfs.NewMem())
	fs.MkdirAll("log", 0o755)
	opts := testOptions(fs)
	opts.SegmentBytes = 8 << 20
	l, err := Open("log", opts)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	for i := uint64(1); i <= 200; i++ {
		if err := l.Append(State{Term: 1}, []Entry{{Term: 1, Index: i, Data: make([]byte, 100_000)}}); err != nil {
			t.Fatal(err)
		}
	}
	var sizes []int64
	for _, s := range l.segments {
		sizes = append(sizes, s.size)
	}
	first := int64(smallBytes + 2*BlockBytes) // its header, and room for a torn end
	if want := []int64{first, 8 * first, 8 << 20, 8 << 20, 8 << 20}; !slices.Equal(sizes, want) {
		t.Fatalf("segments of %d, want %d", sizes, want)
	}
}

// TestNoSpace: where no segment can be made Reserve says so before anything is
// written, and the log goes on when there is room.
func TestNoSpace(t *testing.T) {
	mem := vfs.NewMem()
	fs := VFS(mem)
	fs.MkdirAll("log", 0o755)
	opts := testOptions(fs)
	opts.FloorBytes = 1 << 20
	mem.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 10 << 20, TotalBytes: 20 << 20})
	l, err := Open("log", opts)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	mem.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1 << 20, TotalBytes: 20 << 20})
	data := make([]byte, 10_000)
	for i := uint64(1); ; i++ {
		if err = l.Reserve(len(data)); err != nil {
			break
		}
		if err := l.Append(State{Term: 1}, []Entry{{Term: 1, Index: i, Data: data}}); err != nil {
			t.Fatalf("append after a successful Reserve: %v", err)
		}
	}
	if !errors.Is(err, ErrNoSpace) {
		t.Fatalf("got %v", err)
	}
	last := l.LastIndex()
	mem.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 10 << 20, TotalBytes: 20 << 20})
	if err := l.Reserve(len(data)); err != nil {
		t.Fatalf("with room again: %v", err)
	}
	if err := l.Append(State{Term: 1}, []Entry{{Term: 1, Index: last + 1, Data: data}}); err != nil {
		t.Fatal(err)
	}
}

// TestOpenOnFullDisk: a log whose last segment is full, without a spare one, on
// a disk below the floor. It is opened, also after a crash, and takes what a
// member has to write to start, and votes; other entries are refused before
// anything is written.
func TestOpenOnFullDisk(t *testing.T) {
	for _, crashed := range []bool{false, true} {
		t.Run(fmt.Sprint("crashed=", crashed), func(t *testing.T) {
			mem := vfs.NewMem()
			fs := VFS(mem)
			fs.MkdirAll("log", 0o755)
			opts := testOptions(fs)
			opts.FloorBytes = 1 << 20
			room := func(bytes uint64) {
				mem.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: bytes, TotalBytes: 20 << 20})
			}
			room(10 << 20)
			l, err := Open("log", opts)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { l.Close() }()
			room(1 << 20)
			m := &model{base: 1}
			add := func(bytes int) error {
				e := []Entry{{Term: 1, Index: m.last() + 1, Data: make([]byte, bytes)}}
				if err := l.Append(State{Term: 1}, e); err != nil {
					return err
				}
				m.append(State{Term: 1}, e)
				return nil
			}
			for l.Reserve(7000) == nil {
				if err := add(7000); err != nil {
					t.Fatal(err)
				}
			}
			for l.off < l.active().size {
				if err := add(10); err != nil {
					t.Fatal(err)
				}
			}
			stop := func() {
				if !crashed {
					if err := l.MarkDurable(); err != nil {
						t.Fatal(err)
					}
				}
				l.Close()
			}
			for life := range 10 {
				stop()
				again, err := Open("log", opts)
				if err != nil {
					t.Fatalf("life %d: %v", life, err)
				}
				l = again
				for range 3 {
					if err := l.Reserve(1000); err != nil {
						t.Fatalf("life %d: reserve a small entry: %v", life, err)
					}
					if err := add(50); err != nil {
						t.Fatalf("life %d: a small entry: %v", life, err)
					}
				}
				if err := l.Reserve(100_000); !errors.Is(err, ErrNoSpace) {
					t.Fatalf("life %d: reserve a large entry: %v", life, err)
				}
				// A follower reserves nothing: its log must not take the space below
				// the floor either, however small the entries are.
				for err = nil; err == nil; {
					err = add(50)
				}
				if !errors.Is(err, ErrNoSpace) {
					t.Fatalf("life %d: entries without end: %v", life, err)
				}
				for range 100 { // votes and the beginnings of terms
					if err := l.Append(m.state, []Entry{{Term: 1, Index: m.last() + 1}}); err != nil {
						t.Fatalf("life %d: an empty entry: %v", life, err)
					}
					m.append(m.state, []Entry{{Term: 1, Index: m.last() + 1}})
				}
				if err := m.check(l); err != nil {
					t.Fatalf("life %d: %v", life, err)
				}
			}
			if err := l.Restart(1000, 3); err != nil {
				t.Fatalf("restart: %v", err)
			}
			room(10 << 20)
			if err := l.Reserve(100_000); err != nil {
				t.Fatalf("with room again: %v", err)
			}
		})
	}
}

// TestNoRoomAtAll: the error says how much space is missing.
func TestNoRoomAtAll(t *testing.T) {
	mem := vfs.NewMem()
	fs := VFS(mem)
	fs.MkdirAll("log", 0o755)
	mem.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1000, TotalBytes: 20 << 20})
	_, err := Open("log", testOptions(fs))
	if !errors.Is(err, ErrNoSpace) || !strings.Contains(err.Error(), "1000 bytes are free") {
		t.Fatalf("got %v", err)
	}
}

// TestLargeEntryRefused: an entry for which there is no room does not cost the
// segment that was prepared for others.
func TestLargeEntryRefused(t *testing.T) {
	mem := vfs.NewMem()
	fs := VFS(mem)
	fs.MkdirAll("log", 0o755)
	opts := testOptions(fs)
	opts.FloorBytes = 1 << 20
	mem.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 10 << 20, TotalBytes: 20 << 20})
	l, err := Open("log", opts)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if err := l.waitPrepared(testSegment); err != nil {
		t.Fatal(err)
	}
	mem.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1 << 20, TotalBytes: 20 << 20})
	if err := l.Reserve(10 * testSegment); !errors.Is(err, ErrNoSpace) {
		t.Fatalf("reserve a large entry: %v", err)
	}
	for i := uint64(1); i <= 6; i++ { // more than the first segment holds
		if err := l.Reserve(10_000); err != nil {
			t.Fatalf("entry %d: %v", i, err)
		}
		if err := l.Append(State{Term: 1}, []Entry{{Term: 1, Index: i, Data: make([]byte, 10_000)}}); err != nil {
			t.Fatalf("entry %d: %v", i, err)
		}
	}
}

// TestSpareGone: a spare segment that somebody removed is no reason to refuse.
func TestSpareGone(t *testing.T) {
	fs := VFS(vfs.NewMem())
	fs.MkdirAll("log", 0o755)
	l := mustOpen(t, fs, "log")
	defer l.Close()
	next := uint64(1)
	fill := func() {
		for range 200 {
			if err := l.Reserve(1000); err != nil {
				t.Fatal(err)
			}
			if err := l.Append(State{Term: 1}, []Entry{{Term: 1, Index: next, Data: make([]byte, 1000)}}); err != nil {
				t.Fatal(err)
			}
			next++
		}
	}
	fill()
	if err := l.Cut(next-5, 1); err != nil {
		t.Fatal(err)
	}
	names, _ := fs.List("log")
	gone := 0
	for _, name := range names {
		if strings.HasSuffix(name, spareExt) {
			fs.Remove(fs.PathJoin("log", name))
			gone++
		}
	}
	if gone == 0 {
		t.Fatalf("no spare segment in %v", names)
	}
	fill()
}
