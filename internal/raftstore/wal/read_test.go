package wal

import (
	"bytes"
	"errors"
	"runtime"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// blockingFS blocks segment reads. Once its channels are set, each read signals reading and then waits
// for resume.
type blockingFS struct {
	FS
	reading, resume chan struct{}
}

func (s *blockingFS) OpenDurable(name string) (File, error) {
	f, err := s.FS.OpenDurable(name)
	return blockingFile{f, s}, err
}

type blockingFile struct {
	File
	fs *blockingFS
}

func (f blockingFile) ReadAt(p []byte, off int64) (int, error) {
	if f.fs.reading != nil {
		f.fs.reading <- struct{}{}
		<-f.fs.resume
	}
	return f.File.ReadAt(p, off)
}

// TestConcurrentRead checks that a slow read does not block the writer, and that the segment is
// neither recycled nor closed during the read.
func TestConcurrentRead(t *testing.T) {
	ops := map[string]func(l *Log) error{
		"truncate": func(l *Log) error { return l.Truncate(l.LastIndex(), 1) },
		"restart":  func(l *Log) error { return l.Restart(1000, 2) },
		"close":    func(l *Log) error { return l.Close() },
	}
	for name, op := range ops {
		t.Run(name, func(t *testing.T) {
			fs := &blockingFS{FS: VFS(vfs.NewMem())}
			fs.MkdirAll("log", 0o755)
			l := mustOpen(t, fs, "log")
			defer l.Close()
			add := func(n int) {
				for range n {
					i := l.LastIndex() + 1
					err := l.Append(State{Term: 1}, []Entry{{Term: 1, Index: i, Data: bytes.Repeat([]byte{byte(i)}, 9000)}})
					if err != nil {
						t.Fatal(err)
					}
				}
			}
			add(3)
			fs.reading, fs.resume = make(chan struct{}), make(chan struct{})
			type result struct {
				entries []Entry
				err     error
			}
			read := make(chan result, 1)
			go func() {
				entries, err := l.Entries(2, 4, 1<<20)
				read <- result{entries, err}
			}()
			<-fs.reading
			add(30)
			opErr := make(chan error, 1)
			go func() { opErr <- op(l) }()
			if name != "close" {
				for l.FirstIndex() == 1 {
					runtime.Gosched()
				}
			}
			if name == "truncate" {
				add(30) // would overwrite the segment if it had been recycled
			}
			close(fs.resume)
			got := <-read
			if got.err != nil || len(got.entries) != 2 {
				t.Fatalf("got %d entries, %v, want 2 entries", len(got.entries), got.err)
			}
			for _, e := range got.entries {
				if !bytes.Equal(e.Data, bytes.Repeat([]byte{byte(e.Index)}, 9000)) {
					t.Fatalf("entry %d changed while it was read", e.Index)
				}
			}
			if err := <-opErr; err != nil {
				t.Fatal(err)
			}
			if _, err := l.Entries(2, 3, 1); err == nil || name == "close" && !errors.Is(err, ErrClosed) {
				t.Fatalf("Entries after %s: got %v, want an error (ErrClosed after close)", name, err)
			}
		})
	}
}

func TestDiskBytes(t *testing.T) {
	fs := VFS(vfs.NewMem())
	fs.MkdirAll("log", 0o755)
	l := mustOpen(t, fs, "log")
	defer l.Close()
	expect := func(want int64) {
		t.Helper()
		if got := l.DiskBytes(); got != want {
			t.Fatalf("got %d bytes, want %d", got, want)
		}
	}
	expect(0)
	for i := uint64(1); i <= 20; i++ {
		if err := l.Append(State{Term: 1}, []Entry{{Term: 1, Index: i, Data: make([]byte, 14_000)}}); err != nil {
			t.Fatal(err)
		}
	}
	expect(l.segments[0].size + 6*testSegmentBytes) // the first segment fits two entries, the others three
	if err := l.Truncate(8, 1); err != nil {
		t.Fatal(err)
	}
	expect(4 * testSegmentBytes)
	if err := l.Restart(100, 2); err != nil {
		t.Fatal(err)
	}
	expect(0)
}

// TestVerifyCountsFrames checks that Verify counts the frames of all segments.
func TestVerifyCountsFrames(t *testing.T) {
	fs := VFS(vfs.NewMem())
	fs.MkdirAll("log", 0o755)
	l := mustOpen(t, fs, "log")
	const appends = 50
	for range appends {
		if err := l.Append(State{Term: 1}, nil); err != nil {
			t.Fatal(err)
		}
	}
	l.Close()
	if report, err := Verify("log", fs); err != nil || report.Segments < 2 || report.Frames != appends {
		t.Errorf("got %+v, %v; want %d frames in several segments", report, err, appends)
	}
}
