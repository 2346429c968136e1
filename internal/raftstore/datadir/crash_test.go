package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/quipudb/quipu/internal/raftstore/wal"
)

// step is one operation on a data directory.
type step struct {
	name string
	do   func(t *testing.T, fs vfs.FS, d *Dir) error
}

// lifecycle takes a directory through all its transitions. The log and each state are represented by a
// marker file whose text identifies them.
var lifecycle = []step{
	{"init", func(t *testing.T, fs vfs.FS, d *Dir) error { return d.Init(ID{1}, 1) }},
	{"ready", func(t *testing.T, fs vfs.FS, d *Dir) error {
		writeFile(t, fs, d.WAL()+"/marker", "log 1")
		writeFile(t, fs, d.State()+"/marker", "state 1")
		for _, path := range []string{d.WAL(), d.State()} {
			if err := wal.SyncDir(fs, path); err != nil {
				return err
			}
		}
		return d.MarkReady()
	}},
	{"peers", func(t *testing.T, fs vfs.FS, d *Dir) error { return d.SetPeers([]string{"b:1"}, false) }},
	{"begin", func(t *testing.T, fs vfs.FS, d *Dir) error { _, err := d.BeginIncarnation(); return err }},
	{"confirm", func(t *testing.T, fs vfs.FS, d *Dir) error { return d.ConfirmIncarnation(ID{2}, 9) }},
	{"abandon incoming state", func(t *testing.T, fs vfs.FS, d *Dir) error {
		path, err := d.NewState()
		if err == nil {
			writeFile(t, fs, path+"/marker", "incomplete")
		}
		return err
	}},
	{"switch", func(t *testing.T, fs vfs.FS, d *Dir) error { return switchState(t, fs, d, "state 2") }},
	{"log restarted", func(t *testing.T, fs vfs.FS, d *Dir) error { return d.MarkLogRestarted() }},
	{"switch again", func(t *testing.T, fs vfs.FS, d *Dir) error { return switchState(t, fs, d, "state 3") }},
	{"leave", func(t *testing.T, fs vfs.FS, d *Dir) error { return d.Leave() }},
	{"init again", func(t *testing.T, fs vfs.FS, d *Dir) error { return d.Init(ID{3}, 2) }},
}

func switchState(t *testing.T, fs vfs.FS, d *Dir, marker string) error {
	path, err := d.NewState()
	if err != nil {
		return err
	}
	if names, err := fs.List(path); err != nil || len(names) > 0 {
		t.Fatalf("incoming state directory: got %v, %v, want it empty", names, err)
	}
	writeFile(t, fs, path+"/marker", marker)
	return d.SwitchState(path, 100, 5)
}

// summary holds the contents of a directory for comparison. Random IDs are replaced by a constant.
type summary struct {
	Node       Node
	Log, State string
	Dirs       []string
}

func summarize(fs vfs.FS, d *Dir) summary {
	s := summary{Node: d.Node()}
	if s.Node.JoinKey != (ID{}) {
		s.Node.JoinKey = ID{0xff}
	}
	for i := range s.Node.Unconfirmed {
		s.Node.Unconfirmed = append([]ID(nil), s.Node.Unconfirmed...)
		s.Node.Unconfirmed[i] = ID{0xff}
	}
	s.Dirs, _ = d.managedDirs()
	slices.Sort(s.Dirs)
	if len(s.Dirs) == 0 {
		s.Dirs = nil
	}
	s.Log, s.State = readFile(fs, d.WAL()+"/marker"), readFile(fs, d.State()+"/marker")
	return s
}

// reopened returns the summary expected after the directory is closed and opened again.
func (s summary) reopened() summary {
	if !s.Node.Ready {
		return summary{
			Node: Node{Name: s.Node.Name, Peers: s.Node.Peers, JoinKey: ID{0xff}, RepairCluster: s.Node.RepairCluster},
		}
	}
	s.Dirs = []string{cmp.Or(s.Node.StateDir, stateDir), walDir} // sorted
	return s
}

