package wal

import (
	"bytes"
	"errors"
	"runtime"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// slowFS holds up reads of open segments until it is told to go on.
type slowFS struct {
	FS
	reading, goOn chan struct{}
}

func (s *slowFS) OpenDurable(name string) (File, error) {
	f, err := s.FS.OpenDurable(name)
	return slowFile{f, s}, err
}

type slowFile struct {
	File
	fs *slowFS
}

func (f slowFile) ReadAt(p []byte, off int64) (int, error) {
	if f.fs.reading != nil {
		f.fs.reading <- struct{}{}
		<-f.fs.goOn
	}
	return f.File.ReadAt(p, off)
}

// TestReadBeside: while one reads, the writer goes on, and what is read is
// neither recycled nor closed.
func TestReadBeside(t *testing.T) {
	ends := map[string]func(l *Log) error{
		"cut":     func(l *Log) error { return l.Cut(l.LastIndex(), 1) },
		"restart": func(l *Log) error { return l.Restart(1000, 2) },
		"close":   func(l *Log) error { return l.Close() },
	}
	for name, end := range ends {
		t.Run(name, func(t *testing.T) {
			fs := &slowFS{FS: VFS(vfs.NewMem())}
			fs.MkdirAll("log", 0o755)
			l := mustOpen(t, fs, "log")
			defer l.Close()
			add := func(n int) {
				for range n {
					i := l.LastIndex() + 1
					if err := l.Append(State{Term: 1}, []Entry{{Term: 1, Index: i, Data: bytes.Repeat([]byte{byte(i)}, 9000)}}); err != nil {
						t.Fatal(err)
					}
				}
			}
			add(3)
			fs.reading, fs.goOn = make(chan struct{}), make(chan struct{})
			type answer struct {
				entries []Entry
				err     error
			}
			read := make(chan answer, 1)
			go func() {
				entries, err := l.Entries(2, 4, 1<<20)
				read <- answer{entries, err}
			}()
			<-fs.reading
			add(30)
			ended := make(chan error, 1)
			go func() { ended <- end(l) }()
			if name != "close" {
				for l.FirstIndex() == 1 {
					runtime.Gosched()
				}
			}
			if name == "cut" {
				add(30) // would write over a segment that was recycled
			}
			close(fs.goOn)
			a := <-read
			if a.err != nil || len(a.entries) != 2 {
				t.Fatalf("read %d entries, %v", len(a.entries), a.err)
			}
			for _, e := range a.entries {
				if !bytes.Equal(e.Data, bytes.Repeat([]byte{byte(e.Index)}, 9000)) {
					t.Fatalf("entry %d changed while it was read", e.Index)
				}
			}
			if err := <-ended; err != nil {
				t.Fatal(err)
			}
			if _, err := l.Entries(2, 3, 1); err == nil || name == "close" && !errors.Is(err, ErrClosed) {
				t.Fatalf("afterwards: %v", err)
			}
		})
	}
}

func TestHeldBytes(t *testing.T) {
	fs := VFS(vfs.NewMem())
	fs.MkdirAll("log", 0o755)
	l := mustOpen(t, fs, "log")
	defer l.Close()
	expect := func(want int64) {
		t.Helper()
		if got := l.HeldBytes(); got != want {
			t.Fatalf("%d bytes, want %d", got, want)
		}
	}
	expect(0)
	for i := uint64(1); i <= 20; i++ {
		if err := l.Append(State{Term: 1}, []Entry{{Term: 1, Index: i, Data: make([]byte, 14_000)}}); err != nil {
			t.Fatal(err)
		}
	}
	expect(l.segments[0].size + 6*testSegment) // two entries in the first, three in others
	if err := l.Cut(8, 1); err != nil {
		t.Fatal(err)
	}
	expect(4 * testSegment)
	if err := l.Restart(100, 2); err != nil {
		t.Fatal(err)
	}
	expect(0)
}
