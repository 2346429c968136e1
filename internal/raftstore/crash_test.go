package raftstore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
)

// crashDisk is an in-memory file system that can be cloned, while in use, in the state that a crash
// would leave. Some MemFS methods take its clone lock twice, and deadlock if a clone starts in
// between. cloneMu keeps clones from overlapping with those methods.
type crashDisk struct {
	*vfs.MemFS
	cloneMu sync.Mutex
}

func newCrashDisk(mem *vfs.MemFS) *crashDisk {
	root, _ := mem.OpenDir("")
	root.Sync()
	root.Close()
	return &crashDisk{MemFS: mem}
}

func (d *crashDisk) Link(from, to string) error {
	d.cloneMu.Lock()
	defer d.cloneMu.Unlock()
	return d.MemFS.Link(from, to)
}

func (d *crashDisk) Lock(name string) (io.Closer, error) {
	d.cloneMu.Lock()
	defer d.cloneMu.Unlock()
	return d.MemFS.Lock(name)
}

func (d *crashDisk) ReuseForWrite(from, to string, category vfs.DiskWriteCategory) (vfs.File, error) {
	d.cloneMu.Lock()
	defer d.cloneMu.Unlock()
	return d.MemFS.ReuseForWrite(from, to, category)
}

func (d *crashDisk) crash(cfg vfs.CrashCloneCfg) *crashDisk {
	d.cloneMu.Lock()
	defer d.cloneMu.Unlock()
	return &crashDisk{MemFS: d.CrashClone(cfg)}
}

// TestCrash checks that after a crash under concurrent load, every counter is between its acknowledged
// total and its sent total.
func TestCrash(t *testing.T) {
	seeds := uint64(8)
	if testing.Short() {
		seeds = 2
	}
	for seed := range seeds {
		rng := rand.New(rand.NewPCG(seed, 5))
		disk := newCrashDisk(vfs.NewCrashableMem())
		acked := map[string]int64{}
		sent := map[string]int64{}
		for run := range 6 {
			cfg := testConfig(disk)
			s := open(t, cfg)
			p := newPool(t, s)
			for name, minValue := range acked {
				ops := []store.Op{{Kind: store.OpGet, Tenant: quipu.DefaultTenant, Name: name}}
				results := make([]store.Result, 1)
				if err := p.Read(context.Background(), ops, results); err != nil {
					t.Fatal(err)
				}
				if v := results[0].Value.Floor(); v < minValue || v > sent[name] {
					t.Fatalf("seed %d, run %d: got %s = %d, want %d (acknowledged) to %d (sent)",
						seed, run, name, v, minValue, sent[name])
				}
				acked[name], sent[name] = results[0].Value.Floor(), results[0].Value.Floor()
			}
			var mu sync.Mutex
			var wg sync.WaitGroup
			untilCrash := 100 + rng.IntN(400)
			var crashed *crashDisk
			for worker := range 4 {
				wr := rand.New(rand.NewPCG(seed, uint64(100+worker)))
				wg.Go(func() {
					for range 200 {
						var ops []store.Op
						for range 1 + wr.IntN(40) {
							ops = append(ops, add(fmt.Sprint("c", wr.IntN(50)), 1, store.RequestID{}))
						}
						mu.Lock()
						if crashed == nil {
							for i := range ops {
								sent[ops[i].Name]++
							}
						}
						mu.Unlock()
						results := make([]store.Result, len(ops))
						p.Do(context.Background(), ops, nil, results)
						mu.Lock()
						if crashed == nil {
							for i := range ops {
								if results[i].Code == quipu.CodeOK {
									acked[ops[i].Name]++
								}
							}
							if untilCrash--; untilCrash == 0 {
								crashed = disk.crash(vfs.CrashCloneCfg{UnsyncedDataPercent: rng.IntN(3) * 50, RNG: rng})
							}
						}
						mu.Unlock()
					}
				})
			}
			wg.Wait()
			p.Close()
			s.Close()
			if crashed == nil {
				crashed = disk.crash(vfs.CrashCloneCfg{RNG: rng})
			}
			disk = crashed
		}
	}
}

// runWorkload runs a fixed sequence of adds with and without request IDs, item adds and checkpoints,
// with a restart in the middle. It records the sent and acknowledged operations in tally.
func runWorkload(cfg Config, tally *tally) error {
	cfg.LogBytes = 1 << 30 // disables automatic checkpoints
	for run := range workloadRuns {
		s, err := Open(cfg)
		if err != nil {
			return err
		}
		p, err := pool.New(pool.Config{Store: s})
		if err != nil {
			return err
		}
		for step := range workloadSteps {
			ops := []store.Op{keyedAdd(run, step), {
				Kind: store.OpAddItem, Tenant: quipu.DefaultTenant, Name: "items", Member: fmt.Sprint(run, "/", step),
			}}
			for i := range 12 {
				ops = append(ops, add(fmt.Sprint("c", (step*7+i*5)%40), 1, store.RequestID{}))
			}
			tally.record(tally.sent, ops, nil)
			results := make([]store.Result, len(ops))
			p.Do(context.Background(), ops, nil, results)
			tally.record(tally.acked, ops, results)
			if step%8 == 5 {
				if err := s.checkpoints.Checkpoint(); err != nil && !errors.Is(err, syscall.ENOSPC) {
					return err
				}
			}
		}
		p.Close()
		if err := s.Close(); err != nil && !errors.Is(err, syscall.ENOSPC) {
			return err
		}
	}
	return nil
}