// TestCrashAtEveryFileOperation checks that each step is atomic: after a crash at any point, Open
// finds the directory as it was either before or after the step.
func TestCrashAtEveryFileOperation(t *testing.T) {
	type crash struct {
		disk *vfs.MemFS
		step int
		op   string
	}
	var crashes []crash
	mem := vfs.NewCrashableMem()
	rng := rand.New(rand.NewPCG(1, 1))
	currentStep := 0 // 0 is Open, i+1 is lifecycle[i], and the last step is Close
	fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			for _, keep := range []int{0, 50, 100} {
				disk := mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: keep, RNG: rng})
				crashes = append(crashes, crash{disk, currentStep, fmt.Sprintf("kind %d, %s, %d%% kept", op.Kind, op.Path, keep)})
			}
		}
		return nil
	}))
	d := mustOpen(t, fs, "a")
	summaries := []summary{summarize(fs, d)}
	for i, s := range lifecycle {
		currentStep = i + 1
		if err := s.do(t, fs, d); err != nil {
			t.Fatalf("%s: %v", s.name, err)
		}
		summaries = append(summaries, summarize(fs, d))
	}
	currentStep++
	d.Close()
	for _, c := range crashes {
		name := "open"
		if c.step > 0 && c.step <= len(lifecycle) {
			name = lifecycle[c.step-1].name
		}
		for range 2 { // the second Open checks the result of the first one's cleanup
			d, err := Open("data", Options{FS: c.disk, NodeName: "a"})
			if err != nil {
				t.Fatalf("crash during %q (%s): %v", name, c.op, err)
			}
			got := summarize(c.disk, d)
			before := summaries[max(c.step-1, 0)].reopened()
			after := summaries[min(c.step, len(lifecycle))].reopened()
			if !reflect.DeepEqual(got, before) && !reflect.DeepEqual(got, after) {
				t.Fatalf("crash during %q (%s):\n got %+v\nwant %+v\n  or %+v", name, c.op, got, before, after)
			}
			if node, other := readFile(c.disk, "data/NODE"), readFile(c.disk, "data/NODE.copy"); node != other {
				t.Fatalf("crash during %q (%s): after Open, NODE is %q but its copy is %q", name, c.op, node, other)
			}
			d.Close()
			c.disk.Remove("data/NODE") // the second Open must find the same in the copy
		}
	}
	t.Logf("%d crashes", len(crashes))
}

// TestOpenSyncsNodeFile checks that if a process exits between renaming NODE and syncing the
// directory, the next Open makes the rename durable, so that a power loss cannot revert it.
func TestOpenSyncsNodeFile(t *testing.T) {
	mem, switching, renamed := vfs.NewCrashableMem(), false, false
	fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		renamed = renamed || switching && op.Kind == errorfs.OpRename
		if renamed && op.Kind == errorfs.OpFileSync {
			return syscall.EIO
		}
		return nil
	}))
	d := mustOpen(t, fs, "a")
	for _, s := range lifecycle[:2] { // init and ready
		if err := s.do(t, fs, d); err != nil {
			t.Fatal(err)
		}
	}
	switching = true
	if err := switchState(t, fs, d, "state 2"); !errors.Is(err, ErrUnknown) {
		t.Fatalf("SwitchState: got %v, want ErrUnknown", err)
	}
	d.Close()
	d = mustOpen(t, mem, "a")
	want := summarize(mem, d)
	crashImage := mem.CrashClone(vfs.CrashCloneCfg{})
	d.Close()
	d = mustOpen(t, crashImage, "a")
	defer d.Close()
	if got := summarize(crashImage, d); !reflect.DeepEqual(got, want) {
		t.Errorf("after power loss:\n got %+v\nwant %+v", got, want)
	}
}

