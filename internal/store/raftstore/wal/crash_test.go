package wal

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// lives are the states that a log goes through, and which of them the disk may
// show: the one acknowledged last, and those begun since.
type lives struct {
	mu     sync.Mutex
	states []*model
	acked  int
}

func (v *lives) now() *model { return v.states[len(v.states)-1] }

// do runs a change of the log, of which next is the outcome.
func (v *lives) do(next *model, change func() error) error {
	v.mu.Lock()
	v.states = append(v.states, next)
	v.mu.Unlock()
	err := change()
	v.mu.Lock()
	v.acked = len(v.states) - 1
	v.mu.Unlock()
	return err
}

func (v *lives) span() (acked, begun int) {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.acked, len(v.states) - 1
}

// TestCrashAtEveryFileOperation crashes a log before each operation that
// changes a file or the folder, with none, half or all of what was not synced
// kept. The log has tiny segments and replaces long suffixes, cuts, restarts
// and reopens, so that each of these is interrupted at every step.
func TestCrashAtEveryFileOperation(t *testing.T) {
	seeds := uint64(12)
	if testing.Short() {
		seeds = 2
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { crashEverywhere(t, seed) })
	}
}

func crashEverywhere(t *testing.T, seed uint64) {
	mem := vfs.NewCrashableMem()
	mem.MkdirAll("log", 0o755)
	root, _ := mem.OpenDir("")
	root.Sync()
	rng := rand.New(rand.NewPCG(seed, 11))
	states := &lives{states: []*model{{base: 1}}}
	disk := &crashingFS{mem: mem, rng: rand.New(rand.NewPCG(seed, 12)), span: states.span}
	opts := testOptions(disk.fs())
	opts.SegmentBytes = 6 * BlockBytes
	if err := runLives(opts, rng, states, 60); err != nil {
		t.Fatal(err)
	}
	again := 0
	for i, c := range disk.crashes {
		// What a crash left is opened, and crashed while it is.
		span := func() (int, int) { return c.acked, c.begun }
		opening := &crashingFS{mem: c.disk, rng: disk.rng, span: span}
		opts.FS = opening.fs()
		states := states.states[c.acked : c.begun+1]
		if err := checkLives(opts, states); err != nil {
			t.Fatalf("crash before file operation %s: %v", c.op, err)
		}
		if i%7 != 0 {
			continue
		}
		for _, c2 := range opening.crashes {
			again++
			opts.FS = VFS(c2.disk)
			if err := checkLives(opts, states); err != nil {
				t.Fatalf("crash before file operation %s, and again before %s of the recovery: %v", c.op, c2.op, err)
			}
		}
	}
	t.Logf("%d crashes, %d of them crashed again", len(disk.crashes), again)
}

// crashingFS clones a disk, as a crash would leave it, before each operation
// that changes something.
type crashingFS struct {
	mem     *vfs.MemFS
	rng     *rand.Rand
	span    func() (acked, begun int)
	mu      sync.Mutex
	crashes []crash
}

type crash struct {
	disk         *vfs.MemFS
	acked, begun int
	op           string
}

func (c *crashingFS) fs() FS {
	return VFS(errorfs.Wrap(c.mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() != errorfs.OpIsWrite || op.Kind == errorfs.OpFileClose {
			return nil
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		acked, _ := c.span()
		disk := c.mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: len(c.crashes) % 3 * 50, RNG: c.rng})
		_, begun := c.span()
		c.crashes = append(c.crashes, crash{disk, acked, begun, fmt.Sprintf("%d (kind %d, %s)", len(c.crashes), op.Kind, op.Path)})
		return nil
	})))
}

// runLives drives a log through random changes. One that fails is made again,
// after a restart if the log has failed.
func runLives(opts Options, rng *rand.Rand, states *lives, steps int) error {
	l, err := openAgain(opts)
	if err != nil {
		return err
	}
	defer func() { l.Close() }()
	// change makes one; next is its outcome, nil if it changes nothing.
	change := func(next *model, do func() error) error {
		var err error
		if next == nil {
			err = do()
		} else {
			err = states.do(next, do)
		}
		if err == nil {
			return nil
		}
		if errors.Is(err, ErrFailed) {
			l.Close()
			if l, err = openAgain(opts); err != nil {
				return err
			}
			if next == nil || next.checkFrom(l) == nil {
				return nil // it was written all the same
			}
		}
		return do()
	}
	term := uint64(1)
	for range steps {
		m := states.now()
		switch rng.IntN(14) {
		case 0:
			err = change(nil, func() error { return l.MarkDurable() })
		case 1, 2:
			if len(m.entries) > 1 {
				// What was cut may be there again after a crash.
				at := m.clone()
				at.cut(m.base + 1 + uint64(rng.IntN(len(m.entries))))
				err = change(nil, func() error { return l.Cut(at.base-1, at.baseTerm) })
			}
		case 3:
			next := m.clone()
			term++
			next.restart(m.last()+uint64(rng.IntN(50)), term)
			err = change(next, func() error { return l.Restart(next.base-1, term) })
		case 4:
			l.Close()
			var again *Log
			if again, err = openAgain(opts); err == nil {
				l = again
			}
		default:
			first := m.last() + 1
			if low := l.FirstIndex(); rng.IntN(3) == 0 && first > low {
				first -= uint64(rng.IntN(int(first-low))) + 1
				term++
			}
			var entries []Entry
			for i := range 1 + rng.IntN(12) {
				data := make([]byte, rng.IntN(1500))
				for j := range data {
					data[j] = byte(rng.Uint32())
				}
				entries = append(entries, Entry{Term: term, Index: first + uint64(i), Type: uint8(rng.IntN(3)), Data: data})
			}
			next := m.clone()
			next.append(State{Term: term, Vote: uint64(rng.IntN(3)), Commit: first - 1}, entries)
			err = change(next, func() error { return l.Append(next.state, entries) })
		}
		if err != nil {
			return err
		}
		if err := states.now().checkFrom(l); err != nil {
			return err
		}
	}
	return nil
}

