package wal

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const testSegment = 64 << 10

func testOptions(fs FS) Options { return Options{FS: fs, SegmentBytes: testSegment, Spare: 2} }

func mustOpen(t testing.TB, fs FS, dir string) *Log {
	t.Helper()
	l, err := Open(dir, testOptions(fs))
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// model is what a log should hold.
type model struct {
	state    State
	base     uint64
	baseTerm uint64
	entries  []Entry
}

func (m *model) append(st State, entries []Entry) {
	m.state = st
	if len(entries) > 0 {
		m.entries = append(m.entries[:entries[0].Index-m.base], entries...)
	}
}

// cut forgets the entries below base.
func (m *model) cut(base uint64) {
	m.baseTerm = m.entries[base-1-m.base].Term
	m.entries = slices.Clone(m.entries[base-m.base:])
	m.base = base
}

func (m *model) restart(index, term uint64) {
	m.state.Commit = max(m.state.Commit, index)
	m.base, m.baseTerm, m.entries = index+1, term, nil
}

func (m *model) last() uint64 { return m.base + uint64(len(m.entries)) - 1 }

// check compares the log with the model; the log may hold entries behind the
// model's cut.
func (m *model) check(l *Log) error {
	if got := l.State(); got != m.state {
		return fmt.Errorf("state %+v, want %+v", got, m.state)
	}
	if l.FirstIndex() > m.base || l.LastIndex() != m.last() {
		return fmt.Errorf("entries %d to %d, want %d to %d", l.FirstIndex(), l.LastIndex(), m.base, m.last())
	}
	if term, err := l.Term(m.base - 1); err != nil || term != m.baseTerm {
		return fmt.Errorf("term of entry %d: %d, %v, want %d", m.base-1, term, err, m.baseTerm)
	}
	for at := m.base; at <= m.last(); {
		got, err := l.Entries(at, m.last()+1, 10_000)
		if err != nil {
			return err
		}
		for _, e := range got {
			want := m.entries[e.Index-m.base]
			if e.Index != at || e.Term != want.Term || e.Type != want.Type || !bytes.Equal(e.Data, want.Data) {
				return fmt.Errorf("entry %d differs", at)
			}
			if term, err := l.Term(at); err != nil || term != want.Term {
				return fmt.Errorf("term of %d: %d, %v", at, term, err)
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

// script drives a log and a model with random appends, overwrites, cuts and
// marks.
type script struct {
	rng  *rand.Rand
	term uint64
}

func (s *script) batch(m *model) (State, []Entry) {
	first := m.last() + 1
	if s.rng.IntN(12) == 0 && len(m.entries) > 3 {
		first -= uint64(s.rng.IntN(3)) // a new leader overwrites a suffix
		s.term++
	}
	var entries []Entry
	for i := range s.rng.IntN(5) {
		data := make([]byte, s.rng.IntN(300))
		if s.rng.IntN(10) == 0 {
			data = make([]byte, s.rng.IntN(20_000))
		}
		for j := range data {
			data[j] = byte(s.rng.Uint32())
		}
		entries = append(entries, Entry{Term: s.term, Index: first + uint64(i), Type: uint8(s.rng.IntN(3)), Data: data})
	}
	return State{Term: s.term, Vote: 1, Commit: m.last()}, entries
}

func TestScript(t *testing.T) {
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 1))
		s := &script{rng: rng, term: 1}
		fs := VFS(vfs.NewMem())
		fs.MkdirAll("log", 0o755)
		l, m := mustOpen(t, fs, "log"), &model{base: 1}
		for step := range 300 {
			switch rng.IntN(20) {
			case 0:
				if n := len(m.entries); n > 2 {
					cut := m.base + uint64(rng.IntN(n-1))
					term, _ := l.Term(cut)
					if err := l.Cut(cut, term); err != nil {
						t.Fatal(err)
					}
					m.cut(cut + 1)
				}
			case 1:
				if err := l.MarkDurable(); err != nil {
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
				st, entries := s.batch(m)
				if len(entries) > 0 && entries[0].Index < m.base {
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

// TestCrash: at every durable write of a script the disk crashes in many ways;
// what was acknowledged is there, and the write under way is there whole or
// not at all.
func TestCrash(t *testing.T) {
	seeds := uint64(6)
	if testing.Short() {
		seeds = 1
	}
	for seed := range seeds {
		rng := rand.New(rand.NewPCG(seed, 2))
		mem := vfs.NewCrashableMem()
		watch := &watchFS{FS: VFS(mem)}
		watch.MkdirAll("log", 0o755)
		root, _ := mem.OpenDir("")
		root.Sync()
		l := mustOpen(t, watch, "log")
		s, m := &script{rng: rng, term: 1}, &model{base: 1}
		var next *model // with the write under way
		crashes := 0
		watch.onWrite = func(name string, p []byte, off int64, after bool) {
			for _, keep := range []int{0, 50, 100} {
				clone := mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: keep, RNG: rng})
				tears := []string{"none"}
				if !after {
					tears = []string{"none", "first", "some", "any", "all but the last"}
				}
				for _, torn := range tears {
					crashes++
					c := vfs.NewMem()
					if _, err := vfs.Clone(clone, c, "log", "log"); err != nil {
						t.Fatal(err)
					}
					tear(t, c, name, p, off, torn, rng)
					checkRecovered(t, VFS(c), m, next, fmt.Sprintf("seed %d, write at %d, after %v, sectors written: %q, kept %d%%", seed, off, after, torn, keep))
				}
			}
		}
		for range 40 {
			next = nil
			switch rng.IntN(8) {
			case 0:
				if n := len(m.entries); n > 2 {
					cut := m.base + uint64(rng.IntN(n-1))
					term, _ := l.Term(cut)
					if err := l.Cut(cut, term); err != nil {
						t.Fatal(err)
					}
				}
			case 1:
				l.MarkDurable()
			default:
				st, entries := s.batch(m)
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
		watch.onWrite = nil
		l.Close()
		t.Logf("seed %d: %d crashes", seed, crashes)
	}
}

// checkRecovered opens a crashed disk twice: the second time after a crash
// right behind the first open.
func checkRecovered(t *testing.T, fs FS, m, next *model, when string) {
	t.Helper()
	for range 2 {
		l, err := Open("log", testOptions(fs))
		if err != nil {
			t.Fatalf("%s: %v", when, err)
		}
		is := func(m *model) bool {
			if m == nil {
				return false
			}
			c := m.clone()
			if f := l.FirstIndex(); f > c.base && f <= c.last()+1 { // cut since
				c.cut(f)
			}
			return c.check(l) == nil
		}
		if !is(m) && !is(next) {
			t.Fatalf("%s: neither the state before nor the one after: %v", when, m.check(l))
		}
		l.Close()
	}
}

// tear writes only some sectors of p: a disk may write them in any order.
func tear(t *testing.T, fs vfs.FS, name string, p []byte, off int64, which string, rng *rand.Rand) {
	const sector = 512
	n := len(p) / sector
	first := 1 + rng.IntN(n-1)
	for i := range n {
		written := false
		switch which {
		case "first":
			written = i == 0
		case "some":
			written = i < first
		case "any":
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

// watchFS tells of durable writes, before and after, and may fail them.
type watchFS struct {
	FS
	onWrite func(name string, p []byte, off int64, after bool)
	fail    func(name string, off int64) error
}

func (w *watchFS) OpenDurable(name string) (File, error) {
	f, err := w.FS.OpenDurable(name)
	return &watchFile{File: f, w: w, name: name}, err
}

type watchFile struct {
	File
	w    *watchFS
	name string
}

func (f *watchFile) WriteDurable(p []byte, off int64) error {
	if f.w.fail != nil {
		if err := f.w.fail(f.name, off); err != nil {
			return err
		}
	}
	if f.w.onWrite != nil {
		f.w.onWrite(f.name, p, off, false)
	}
	if err := f.File.WriteDurable(p, off); err != nil {
		return err
	}
	if f.w.onWrite != nil {
		f.w.onWrite(f.name, p, off, true)
	}
	return nil
}

// TestFailedWrite: after a failed write the log is dead, and what it holds on
// disk is what was acknowledged, with or without the failed write.
func TestFailedWrite(t *testing.T) {
	for n := 1; n < 30; n++ {
		mem := VFS(vfs.NewMem())
		w := &watchFS{FS: mem}
		w.MkdirAll("log", 0o755)
		l, m := mustOpen(t, w, "log"), &model{base: 1}
		left := n
		w.fail = func(string, int64) error {
			if left--; left == 0 {
				return syscall.EIO
			}
			return nil
		}
		s := &script{rng: rand.New(rand.NewPCG(3, 3)), term: 1}
		var err error
		for err == nil {
			st, entries := s.batch(m)
			if err = l.Append(st, entries); err == nil {
				m.append(st, entries)
			}
		}
		if !errors.Is(err, ErrFailed) {
			t.Fatalf("write %d failed with %v", n, err)
		}
		if err := l.Append(m.state, nil); !errors.Is(err, ErrFailed) {
			t.Fatalf("after a failed write Append answers %v", err)
		}
		l.Close()
		l = mustOpen(t, mem, "log")
		if err := m.check(l); err != nil {
			t.Fatalf("after failure of write %d: %v", n, err)
		}
		l.Close()
	}
}

// TestLargeEntry: an entry larger than a segment gets one of its own size.
func TestLargeEntry(t *testing.T) {
	fs := VFS(vfs.NewMem())
	fs.MkdirAll("log", 0o755)
	l, m := mustOpen(t, fs, "log"), &model{base: 1}
	for i := uint64(1); i < 6; i++ {
		e := []Entry{{Term: 1, Index: i, Data: bytes.Repeat([]byte{byte(i)}, int(i%2)*3*testSegment+10)}}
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

func TestDisk(t *testing.T) {
	dir := t.TempDir()
	l := mustOpen(t, DiskFS(), dir)
	t.Logf("durable writes by %s", l.Method())
	m := &model{base: 1}
	s := &script{rng: rand.New(rand.NewPCG(5, 5)), term: 1}
	for range 50 {
		st, entries := s.batch(m)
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
		if can := f.Method(); can != methods[seg] {
			t.Fatalf("%s was written by %s, though %s works: a write was badly aligned", seg.name, methods[seg], can)
		}
		f.Close()
	}
	l = mustOpen(t, DiskFS(), dir)
	defer l.Close()
	if err := m.check(l); err != nil {
		t.Fatal(err)
	}
}

// FuzzSegment opens a segment with a record that passes its checksum, whatever
// it holds, and bytes strewn over the file: it is refused, or opened again with
// the same entries.
func FuzzSegment(f *testing.F) {
	payload := appendEntry(make([]byte, stateBytes), &Entry{Term: 1, Index: 1, Data: []byte("abc")})
	f.Add(payload, uint32(1), byte(frameAppend), uint16(BlockBytes), []byte(nil), uint16(0), uint64(1))
	f.Add(payload, uint32(1), byte(frameCopy), uint16(BlockBytes), []byte{1}, uint16(30), uint64(1))
	f.Add(make([]byte, stateBytes), uint32(0), byte(frameMark), uint16(0), []byte{9, 9}, uint16(BlockBytes+8), uint64(7))
	f.Fuzz(func(t *testing.T, payload []byte, entries uint32, kind byte, durable uint16, strewn []byte, at uint16, first uint64) {
		if len(payload) > 1000 || len(strewn) > 1000 {
			return
		}
		const size = 20 * BlockBytes
		data := make([]byte, size+len(strewn))
		h := header{number: 1, first: first}
		h.encode(data)
		copy(data[BlockBytes+frameHeaderBytes:], payload)
		sealFrame(data[BlockBytes:], frame{
			kind: frameKind(kind), entries: entries, payload: payload, durable: int64(durable), prev: chainStart(1),
		}, 1, BlockBytes)
		copy(data[at:], strewn)

		fs := VFS(vfs.NewMem())
		fs.MkdirAll("log", 0o755)
		w, _ := fs.Create("log/"+segmentName(1), vfs.WriteCategoryUnspecified)
		w.Write(data[:size])
		w.Close()
		report, err := Verify("log", fs)
		l, openErr := Open("log", testOptions(fs))
		if (err == nil) != (openErr == nil) {
			t.Fatalf("Verify says %v, Open %v", err, openErr)
		}
		if err != nil {
			return
		}
		first, last := l.FirstIndex(), l.LastIndex() // of the log, not of the header
		l.Close()
		if first != report.FirstIndex || last != report.LastIndex {
			t.Fatalf("Verify found entries %d to %d, Open %d to %d", report.FirstIndex, report.LastIndex, first, last)
		}
		l = mustOpen(t, fs, "log")
		defer l.Close()
		if l.FirstIndex() != first || l.LastIndex() != last {
			t.Fatalf("opened with entries %d to %d, again with %d to %d", first, last, l.FirstIndex(), l.LastIndex())
		}
	})
}

func BenchmarkAppend(b *testing.B) {
	dir := b.TempDir()
	b.Run("bare", func(b *testing.B) {
		l, err := Open(mkdir(b, dir, "bare"), Options{FS: DiskFS()})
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
			l, err := Open(mkdir(b, dir, fmt.Sprint(size)), Options{FS: DiskFS()})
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
					l.Cut(e[0].Index-1, 1)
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

// TestAppendRefuses: entries that would leave the log unreadable are refused,
// and nothing is written.
func TestAppendRefuses(t *testing.T) {
	fs := VFS(vfs.NewMem())
	fs.MkdirAll("log", 0o755)
	l := mustOpen(t, fs, "log")
	for i := uint64(1); i <= 5; i++ {
		if err := l.Append(State{Term: 2}, []Entry{{Term: 2, Index: i}}); err != nil {
			t.Fatal(err)
		}
	}
	if err := l.Cut(2, 2); err != nil {
		t.Fatal(err)
	}
	// Twenty entries share their data, and have more than one write can.
	data := make([]byte, maxFrameBytes/16)
	large := make([]Entry, 20)
	for i := range large {
		large[i] = Entry{Term: 2, Index: 6 + uint64(i), Data: data}
	}
	for name, entries := range map[string][]Entry{
		"too large":          large,
		"gap behind the log": {{Term: 2, Index: 7}},
		"below the cut":      {{Term: 2, Index: 2}},
		"gap":                {{Term: 2, Index: 6}, {Term: 2, Index: 8}},
		"twice":              {{Term: 2, Index: 6}, {Term: 2, Index: 6}},
	} {
		if err := l.Append(State{Term: 2}, entries); err == nil || errors.Is(err, ErrFailed) {
			t.Errorf("%s: %v", name, err)
		}
	}
	l.Close()
	l = mustOpen(t, fs, "log")
	defer l.Close()
	if last := l.LastIndex(); last != 5 {
		t.Fatalf("the log ends at %d", last)
	}
}
