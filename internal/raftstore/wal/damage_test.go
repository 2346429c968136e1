package wal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// image maps the paths of a log's files to their contents.
type image map[string][]byte

const endPath = "log/" + endName

func readImage(t *testing.T, fs vfs.FS) image {
	t.Helper()
	names, _ := fs.List("log")
	files := image{}
	for _, name := range names {
		f, err := fs.Open("log/" + name)
		if err != nil {
			t.Fatal(err)
		}
		files["log/"+name], _ = io.ReadAll(f)
		f.Close()
	}
	return files
}

// fs returns a file system with the image's files. An empty image has no log directory either.
func (files image) fs() FS {
	mem := vfs.NewMem()
	for name, data := range files {
		mem.MkdirAll("log", 0o755)
		f, _ := mem.Create(name, vfs.WriteCategoryUnspecified)
		f.Write(slices.Clone(data))
		f.Close()
	}
	return VFS(mem)
}

// damage is a change to one file, starting at off.
type damage struct {
	kind, file string
	off        int
}

func (d damage) apply(files image) image {
	files = maps.Clone(files)
	data := slices.Clone(files[d.file])
	files[d.file] = data
	switch d.kind {
	case "truncate":
		files[d.file] = data[:d.off]
	case "zero":
		clear(data[d.off:])
	case "flip":
		data[d.off] ^= 0x10
	case "delete":
		delete(files, d.file)
	case "delete segments":
		return image{endPath: files[endPath]}
	case "delete directory":
		return image{}
	}
	return files
}

func damages(segments []*segment) []damage {
	all := []damage{
		{"delete", endPath, 0}, {"zero", endPath, 0}, {"flip", endPath, 3}, {"flip", endPath, endCopyBytes + 3},
		{"truncate", endPath, 0}, {"truncate", endPath, endFileBytes - 1}, {"delete segments", "", 0},
		{"delete directory", "", 0},
	}
	for _, s := range segments {
		all = append(all, damage{"delete", s.name, 0})
		for off := 0; off < int(s.size); off += BlockBytes {
			all = append(all, damage{"truncate", s.name, off}, damage{"truncate", s.name, off + 77},
				damage{"zero", s.name, off}, damage{"flip", s.name, off + 50})
		}
	}
	return all
}

// testLog is an open log with several segments.
type testLog struct {
	*Log
	mem *vfs.MemFS
	// models[i] is the log before frame i of the last segment, which starts at offsets[i]. The last
	// elements describe the whole log.
	models  []*model
	offsets []int
}

func newTestLog(t *testing.T) *testLog {
	mem := vfs.NewCrashableMem()
	mem.MkdirAll("log", 0o755)
	SyncDir(mem, "")
	opts := testOptions(VFS(mem))
	opts.Inline = true
	l, m := &testLog{Log: mustOpenWith(t, opts), mem: mem}, &model{firstIndex: 1}
	t.Cleanup(func() { l.Close() })
	for len(l.segments) < 4 || len(l.models) < 4 {
		e := []Entry{{Term: 1, Index: m.last() + 1, Data: bytes.Repeat([]byte{7}, 100+int(m.last()%2)*BlockBytes)}}
		before := l.active()
		if err := l.Append(State{Term: 1}, e); err != nil {
			t.Fatal(err)
		}
		if l.active() != before {
			l.models, l.offsets = []*model{m.clone()}, []int{BlockBytes}
		}
		m.append(State{Term: 1}, e)
		l.models, l.offsets = append(l.models, m.clone()), append(l.offsets, int(l.off))
	}
	return l
}

func isCorruption(err error) bool {
	var corruption *CorruptionError
	return errors.As(err, &corruption)
}