const (
	workloadRuns  = 2
	workloadSteps = 20
)

// keyedAdd returns the workload's add with a request ID for the given step.
func keyedAdd(run, step int) store.Op {
	return add(fmt.Sprintf("keyed-%d-%d", run, step), 3, store.RequestID{Key: fmt.Sprintf("once-%d-%d", run, step)})
}

// tally holds the sent and acknowledged totals for each name.
type tally struct {
	mu          sync.Mutex
	sent, acked map[string]int64
	out         io.Writer // if not nil, receives a line for every update
}

func newTally() *tally { return &tally{sent: map[string]int64{}, acked: map[string]int64{}} }

// record adds the successful operations to totals, or all operations if results is nil.
func (t *tally) record(totals map[string]int64, ops []store.Op, results []store.Result) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := range ops {
		if results != nil && results[i].Code != quipu.CodeOK {
			continue
		}
		if ops[i].Kind == store.OpAddItem {
			totals[ops[i].Name]++
		} else {
			totals[ops[i].Name] += ops[i].Value.Floor()
		}
		if t.out != nil {
			label := "sent"
			if results != nil {
				label = "acked"
			}
			fmt.Fprintln(t.out, label, ops[i].Name, totals[ops[i].Name])
		}
	}
}

func (t *tally) clone() *tally {
	t.mu.Lock()
	defer t.mu.Unlock()
	return &tally{sent: maps.Clone(t.sent), acked: maps.Clone(t.acked)}
}

// check opens a crashed store and compares it with the tally. It then retries every add that has a
// request ID, and verifies that each is applied exactly once.
func (t *tally) check(cfg Config) error {
	s, err := Open(cfg)
	if err != nil {
		return fmt.Errorf("open after the crash: %w", err)
	}
	defer s.Close()
	p, err := pool.New(pool.Config{Store: s})
	if err != nil {
		return err
	}
	defer p.Close()
	before := map[string]int64{}
	for name, sent := range t.sent {
		op := store.Op{Kind: store.OpGet, Tenant: quipu.DefaultTenant, Name: name}
		if name == "items" {
			op.Kind = store.OpCount
		}
		r := make([]store.Result, 1)
		if err := p.Read(context.Background(), []store.Op{op}, r); err != nil {
			return err
		}
		before[name] = r[0].Value.Floor()
		if v := r[0].Value.Floor(); v < t.acked[name] || v > sent {
			return fmt.Errorf("got %s = %d, want %d (acknowledged) to %d (sent)", name, v, t.acked[name], sent)
		}
	}
	for run := range workloadRuns {
		for step := range workloadSteps {
			op := keyedAdd(run, step)
			r := make([]store.Result, 1)
			p.Do(context.Background(), []store.Op{op}, nil, r)
			if r[0].Code != quipu.CodeOK || r[0].Value != quipu.Int(3) || r[0].Replayed != (before[op.Name] == 3) {
				return fmt.Errorf("retry of %s at value %d: got %+v, want 3, replayed only if already applied",
					op.Name, before[op.Name], r[0])
			}
		}
	}
	return nil
}

// TestCrashAtEveryFileOperation checks that the store recovers from a crash before each file
// modification of the workload, with none, half or all of the unsynced data surviving.
func TestCrashAtEveryFileOperation(t *testing.T) {
	type crash struct {
		disk  *crashDisk
		tally *tally
		op    string
	}
	var mu sync.Mutex
	var crashes []crash
	disk, tally := newCrashDisk(vfs.NewCrashableMem()), newTally()
	rng := rand.New(rand.NewPCG(1, 2))
	fs := errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() != errorfs.OpIsWrite || op.Kind == errorfs.OpFileClose {
			return nil
		}
		mu.Lock()
		defer mu.Unlock()
		if testing.Short() && len(crashes)%20 != 0 {
			crashes = append(crashes, crash{}) // a placeholder that is counted but not checked
			return nil
		}
		// Capture the acknowledged totals before the disk and the sent totals after it, so that both
		// remain valid bounds despite concurrent writes.
		bounds := tally.clone()
		after := disk.crash(vfs.CrashCloneCfg{UnsyncedDataPercent: len(crashes) % 3 * 50, RNG: rng})
		bounds.sent = tally.clone().sent
		crashes = append(crashes, crash{after, bounds, fmt.Sprintf("%d (kind %d, %s)", len(crashes), op.Kind, op.Path)})
		return nil
	}))
	if err := runWorkload(testConfig(fs), tally); err != nil {
		t.Fatal(err)
	}
	checked := 0
	for _, c := range crashes {
		if c.disk == nil {
			continue
		}
		if err := c.tally.check(testConfig(c.disk)); err != nil {
			t.Errorf("crash before file operation %s: %v", c.op, err)
		}
		checked++
	}
	t.Logf("%d of %d crashes checked", checked, len(crashes))
}

