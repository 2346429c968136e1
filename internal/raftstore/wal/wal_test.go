package wal

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const testSegmentBytes = 64 << 10

func testOptions(fs FS) Options {
	return Options{FS: fs, Create: true, SegmentBytes: testSegmentBytes, MaxSpares: 2}
}

func mustOpen(t testing.TB, fs FS, dir string) *Log {
	t.Helper()
	l, err := Open(dir, testOptions(fs))
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// model holds the expected contents of a log.
type model struct {
	state      State
	firstIndex uint64
	prevTerm   uint64 // term of entry firstIndex-1
	entries    []Entry
}

func (m *model) append(st State, entries []Entry) {
	m.state = st
	if len(entries) > 0 {
		m.entries = append(m.entries[:entries[0].Index-m.firstIndex], entries...)
	}
}

// truncate discards the entries up to and including index, like Log.Truncate.
func (m *model) truncate(index uint64) {
	m.prevTerm = m.entries[index-m.firstIndex].Term
	m.entries = slices.Clone(m.entries[index+1-m.firstIndex:])
	m.firstIndex = index + 1
}

// resetTo discards all entries and continues after the given entry, like Log.Restart.
func (m *model) resetTo(index, term uint64) {
	m.state.Commit = max(m.state.Commit, index)
	m.firstIndex, m.prevTerm, m.entries = index+1, term, nil
}

func (m *model) last() uint64 { return m.firstIndex + uint64(len(m.entries)) - 1 }

// check compares the log with the model. The log may still contain entries that the model has
// truncated.
func (m *model) check(l *Log) error {
	if got := l.State(); got != m.state {
		return fmt.Errorf("got state %+v, want %+v", got, m.state)
	}
	if l.FirstIndex() > m.firstIndex || l.LastIndex() != m.last() {
		return fmt.Errorf("got entries %d to %d, want %d to %d", l.FirstIndex(), l.LastIndex(), m.firstIndex, m.last())
	}
	if term, err := l.Term(m.firstIndex - 1); err != nil || term != m.prevTerm {
		return fmt.Errorf("term of entry %d: got %d, %v, want %d", m.firstIndex-1, term, err, m.prevTerm)
	}
	for at := m.firstIndex; at <= m.last(); {
		got, err := l.Entries(at, m.last()+1, 10_000)
		if err != nil {
			return err
		}
		for _, e := range got {
			want := m.entries[e.Index-m.firstIndex]
			if e.Index != at || e.Term != want.Term || e.Type != want.Type || !bytes.Equal(e.Data, want.Data) {
				return fmt.Errorf("entry %d differs from the model", at)
			}
			if term, err := l.Term(at); err != nil || term != want.Term {
				return fmt.Errorf("term of entry %d: got %d, %v, want %d", at, term, err, want.Term)
			}
			at++
		}
	}
	return nil
}

func (m *model) clone() *model {
	c := *m
	c.entries = append([]Entry(nil), m.entries...)
	return &c
}

// generator produces random arguments for Append, some of which overwrite a suffix of the log.
type generator struct {
	rng  *rand.Rand
	term uint64
}

func (gen *generator) batch(m *model) (State, []Entry) {
	first := m.last() + 1
	if gen.rng.IntN(12) == 0 && len(m.entries) > 3 {
		first -= uint64(gen.rng.IntN(3)) // a new leader overwrites a suffix
		gen.term++
	}
	var entries []Entry
	for i := range gen.rng.IntN(5) {
		data := make([]byte, gen.rng.IntN(300))
		if gen.rng.IntN(10) == 0 {
			data = make([]byte, gen.rng.IntN(20_000))
		}
		for j := range data {
			data[j] = byte(gen.rng.Uint32())
		}
		entries = append(entries, Entry{Term: gen.term, Index: first + uint64(i), Type: uint8(gen.rng.IntN(3)), Data: data})
	}
	return State{Term: gen.term, Vote: 1, Commit: m.last()}, entries
}

// TestRandomOperations checks that the log matches the model after each random operation.
func TestRandomOperations(t *testing.T) {
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 1))
		gen := &generator{rng: rng, term: 1}
		fs := VFS(vfs.NewMem())
		fs.MkdirAll("log", 0o755)
		l, m := mustOpen(t, fs, "log"), &model{firstIndex: 1}
		for step := range 300 {
			switch rng.IntN(20) {
			case 0:
				if n := len(m.entries); n > 2 {
					index := m.firstIndex + uint64(rng.IntN(n-1))
					term, _ := l.Term(index)
					if err := l.Truncate(index, term); err != nil {
						t.Fatal(err)
					}
					m.truncate(index)
				}
			case 1:
				if err := l.ConfirmLastFrame(); err != nil {
					t.Fatal(err)
				}
			case 2:
				if err := l.Close(); err != nil {
					t.Fatal(err)
				}
				if _, err := Verify("log", fs); err != nil {
					t.Fatal(err)
				}
				l = mustOpen(t, fs, "log")
			default:
				st, entries := gen.batch(m)
				if len(entries) > 0 && entries[0].Index < m.firstIndex {
					continue
				}
				if err := l.Append(st, entries); err != nil {
					t.Fatal(err)
				}
				m.append(st, entries)
			}
			if err := m.check(l); err != nil {
				t.Fatalf("seed %d, step %d: %v", seed, step, err)
			}
		}
		l.Close()
	}
}