// openDamaged returns the log in files, or nil if both Open and Verify report corruption.
func openDamaged(t *testing.T, files image, d damage) *Log {
	t.Helper()
	files = d.apply(files)
	fs := files.fs()
	_, verifyErr := Verify("log", fs)
	l, err := Open("log", Options{FS: fs, SegmentBytes: testSegmentBytes, Inline: true})
	if err == nil && verifyErr == nil {
		return l
	}
	if !isCorruption(err) || !isCorruption(verifyErr) {
		t.Fatalf("%v: Open returned %v and Verify %v, want corruption from both or neither", d, err, verifyErr)
	}
	if !maps.EqualFunc(files, readImage(t, fs), bytes.Equal) {
		t.Fatalf("%v: Open modified a corrupt log", d)
	}
	return nil
}

// TestDamage checks that damage is either reported or loses nothing, apart from the limits in the
// package comment.
func TestDamage(t *testing.T) {
	for _, stop := range []string{"close", "process crash", "power loss"} {
		t.Run(stop, func(t *testing.T) {
			l := newTestLog(t)
			if stop == "close" {
				if err := l.ConfirmLastFrame(); err != nil {
					t.Fatal(err)
				}
			}
			files := readImage(t, l.mem)
			if stop == "power loss" {
				files = readImage(t, l.mem.CrashClone(vfs.CrashCloneCfg{}))
			}
			frames := len(l.models) - 1
			for _, d := range damages(l.segments) {
				got := openDamaged(t, files, d)
				if got == nil {
					continue
				}
				want := l.models[frames].clone()
				frame := slices.IndexFunc(l.offsets, func(off int) bool { return off > d.off }) - 1
				inLastSegment := d.file == l.active().name && frame >= 0
				switch {
				case d.kind == "truncate":
					t.Fatalf("%v was not detected", d)
				case d.kind == "delete" && d.file == l.segments[0].name:
					want.truncate(l.segments[1].firstIndex - 1)
				case inLastSegment && stop != "close" && frame == frames-1, // the final write
					inLastSegment && stop == "power loss" && d.kind == "zero": // END lags
					want = l.models[frame]
				}
				if err := want.check(got); err != nil {
					t.Fatalf("%v was not detected: %v", d, err)
				}
				got.Close()
			}
		})
	}
}

// TestDamagedCopyFrame checks that the frame that Open copies does not count as a torn final write.
func TestDamagedCopyFrame(t *testing.T) {
	opts := testOptions(readImage(t, newTestLog(t).mem).fs())
	l := mustOpenWith(t, opts)
	l.Close()
	d := damage{"flip", l.active().name, BlockBytes + 50}
	if got := openDamaged(t, readImage(t, opts.FS), d); got != nil {
		got.Close()
		t.Fatalf("%v was not detected", d)
	}
}

func TestCreate(t *testing.T) {
	fs := VFS(vfs.NewMem())
	fs.MkdirAll("log", 0o755)
	if _, err := Open("log", Options{FS: fs}); !isCorruption(err) {
		t.Errorf("empty directory without Create: got %v, want corruption", err)
	}
	fs = damage{"delete", endPath, 0}.apply(readImage(t, newTestLog(t).mem)).fs()
	if _, err := Open("log", Options{FS: fs, Create: true}); !isCorruption(err) {
		t.Errorf("frames without END, with Create: got %v, want corruption", err)
	}
}

func TestOldFormat(t *testing.T) {
	block := make([]byte, BlockBytes)
	(&header{number: 1}).encode(block)
	block[8] = 1
	binary.LittleEndian.PutUint64(block[headerSumOffset:], xxhash.Sum64(block[:headerSumOffset]))
	_, err := Open("log", Options{FS: image{"log/" + segmentName(1): block}.fs()})
	if err == nil || isCorruption(err) || !strings.Contains(err.Error(), "format 1") {
		t.Errorf("got %v, want a format error that is not corruption", err)
	}
}

