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

// history records the successive expected states of a log. After a crash, the log must be in the last
// acknowledged state or in a later one.
type history struct {
	mu     sync.Mutex
	states []*model
	acked  int // index in states
}

func (h *history) latest() *model { return h.states[len(h.states)-1] }

// apply records next as the expected state, runs change, and then marks next as acknowledged.
func (h *history) apply(next *model, change func() error) error {
	h.mu.Lock()
	h.states = append(h.states, next)
	h.mu.Unlock()
	err := change()
	h.mu.Lock()
	h.acked = len(h.states) - 1
	h.mu.Unlock()
	return err
}

// span returns the indexes of the last acknowledged state and the last started state.
func (h *history) span() (acked, started int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.acked, len(h.states) - 1
}

// TestCrashAtEveryFileOperation checks recovery from a crash before each mutating file operation, with
// none, half or all of the unsynced data surviving. The workload uses tiny segments and overwrites
// suffixes, truncates, restarts and reopens the log, so that each of these is interrupted at every
// step.
func TestCrashAtEveryFileOperation(t *testing.T) {
	seeds := uint64(12)
	if testing.Short() {
		seeds = 2
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { runCrashTest(t, seed) })
	}
}

func runCrashTest(t *testing.T, seed uint64) {
	mem := vfs.NewCrashableMem()
	mem.MkdirAll("log", 0o755)
	root, _ := mem.OpenDir("")
	root.Sync()
	rng := rand.New(rand.NewPCG(seed, 11))
	states := &history{states: []*model{{firstIndex: 1}}}
	disk := &crashingFS{mem: mem, rng: rand.New(rand.NewPCG(seed, 12)), span: states.span}
	opts := testOptions(disk.fs())
	opts.SegmentBytes = 6 * BlockBytes
	if err := runWorkload(opts, rng, states, 60); err != nil {
		t.Fatal(err)
	}
	recoveryCrashes := 0
	for i, c := range disk.crashes {
		// Recover from the crash, and record further crashes during that recovery.
		span := func() (int, int) { return c.acked, c.started }
		recoveryFS := &crashingFS{mem: c.disk, rng: disk.rng, span: span}
		opts.FS = recoveryFS.fs()
		opts.Create = c.started == 0 // the first Open may not have finished
		states := states.states[c.acked : c.started+1]
		if err := checkRecoversToAny(opts, states); err != nil {
			t.Fatalf("crash before file operation %s: %v", c.op, err)
		}
		if i%7 != 0 { // to save time, check only a sample of the recoveries
			continue
		}
		for _, c2 := range recoveryFS.crashes {
			recoveryCrashes++
			opts.FS = VFS(c2.disk)
			if err := checkRecoversToAny(opts, states); err != nil {
				t.Fatalf("crash before file operation %s, then before recovery operation %s: %v", c.op, c2.op, err)
			}
		}
	}
	t.Logf("checked %d crashes and %d more during recovery", len(disk.crashes), recoveryCrashes)
}

// crashingFS records a crash image of the disk before each mutating operation.
type crashingFS struct {
	mem     *vfs.MemFS
	rng     *rand.Rand
	span    func() (acked, started int)
	mu      sync.Mutex
	crashes []crash
}

// crash is a disk image and the range of history states that it may recover to.
type crash struct {
	disk           *vfs.MemFS
	acked, started int
	op             string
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
		_, started := c.span()
		c.crashes = append(c.crashes, crash{
			disk, acked, started, fmt.Sprintf("%d (kind %d, %s)", len(c.crashes), op.Kind, op.Path),
		})
		return nil
	})))
}