// TestTornWrites checks recovery from a crash before, during and after every durable write.
// Acknowledged writes must survive, and the write in flight must survive completely or not at all.
func TestTornWrites(t *testing.T) {
	seeds := uint64(6)
	if testing.Short() {
		seeds = 1
	}
	for seed := range seeds {
		rng := rand.New(rand.NewPCG(seed, 2))
		mem := vfs.NewCrashableMem()
		fs := &hookFS{FS: VFS(mem)}
		fs.MkdirAll("log", 0o755)
		root, _ := mem.OpenDir("")
		root.Sync()
		l := mustOpen(t, fs, "log")
		gen, m := &generator{rng: rng, term: 1}, &model{firstIndex: 1}
		var next *model // the expected state if the write in flight survives
		crashes := 0
		fs.onWrite = func(name string, p []byte, off int64, after bool) {
			for _, keep := range []int{0, 50, 100} {
				clone := mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: keep, RNG: rng})
				tears := []string{"all"}
				if !after {
					tears = []string{"none", "first", "prefix", "random", "all but the last"}
				}
				for _, torn := range tears {
					crashes++
					c := vfs.NewMem()
					if _, err := vfs.Clone(clone, c, "log", "log"); err != nil {
						t.Fatal(err)
					}
					tear(t, c, name, p, off, torn, rng)
					when := fmt.Sprintf("seed %d, write at %d, completed %v, sectors written %q, %d%% of unsynced data kept",
						seed, off, after, torn, keep)
					checkRecovered(t, VFS(c), m, next, when)
				}
			}
		}
		for range 40 {
			next = nil
			switch rng.IntN(8) {
			case 0:
				// The model keeps the entries, because they may reappear. checkSuffix allows for that.
				if n := len(m.entries); n > 2 {
					index := m.firstIndex + uint64(rng.IntN(n-1))
					term, _ := l.Term(index)
					if err := l.Truncate(index, term); err != nil {
						t.Fatal(err)
					}
				}
			case 1:
				l.ConfirmLastFrame()
			default:
				st, entries := gen.batch(m)
				if len(entries) > 0 && entries[0].Index < l.FirstIndex() {
					continue
				}
				next = m.clone()
				next.append(st, entries)
				if err := l.Append(st, entries); err != nil {
					t.Fatal(err)
				}
				m = next
			}
		}
		fs.onWrite = nil
		l.Close()
		t.Logf("seed %d: %d crashes", seed, crashes)
	}
}

// checkRecovered checks that the log matches m or next, which may be nil. It opens the log twice to
// also cover a crash right after recovery.
func checkRecovered(t *testing.T, fs FS, m, next *model, when string) {
	t.Helper()
	opts := testOptions(fs)
	opts.Create = false
	for range 2 {
		l, err := Open("log", opts)
		if err != nil {
			t.Fatalf("%s: %v", when, err)
		}
		if err := m.checkSuffix(l); err != nil && (next == nil || next.checkSuffix(l) != nil) {
			t.Fatalf("%s: log matches neither the state before nor the state after the write: %v", when, err)
		}
		l.Close()
	}
}

// tear simulates a torn write by writing only some sectors of p. A disk may write sectors in any
// order.
func tear(t *testing.T, fs vfs.FS, name string, p []byte, off int64, pattern string, rng *rand.Rand) {
	const sector = 512
	n := len(p) / sector
	prefix := 1 + rng.IntN(n-1)
	for i := range n {
		written := false
		switch pattern {
		case "none", "all": // nothing to add: the write has not started, or has already completed
		case "first":
			written = i == 0
		case "prefix":
			written = i < prefix
		case "random":
			written = rng.IntN(2) == 0
		case "all but the last":
			written = i < n-1
		}
		if written {
			writeAt(t, fs, name, p[i*sector:(i+1)*sector], off+int64(i)*sector)
		}
	}
}