// TestDamagedUnusedSegments checks that truncated spare and prepared files never become part of the log.
func TestDamagedUnusedSegments(t *testing.T) {
	l := newTestLog(t)
	if err := errors.Join(l.Truncate(l.LastIndex(), 1), l.waitPrepared(testSegmentBytes)); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{l.prepared.name, l.spares[0]} {
		f, _ := l.mem.Create(name, vfs.WriteCategoryUnspecified)
		f.Close()
	}
	for range 40 {
		if err := l.Append(State{Term: 1}, nil); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := Verify("log", VFS(l.mem)); err != nil {
		t.Error(err)
	}
}

func TestReadErrors(t *testing.T) {
	for _, failure := range []error{syscall.EIO, io.EOF, syscall.ENOMEM} {
		var broken atomic.Bool
		fs := VFS(errorfs.Wrap(readImage(t, newTestLog(t).mem).fs(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if broken.Load() && op.Kind == errorfs.OpFileReadAt {
				return failure
			}
			return nil
		})))
		l := mustOpen(t, fs, "log")
		broken.Store(true)
		_, entriesErr := l.Entries(1, 2, 1<<20)
		scrubErr := scrubAll(l, fs)
		l.Close()
		_, openErr := Open("log", testOptions(fs))
		for name, err := range map[string]error{"Entries": entriesErr, "Scrub": scrubErr, "Open": openErr} {
			if want := !errors.Is(failure, syscall.ENOMEM); err == nil || isCorruption(err) != want {
				t.Errorf("%s with %v: got %v, want an error with corruption=%v", name, failure, err, want)
			}
		}
	}
}

func TestEndWriteDoesNotAllocate(t *testing.T) {
	var end endFile
	if err := end.open(DiskFS(), t.TempDir()); err != nil {
		t.Fatal(err)
	}
	defer end.file.Close()
	DropCache(end.file)
	if n := testing.AllocsPerRun(100, func() { end.write(position{1, BlockBytes}) }); n > 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
}

func scrubAll(l *Log, fs vfs.FS) error {
	for after := uint64(0); ; {
		number, bytes, err := l.Scrub(fs, after)
		if err != nil || number == 0 {
			return err
		}
		if number <= after || bytes < BlockBytes {
			return fmt.Errorf("Scrub after %d: got segment %d and %d bytes", after, number, bytes)
		}
		after = number
	}
}

// TestScrub checks that Scrub finds all damage to durable data, including the final write and the oldest
// segment.
func TestScrub(t *testing.T) {
	l := newTestLog(t)
	files := readImage(t, l.mem)
	ends := map[string]int64{l.active().name: l.off}
	for i, s := range l.segments[1:] {
		ends[l.segments[i].name] = s.prevEnd
	}
	for _, d := range damages(l.segments) {
		harmless := (d.kind == "flip" || d.kind == "zero") && int64(d.off) >= ends[d.file]
		if d.file == endPath {
			harmless = d.kind == "flip" // the other copy is valid
		}
		if err := scrubAll(l.Log, d.apply(files).fs()); harmless && err != nil || !harmless && !isCorruption(err) {
			t.Errorf("%v: got %v, want corruption=%v", d, err, !harmless)
		}
	}
}

// TestConcurrentScrub checks that appends, recycling and Close cause no false reports.
func TestConcurrentScrub(t *testing.T) {
	l := newTestLog(t)
	done := make(chan error)
	go func() {
		var err error
		for err == nil {
			err = scrubAll(l.Log, l.mem)
		}
		done <- err
	}()
	for i := range 3000 {
		err := l.Append(State{Term: 1}, []Entry{{Term: 1, Index: l.LastIndex() + 1, Data: make([]byte, 5000)}})
		switch {
		case err != nil:
		case i%100 == 99:
			err = l.Restart(l.LastIndex()+5, 1)
		case i%20 == 19:
			err = l.Truncate(l.LastIndex()-1, 1)
		}
		if err != nil {
			t.Error(err)
			break
		}
	}
	l.Close()
	if err := <-done; !errors.Is(err, ErrClosed) {
		t.Errorf("got %v, want ErrClosed", err)
	}
}