// TestFailedFileOperation checks the failure of each mutating file operation in turn. After
// ErrUnknown, Open must find the directory as it was before or after the step. After any other error,
// the directory must be unchanged and a retry must succeed.
func TestFailedFileOperation(t *testing.T) {
	unknown, rejected := 0, 0
	summaries := map[string]summary{} // after each step
	for n := 1; ; n++ {
		mem, count := vfs.NewMem(), 0
		fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() != errorfs.OpIsWrite || op.Kind == errorfs.OpFileClose {
				return nil
			}
			if count++; count == n {
				return syscall.EIO
			}
			return nil
		}))
		d, err := Open("data", Options{FS: fs, NodeName: "a"})
		if err != nil {
			rejected++
			d = mustOpen(t, fs, "a")
		}
		for _, s := range lifecycle {
			before := summarize(mem, d)
			err := s.do(t, mem, d)
			if errors.Is(err, ErrUnknown) {
				unknown++
				d.Close()
				d = mustOpen(t, fs, "a")
				got, after := summarize(mem, d), summaries[s.name].reopened()
				if !reflect.DeepEqual(got, before.reopened()) && !reflect.DeepEqual(got, after) {
					t.Fatalf("operation %d, %s failed with %v:\n got %+v\nwant %+v\n  or %+v", n, s.name, err, got, before, after)
				}
				break
			}
			if err != nil {
				rejected++
				got := summarize(mem, d)
				dataChanged := before.Node.Ready && (got.Log != before.Log || got.State != before.State)
				if dataChanged || !reflect.DeepEqual(got.Node, before.Node) {
					t.Fatalf("operation %d, %s failed with %v:\n got %+v\nwant %+v", n, s.name, err, got, before)
				}
				if err := s.do(t, mem, d); err != nil {
					t.Fatalf("operation %d, retry of %s: %v", n, s.name, err)
				}
			}
			summaries[s.name] = summarize(mem, d)
		}
		d.Close()
		if count < n {
			t.Logf("%d operations: %d not applied, %d unknown", n-1, rejected, unknown)
			return
		}
	}
}

// TestCrashDuringRestore checks that an interrupted restore is never mistaken for an empty directory.
// Once the restore has started, Open either finds it complete or fails, in which case the restore can
// be repeated.
func TestCrashDuringRestore(t *testing.T) {
	var crashes []*vfs.MemFS
	mem, rng := vfs.NewCrashableMem(), rand.New(rand.NewPCG(1, 1))
	fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			for _, keep := range []int{0, 50, 100} {
				crashes = append(crashes, mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: keep, RNG: rng}))
			}
		}
		return nil
	}))
	restore := func(fs vfs.FS) (startedAt int) {
		d, err := Open("data", Options{FS: fs, NodeName: "a", Restore: true})
		if err != nil {
			t.Fatal(err)
		}
		startedAt = len(crashes)
		if err := errors.Join(d.Init(ID{1}, 1), switchState(t, fs, d, "restored"), d.MarkReady(), d.Close()); err != nil {
			t.Fatal(err)
		}
		return startedAt
	}
	startedAt := restore(fs)
	rejected, complete := 0, 0
	for i, disk := range slices.Clone(crashes) {
		d, err := Open("data", Options{FS: disk, NodeName: "a"})
		switch {
		case err != nil && strings.Contains(err.Error(), "quipu restore"):
			rejected++
			restore(disk)
			continue
		case err != nil:
			t.Fatalf("crash %d: %v", i, err)
		case readFile(disk, d.State()+"/marker") == "restored":
			complete++
		case i >= startedAt:
			t.Fatalf("crash %d: interrupted restore opened as an empty directory: %+v", i, d.Node())
		}
		d.Close()
	}
	if rejected == 0 || complete == 0 {
		t.Errorf("%d crashes: got %d rejected and %d complete, want some of each", len(crashes), rejected, complete)
	}
}