func writeAt(t testing.TB, fs vfs.FS, name string, p []byte, off int64) {
	t.Helper()
	if len(p) == 0 {
		return
	}
	f, err := fs.OpenReadWrite(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt(p, off); err != nil {
		t.Fatal(err)
	}
}

// hookFS calls onWrite before and after each durable write. If the fail hook returns an error, the
// write fails.
type hookFS struct {
	FS
	onWrite func(name string, p []byte, off int64, after bool)
	fail    func(name string, off int64) error
}

func (fs *hookFS) OpenDurable(name string) (File, error) {
	f, err := fs.FS.OpenDurable(name)
	return &hookFile{File: f, fs: fs, name: name}, err
}

type hookFile struct {
	File
	fs   *hookFS
	name string
}

func (f *hookFile) WriteDurable(p []byte, off int64) error {
	if f.fs.fail != nil {
		if err := f.fs.fail(f.name, off); err != nil {
			return err
		}
	}
	if f.fs.onWrite != nil {
		f.fs.onWrite(f.name, p, off, false)
	}
	if err := f.File.WriteDurable(p, off); err != nil {
		return err
	}
	if f.fs.onWrite != nil {
		f.fs.onWrite(f.name, p, off, true)
	}
	return nil
}

// TestFailedWrite checks that the log rejects appends after a failed write, and that reopening it
// recovers all acknowledged entries.
func TestFailedWrite(t *testing.T) {
	for n := 1; n < 30; n++ {
		mem := VFS(vfs.NewMem())
		fs := &hookFS{FS: mem}
		fs.MkdirAll("log", 0o755)
		l, m := mustOpen(t, fs, "log"), &model{firstIndex: 1}
		left := n
		fs.fail = func(string, int64) error {
			if left--; left == 0 {
				return syscall.EIO
			}
			return nil
		}
		gen := &generator{rng: rand.New(rand.NewPCG(3, 3)), term: 1}
		var err error
		for err == nil {
			st, entries := gen.batch(m)
			if err = l.Append(st, entries); err == nil {
				m.append(st, entries)
			}
		}
		if !errors.Is(err, ErrFailed) {
			t.Fatalf("write %d: got %v, want ErrFailed", n, err)
		}
		if err := l.Append(m.state, nil); !errors.Is(err, ErrFailed) {
			t.Fatalf("Append after a failed write: got %v, want ErrFailed", err)
		}
		l.Close()
		l = mustOpen(t, mem, "log")
		if err := m.check(l); err != nil {
			t.Fatalf("after failure of write %d: %v", n, err)
		}
		l.Close()
	}
}

// TestLargeEntry checks that the log stores and recovers entries larger than SegmentBytes.
func TestLargeEntry(t *testing.T) {
	fs := VFS(vfs.NewMem())
	fs.MkdirAll("log", 0o755)
	l, m := mustOpen(t, fs, "log"), &model{firstIndex: 1}
	for i := uint64(1); i < 6; i++ {
		size := 10
		if i%2 == 1 { // large and small entries alternate
			size += 3 * testSegmentBytes
		}
		e := []Entry{{Term: 1, Index: i, Data: bytes.Repeat([]byte{byte(i)}, size)}}
		if err := l.Reserve(len(e[0].Data)); err != nil {
			t.Fatal(err)
		}
		if err := l.Append(State{Term: 1}, e); err != nil {
			t.Fatal(err)
		}
		m.append(State{Term: 1}, e)
	}
	l.Close()
	l = mustOpen(t, fs, "log")
	defer l.Close()
	if err := m.check(l); err != nil {
		t.Fatal(err)
	}
}

// TestDisk checks that the log works on the real file system, and that no misaligned write makes it
// fall back from direct I/O.
func TestDisk(t *testing.T) {
	dir := t.TempDir()
	l := mustOpen(t, DiskFS(), dir)
	t.Logf("write method: %s", l.Method())
	m := &model{firstIndex: 1}
	gen := &generator{rng: rand.New(rand.NewPCG(5, 5)), term: 1}
	for range 50 {
		st, entries := gen.batch(m)
		if err := l.Append(st, entries); err != nil {
			t.Fatal(err)
		}
		m.append(st, entries)
	}
	methods := map[*segment]string{}
	for _, seg := range l.segments {
		methods[seg] = seg.file.Method()
	}
	l.Close()
	// Rewrite each header in place: an aligned write shows which method the file system supports.
	for seg := range methods {
		f, err := DiskFS().OpenDurable(seg.name)
		if err != nil {
			t.Fatal(err)
		}
		block := alignedBuffer(BlockBytes)
		if _, err = f.ReadAt(block, 0); err == nil {
			err = f.WriteDurable(block, 0)
		}
		if err != nil {
			t.Fatal(err)
		}
		if want := f.Method(); want != methods[seg] {
			t.Fatalf("%s: got write method %s, want %s; a write was misaligned", seg.name, methods[seg], want)
		}
		f.Close()
	}
	l = mustOpen(t, DiskFS(), dir)
	defer l.Close()
	if err := m.check(l); err != nil {
		t.Fatal(err)
	}
}

// forgeSegment returns the bytes of segment 1 with the single frame f. All checksums are valid.
func forgeSegment(firstIndex uint64, f frame) []byte {
	const size = 20 * BlockBytes
	data := make([]byte, size)
	h := header{number: 1, firstIndex: firstIndex, size: size}
	h.encode(data)
	copy(data[BlockBytes+frameHeaderBytes:], f.payload)
	f.prevSum = chainStart(1)
	sealFrame(data[BlockBytes:], f, 1, BlockBytes)
	return data
}

// logWithSegment returns a file system whose directory "log" holds data as segment 1.
func logWithSegment(t *testing.T, data []byte) FS {
	t.Helper()
	fs := VFS(vfs.NewMem())
	fs.MkdirAll("log", 0o755)
	w, _ := fs.Create("log/"+segmentName(1), vfs.WriteCategoryUnspecified)
	w.Write(data)
	w.Close()
	var end endFile
	if err := errors.Join(end.open(fs, "log"), end.write(position{1, BlockBytes}), end.file.Close()); err != nil {
		t.Fatal(err)
	}
	return fs
}

// Indexes that the log never writes are corruption, even under a valid checksum.
func TestInvalidIndexes(t *testing.T) {
	for _, tc := range []struct {
		name    string
		first   uint64
		indexes []uint64
	}{
		{"repeated", 1, []uint64{1, 1}},
		{"decreasing", 1, []uint64{1, 2, 1}},
		{"back before the segment", 5, []uint64{5, 4}},
		{"gap", 1, []uint64{1, 3}},
		{"gap before the segment", 5, []uint64{2, 5}},
		{"segment starts at zero", 0, []uint64{0}},
		{"overflow", math.MaxUint64, []uint64{math.MaxUint64, 0}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := frame{kind: frameAppend, entries: uint32(len(tc.indexes)), payload: make([]byte, stateBytes)}
			for _, index := range tc.indexes {
				f.payload = appendEntry(f.payload, &Entry{Term: 1, Index: index})
			}
			fs := logWithSegment(t, forgeSegment(tc.first, f))
			var corruption *CorruptionError
			if _, err := Verify("log", fs); !errors.As(err, &corruption) {
				t.Errorf("Verify returned %v, want a CorruptionError", err)
			}
			if _, err := Open("log", testOptions(fs)); !errors.As(err, &corruption) {
				t.Errorf("Open returned %v, want a CorruptionError", err)
			}
		})
	}
}