// runWorkload applies random changes to a log and records them in states. It retries a failed change
// once, reopening the log first if the error is ErrFailed.
func runWorkload(opts Options, rng *rand.Rand, states *history, steps int) error {
	l, err := openWithRetry(opts)
	if err != nil {
		return err
	}
	defer func() { l.Close() }()
	opts.Create = false
	// change runs do. next is the expected state afterward, or nil if the model is unaffected.
	change := func(next *model, do func() error) error {
		var err error
		if next == nil {
			err = do()
		} else {
			err = states.apply(next, do)
		}
		if err == nil {
			return nil
		}
		if errors.Is(err, ErrFailed) {
			l.Close()
			if l, err = openWithRetry(opts); err != nil {
				return err
			}
			if next == nil || next.checkSuffix(l) == nil {
				return nil // the write took effect despite the error
			}
		}
		return do()
	}
	term := uint64(1)
	for range steps {
		m := states.latest()
		switch rng.IntN(14) {
		case 0:
			err = change(nil, func() error { return l.ConfirmLastFrame() })
		case 1, 2:
			if len(m.entries) > 1 {
				// Truncation is not recorded, because truncated entries may reappear after a crash.
				truncated := m.clone()
				truncated.truncate(m.firstIndex + uint64(rng.IntN(len(m.entries))))
				err = change(nil, func() error { return l.Truncate(truncated.firstIndex-1, truncated.prevTerm) })
			}
		case 3:
			next := m.clone()
			term++
			next.resetTo(m.last()+uint64(rng.IntN(50)), term)
			err = change(next, func() error { return l.Restart(next.firstIndex-1, term) })
		case 4:
			l.Close()
			var reopened *Log
			if reopened, err = openWithRetry(opts); err == nil {
				l = reopened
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
		if err := states.latest().checkSuffix(l); err != nil {
			return err
		}
	}
	return nil
}

// openWithRetry opens the log, retrying once on failure.
func openWithRetry(opts Options) (*Log, error) {
	l, err := Open("log", opts)
	if err != nil {
		l, err = Open("log", opts)
	}
	return l, err
}

// checkSuffix is like check, but ignores model entries that the log has truncated.
func (m *model) checkSuffix(l *Log) error {
	c := m.clone()
	if f := l.FirstIndex(); f > c.firstIndex && f <= c.last()+1 {
		c.truncate(f - 1)
	}
	return c.check(l)
}

// checkRecoversToAny opens the log and checks that it matches one of the states.
func checkRecoversToAny(opts Options, states []*model) error {
	l, err := Open("log", opts)
	if err != nil {
		return err
	}
	defer l.Close()
	var errs []error
	for _, m := range states {
		err := m.checkSuffix(l)
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return fmt.Errorf("log matches none of the allowed states: %w", errors.Join(errs...))
}

// TestFailedFileOperation checks that when any one mutating file operation fails with ENOSPC or EIO,
// the log either continues or reports ErrFailed, and that it reopens without corruption.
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
				states := &history{states: []*model{{firstIndex: 1}}}
				if err := runWorkload(opts, rand.New(rand.NewPCG(seed, 13)), states, 40); err != nil {
					t.Fatalf("seed %d, %v at operation %d: %v", seed, failure, n, err)
				}
				opts.FS = VFS(mem)
				if err := checkRecoversToAny(opts, states.states[len(states.states)-1:]); err != nil {
					t.Fatalf("seed %d, %v at operation %d, after reopening: %v", seed, failure, n, err)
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

// TestUnsyncedHeader checks that if the last segment is full and its header is only in the page cache,
// Open syncs that header before it activates another segment. Otherwise a power loss would leave a gap
// in the chain of segments.
func TestUnsyncedHeader(t *testing.T) {
	mem := vfs.NewCrashableMem()
	mem.MkdirAll("log", 0o755)
	root, _ := mem.OpenDir("")
	root.Sync()
	failSync, wroteHeader := false, false
	opts := testOptions(VFS(errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		switch {
		case op.Kind == errorfs.OpFileWriteAt:
			wroteHeader = op.Offset == 0
		case op.Kind == errorfs.OpFileSync && wroteHeader && failSync:
			failSync = false
			return syscall.EIO
		}
		return nil
	}))))
	opts.SegmentBytes, opts.Inline = 6*BlockBytes, true
	l := mustOpenWith(t, opts)
	m := &model{firstIndex: 1}
	for range 8 { // each fills a segment
		e := []Entry{{Term: 1, Index: m.last() + 1, Data: make([]byte, 5*BlockBytes-100)}}
		if err := l.Append(State{Term: 1}, e); err != nil {
			t.Fatal(err)
		}
		m.append(State{Term: 1}, e)
	}
	if err := l.Truncate(6, 1); err != nil { // leaves spare segments
		t.Fatal(err)
	}
	l.Close()
	failSync = true
	if l, err := Open("log", opts); err == nil {
		l.Close()
		t.Fatal("Open succeeded, want the injected sync failure")
	}
	l = mustOpenWith(t, opts)
	crashImage := mem.CrashClone(vfs.CrashCloneCfg{})
	l.Close()
	opts.FS = VFS(crashImage)
	l = mustOpenWith(t, opts)
	defer l.Close()
	if err := m.checkSuffix(l); err != nil {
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