// TestFailedWriteWhileOpening checks that Open either succeeds or returns the error when any one of
// its file modifications fails. It runs in a subprocess, because fatal Pebble errors leave goroutines
// blocked forever.
func TestFailedWriteWhileOpening(t *testing.T) {
	if os.Getenv("QUIPU_TEST_FAIL_OPENING") == "" {
		cmd := exec.Command(os.Args[0], "-test.run=^TestFailedWriteWhileOpening$", "-test.timeout=5m")
		cmd.Env = append(os.Environ(), "QUIPU_TEST_FAIL_OPENING=1")
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Errorf("%v\n%s", err, out)
		}
		t.Logf("%s", out)
		return
	}
	before := newCrashDisk(vfs.NewCrashableMem())
	if err := runWorkload(testConfig(before), newTally()); err != nil {
		t.Fatal(err)
	}
	for n, reported := int64(1), 0; ; n++ {
		disk := before.crash(vfs.CrashCloneCfg{})
		var count atomic.Int64
		var opened atomic.Bool
		cfg := testConfig(errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && op.Kind != errorfs.OpFileClose &&
				!opened.Load() && count.Add(1) == n {
				return syscall.EIO
			}
			return nil
		})))
		cfg.Fatal = func(error) {}
		s, err := Open(cfg)
		opened.Store(true)
		switch {
		case err == nil:
			s.Close()
		case strings.Contains(err.Error(), syscall.EIO.Error()): // Pebble's fatal errors keep only the text
			reported++
		default:
			fmt.Printf("operation %d failed: %v\n", n, err)
			os.Exit(1)
		}
		if count.Load() < n {
			fmt.Printf("%d operations, %d failures reported\n", n-1, reported)
			os.Exit(0)
		}
	}
}

// noSpaceEnv tells the test's subprocess at which file operation the disk becomes full.
const noSpaceEnv = "QUIPU_TEST_NO_SPACE_FROM"

// TestNoSpaceAtEveryFileOperation checks that no acknowledged write is lost if the disk fills up at
// any file modification of the workload. The node may reject writes or exit, but must start again once
// there is space.
func TestNoSpaceAtEveryFileOperation(t *testing.T) {
	dir := os.Getenv("QUIPU_TEST_NO_SPACE_DIR")
	if dir != "" {
		from, _ := strconv.ParseInt(os.Getenv(noSpaceEnv), 10, 64)
		noSpaceChild(dir, from)
	}
	step := 1
	if testing.Short() {
		step = 40
	}
	for n := 1; ; n += step {
		dir := t.TempDir() + "/data"
		cmd := exec.Command(os.Args[0], "-test.run=^TestNoSpaceAtEveryFileOperation$")
		cmd.Env = append(os.Environ(), "QUIPU_TEST_NO_SPACE_DIR="+dir, fmt.Sprintf("%s=%d", noSpaceEnv, n))
		out, _ := cmd.CombinedOutput()
		tally, completed := parseTally(string(out))
		cfg := testConfig(vfs.Default)
		cfg.Dir = dir
		if err := tally.check(cfg); err != nil {
			t.Fatalf("full from operation %d: %v\n%s", n, err, out)
		}
		if completed {
			t.Logf("%d operations", n-1)
			return
		}
	}
}

// noSpaceChild runs the workload in the subprocess. It prints every tally update immediately, because
// it may exit at any point.
func noSpaceChild(dir string, from int64) {
	tally := newTally()
	tally.out = os.Stdout
	var count atomic.Int64
	exit := func(err error) {
		if count.Load() < from {
			fmt.Println("completed", err)
		}
		os.Exit(1)
	}
	cfg := testConfig(errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		switch op.Kind {
		case errorfs.OpCreate, errorfs.OpLink, errorfs.OpMkdirAll, errorfs.OpRename, errorfs.OpReuseForWrite,
			errorfs.OpFilePreallocate, errorfs.OpFileWrite, errorfs.OpFileWriteAt, errorfs.OpFileSync, errorfs.OpFileSyncData:
			if count.Add(1) >= from {
				return syscall.ENOSPC
			}
		}
		return nil
	})))
	cfg.Dir = dir
	cfg.Fatal = exit
	exit(runWorkload(cfg, tally))
}

// parseTally parses the output of noSpaceChild. completed is true if the disk never became full.
func parseTally(out string) (t *tally, completed bool) {
	t = newTally()
	for line := range strings.Lines(out) {
		f := strings.Fields(line)
		if len(f) > 0 && f[0] == "completed" {
			completed = true
		}
		if len(f) != 3 {
			continue
		}
		v, err := strconv.ParseInt(f[2], 10, 64)
		if err != nil {
			continue
		}
		switch f[0] {
		case "sent":
			t.sent[f[1]] = v
		case "acked":
			t.acked[f[1]] = v
		}
	}
	return t, completed
}