// FuzzSegment builds a segment with an arbitrary but correctly checksummed frame, and overwrites part
// of the file with garbage. It checks that Verify and Open agree, and that an accepted log reopens
// with the same index range.
func FuzzSegment(f *testing.F) {
	payload := appendEntry(make([]byte, stateBytes), &Entry{Term: 1, Index: 1, Data: []byte("abc")})
	f.Add(payload, uint32(1), byte(frameAppend), uint16(BlockBytes), []byte(nil), uint16(0), uint64(1))
	f.Add(payload, uint32(1), byte(frameCopy), uint16(BlockBytes), []byte{1}, uint16(30), uint64(1))
	f.Add(make([]byte, stateBytes), uint32(0), byte(frameMark), uint16(0), []byte{9, 9}, uint16(BlockBytes+8), uint64(7))
	twoEntries := appendEntry(payload, &Entry{Term: 1, Index: 2})
	f.Add(twoEntries, uint32(2), byte(frameAppend), uint16(BlockBytes), []byte(nil), uint16(0), uint64(2))
	f.Fuzz(func(
		t *testing.T, payload []byte, entries uint32, kind byte, durable uint16, garbage []byte, at uint16, first uint64,
	) {
		if len(payload) > 1000 || len(garbage) > 1000 {
			return
		}
		data := forgeSegment(first, frame{
			kind: frameKind(kind), entries: entries, payload: payload, confirmedEnd: int64(durable),
		})
		copy(data[at:], garbage)
		fs := logWithSegment(t, data)
		report, err := Verify("log", fs)
		l, openErr := Open("log", testOptions(fs))
		if (err == nil) != (openErr == nil) {
			t.Fatalf("Verify returned %v, but Open returned %v", err, openErr)
		}
		if err != nil {
			return
		}
		openedFirst, openedLast := l.FirstIndex(), l.LastIndex()
		l.Close()
		if openedFirst != report.FirstIndex || openedLast != report.LastIndex {
			t.Fatalf("Verify reports entries %d to %d, but Open reports %d to %d",
				report.FirstIndex, report.LastIndex, openedFirst, openedLast)
		}
		l = mustOpen(t, fs, "log")
		defer l.Close()
		if l.FirstIndex() != openedFirst || l.LastIndex() != openedLast {
			t.Fatalf("after reopening: got entries %d to %d, want %d to %d",
				l.FirstIndex(), l.LastIndex(), openedFirst, openedLast)
		}
	})
}