// openAgain opens the log, again if that fails.
func openAgain(opts Options) (*Log, error) {
	l, err := Open("log", opts)
	if err != nil {
		l, err = Open("log", opts)
	}
	return l, err
}

// checkFrom compares the log with the model from the log's first entry on.
func (m *model) checkFrom(l *Log) error {
	c := m.clone()
	if f := l.FirstIndex(); f > c.base && f <= c.last()+1 {
		c.cut(f)
	}
	return c.check(l)
}

// checkLives opens a crashed disk: the log is in one of the states.
func checkLives(opts Options, states []*model) error {
	l, err := Open("log", opts)
	if err != nil {
		return err
	}
	defer l.Close()
	var errs []error
	for _, m := range states {
		err := m.checkFrom(l)
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return fmt.Errorf("the log is in none of the states that it may have: %w", errors.Join(errs...))
}

// TestFailedFileOperation: each operation that changes a file or the folder
// fails once, on a disk that is full or broken. The log goes on or says that it
// has failed, and no later start finds damage.
func TestFailedFileOperation(t *testing.T) {
	for _, failure := range []error{syscall.ENOSPC, syscall.EIO} {
		for seed := range uint64(4) {
			for n := 1; ; n++ {
				mem := vfs.NewMem()
				mem.MkdirAll("log", 0o755)
				var count atomic.Int64
				opts := testOptions(VFS(errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
					if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && op.Kind != errorfs.OpFileClose && count.Add(1) == int64(n) {
						return failure
					}
					return nil
				}))))
				opts.SegmentBytes = 6 * BlockBytes
				states := &lives{states: []*model{{base: 1}}}
				if err := runLives(opts, rand.New(rand.NewPCG(seed, 13)), states, 40); err != nil {
					t.Fatalf("seed %d, %v at operation %d: %v", seed, failure, n, err)
				}
				opts.FS = VFS(mem)
				if err := checkLives(opts, states.states[len(states.states)-1:]); err != nil {
					t.Fatalf("seed %d, %v at operation %d, opened again: %v", seed, failure, n, err)
				}
				if count.Load() < int64(n) {
					break
				}
				if testing.Short() {
					n += 10
				}
			}
		}
	}
}

// TestHeaderInCacheOnly: the log is opened while the last segment's header may be in the page
// cache only, and that segment is full. If the power is lost then, it is not missing behind the
// next one.
func TestHeaderInCacheOnly(t *testing.T) {
	mem := vfs.NewCrashableMem()
	mem.MkdirAll("log", 0o755)
	root, _ := mem.OpenDir("")
	root.Sync()
	fails, header := false, false
	opts := testOptions(VFS(errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		switch {
		case op.Kind == errorfs.OpFileWriteAt:
			header = op.Offset == 0
		case op.Kind == errorfs.OpFileSync && header && fails:
			fails = false
			return syscall.EIO
		}
		return nil
	}))))
	opts.SegmentBytes, opts.Inline = 6*BlockBytes, true
	l := mustOpenWith(t, opts)
	m := &model{base: 1}
	for range 8 { // each fills a segment
		e := []Entry{{Term: 1, Index: m.last() + 1, Data: make([]byte, 5*BlockBytes-100)}}
		if err := l.Append(State{Term: 1}, e); err != nil {
			t.Fatal(err)
		}
		m.append(State{Term: 1}, e)
	}
	if err := l.Cut(6, 1); err != nil { // leaves spare segments
		t.Fatal(err)
	}
	l.Close()
	fails = true
	if l, err := Open("log", opts); err == nil {
		l.Close()
		t.Fatal("the log was opened: this test shows nothing")
	}
	l = mustOpenWith(t, opts)
	lost := mem.CrashClone(vfs.CrashCloneCfg{})
	l.Close()
	opts.FS = VFS(lost)
	l = mustOpenWith(t, opts)
	defer l.Close()
	if err := m.checkFrom(l); err != nil {
		t.Error(err)
	}
}

func mustOpenWith(t *testing.T, opts Options) *Log {
	t.Helper()
	l, err := Open("log", opts)
	if err != nil {
		t.Fatal(err)
	}
	return l
}