func BenchmarkAppend(b *testing.B) {
	dir := b.TempDir()
	b.Run("raw-write", func(b *testing.B) {
		l, err := Open(mkdir(b, dir, "raw-write"), Options{FS: DiskFS(), Create: true})
		if err != nil {
			b.Fatal(err)
		}
		defer l.Close()
		block := alignedBuffer(BlockBytes)
		off := int64(BlockBytes)
		for b.Loop() {
			if err := l.active().file.WriteDurable(block, off); err != nil {
				b.Fatal(err)
			}
			if off += BlockBytes; off+BlockBytes > l.active().size {
				off = BlockBytes
			}
		}
	})
	for _, size := range []int{60, 64 << 10} {
		b.Run(fmt.Sprintf("bytes=%d", size), func(b *testing.B) {
			l, err := Open(mkdir(b, dir, fmt.Sprint(size)), Options{FS: DiskFS(), Create: true})
			if err != nil {
				b.Fatal(err)
			}
			defer l.Close()
			e := []Entry{{Term: 1, Index: 1, Data: make([]byte, size)}}
			b.ReportAllocs()
			for b.Loop() {
				if err := l.Append(State{Term: 1}, e); err != nil {
					b.Fatal(err)
				}
				if e[0].Index%4096 == 0 {
					l.Truncate(e[0].Index-1, 1)
				}
				e[0].Index++
			}
		})
	}
}

func mkdir(b *testing.B, dir, name string) string {
	p := dir + "/" + name
	if err := os.MkdirAll(p, 0o755); err != nil {
		b.Fatal(err)
	}
	return p
}

// TestAppendRejectsInvalidEntries checks that Append writes nothing if the entries would make the log
// unreadable.
func TestAppendRejectsInvalidEntries(t *testing.T) {
	fs := VFS(vfs.NewMem())
	fs.MkdirAll("log", 0o755)
	l := mustOpen(t, fs, "log")
	for i := uint64(1); i <= 5; i++ {
		if err := l.Append(State{Term: 2}, []Entry{{Term: 2, Index: i}}); err != nil {
			t.Fatal(err)
		}
	}
	if err := l.Truncate(2, 2); err != nil {
		t.Fatal(err)
	}
	// These entries exceed maxFrameBytes in total. They share one buffer to save memory.
	data := make([]byte, maxFrameBytes/16)
	large := make([]Entry, 20)
	for i := range large {
		large[i] = Entry{Term: 2, Index: 6 + uint64(i), Data: data}
	}
	for name, entries := range map[string][]Entry{
		"too large":            large,
		"gap after last index": {{Term: 2, Index: 7}},
		"before first index":   {{Term: 2, Index: 2}},
		"gap between entries":  {{Term: 2, Index: 6}, {Term: 2, Index: 8}},
		"duplicate index":      {{Term: 2, Index: 6}, {Term: 2, Index: 6}},
	} {
		if err := l.Append(State{Term: 2}, entries); err == nil || errors.Is(err, ErrFailed) {
			t.Errorf("%s: got %v, want an error other than ErrFailed", name, err)
		}
	}
	l.Close()
	l = mustOpen(t, fs, "log")
	defer l.Close()
	if last := l.LastIndex(); last != 5 {
		t.Fatalf("got last index %d, want 5", last)
	}
}
