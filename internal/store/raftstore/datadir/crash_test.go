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
)

// step is one change of a folder in the life that the tests run.
type step struct {
	name string
	do   func(t *testing.T, fs vfs.FS, d *Dir) error
}

// life is a folder's way through everything that may happen to it. Log and
// state are one file each, which tells what they are.
var life = []step{
	{"make", func(t *testing.T, fs vfs.FS, d *Dir) error { return d.Make(ID{1}, 1) }},
	{"ready", func(t *testing.T, fs vfs.FS, d *Dir) error {
		put(t, fs, d.WAL()+"/is", "log 1")
		put(t, fs, d.State()+"/is", "state 1")
		for _, path := range []string{d.WAL(), d.State()} {
			if err := syncFolder(fs, path); err != nil {
				return err
			}
		}
		return d.MarkReady()
	}},
	{"peers", func(t *testing.T, fs vfs.FS, d *Dir) error { return d.SetPeers([]string{"b:1"}, false) }},
	{"begin", func(t *testing.T, fs vfs.FS, d *Dir) error { _, err := d.Begin(); return err }},
	{"confirm", func(t *testing.T, fs vfs.FS, d *Dir) error { return d.Confirm(ID{2}, 9) }},
	{"an incoming state that stays incomplete", func(t *testing.T, fs vfs.FS, d *Dir) error {
		path, err := d.NewState()
		if err == nil {
			put(t, fs, path+"/is", "incomplete")
		}
		return err
	}},
	{"switch", func(t *testing.T, fs vfs.FS, d *Dir) error { return switchState(t, fs, d, "state 2") }},
	{"log restarted", func(t *testing.T, fs vfs.FS, d *Dir) error { return d.LogRestarted() }},
	{"switch again", func(t *testing.T, fs vfs.FS, d *Dir) error { return switchState(t, fs, d, "state 3") }},
	{"leave", func(t *testing.T, fs vfs.FS, d *Dir) error { return d.Leave() }},
	{"make again", func(t *testing.T, fs vfs.FS, d *Dir) error { return d.Make(ID{3}, 2) }},
}

func switchState(t *testing.T, fs vfs.FS, d *Dir, is string) error {
	path, err := d.NewState()
	if err != nil {
		return err
	}
	if names, err := fs.List(path); err != nil || len(names) > 0 {
		t.Fatalf("the folder for an incoming state holds %v, %v", names, err)
	}
	put(t, fs, path+"/is", is)
	return d.SwitchState(path, 100, 5)
}

// picture is what counts of a folder; ids that are drawn are left out.
type picture struct {
	Node       Node
	Log, State string
	Folders    []string
}

func look(fs vfs.FS, d *Dir) picture {
	p := picture{Node: d.Node()}
	if p.Node.JoinKey != (ID{}) {
		p.Node.JoinKey = ID{0xff}
	}
	for i := range p.Node.Unconfirmed {
		p.Node.Unconfirmed = append([]ID(nil), p.Node.Unconfirmed...)
		p.Node.Unconfirmed[i] = ID{0xff}
	}
	p.Folders, _ = d.folders()
	if slices.Sort(p.Folders); len(p.Folders) == 0 {
		p.Folders = nil
	}
	p.Log, p.State = get(fs, d.WAL()+"/is"), get(fs, d.State()+"/is")
	return p
}

// reopened is how a folder that looks like this is found by the next Open.
func (p picture) reopened() picture {
	if !p.Node.Ready {
		return picture{Node: Node{Name: p.Node.Name, Peers: p.Node.Peers, JoinKey: ID{0xff}}}
	}
	p.Folders = []string{cmp.Or(p.Node.StateFolder, stateDir), walDir} // sorted
	return p
}

// TestCrashAtEveryFileOperation: wherever a change of the folder is cut off, it
// is found whole as it was before or as it is after.
func TestCrashAtEveryFileOperation(t *testing.T) {
	type crash struct {
		disk *vfs.MemFS
		step int
		op   string
	}
	var crashes []crash
	mem, rng, at := vfs.NewCrashableMem(), rand.New(rand.NewPCG(1, 1)), 0
	fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			for _, keep := range []int{0, 50, 100} {
				disk := mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: keep, RNG: rng})
				crashes = append(crashes, crash{disk, at, fmt.Sprintf("kind %d, %s, %d%% kept", op.Kind, op.Path, keep)})
			}
		}
		return nil
	}))
	d := mustOpen(t, fs, "a")
	pictures := []picture{look(fs, d)}
	for i, s := range life {
		at = i + 1
		if err := s.do(t, fs, d); err != nil {
			t.Fatalf("%s: %v", s.name, err)
		}
		pictures = append(pictures, look(fs, d))
	}
	at++
	d.Close()
	for _, c := range crashes {
		name := "open"
		if c.step > 0 && c.step <= len(life) {
			name = life[c.step-1].name
		}
		for range 2 {
			d, err := Open("data", Options{FS: c.disk, NodeName: "a"})
			if err != nil {
				t.Fatalf("crash during %q (%s): %v", name, c.op, err)
			}
			got := look(c.disk, d)
			before := pictures[max(c.step-1, 0)].reopened()
			after := pictures[min(c.step, len(life))].reopened()
			if !reflect.DeepEqual(got, before) && !reflect.DeepEqual(got, after) {
				t.Fatalf("crash during %q (%s):\n found %+v\nbefore %+v\n after %+v", name, c.op, got, before, after)
			}
			d.Close()
		}
	}
	t.Logf("%d crashes", len(crashes))
}

// TestPowerLossAfterCutOffChange: a process ends after it has replaced NODE, and before that is
// durable. What the next one finds, and builds upon, the loss of power does not take back.
func TestPowerLossAfterCutOffChange(t *testing.T) {
	mem, switching, renamed := vfs.NewCrashableMem(), false, false
	fs := errorfs.Wrap(mem, errorfs.InjectorFunc(func(op errorfs.Op) error {
		renamed = renamed || switching && op.Kind == errorfs.OpRename
		if renamed && op.Kind == errorfs.OpFileSync {
			return syscall.EIO
		}
		return nil
	}))
	d := mustOpen(t, fs, "a")
	for _, s := range life[:2] { // until it is ready
		if err := s.do(t, fs, d); err != nil {
			t.Fatal(err)
		}
	}
	switching = true
	if err := switchState(t, fs, d, "state 2"); !errors.Is(err, ErrUnknown) {
		t.Fatalf("the change was not cut off: %v", err)
	}
	d.Close()
	d = mustOpen(t, mem, "a")
	found := look(mem, d)
	lost := mem.CrashClone(vfs.CrashCloneCfg{})
	d.Close()
	d = mustOpen(t, lost, "a")
	defer d.Close()
	if got := look(lost, d); !reflect.DeepEqual(got, found) {
		t.Errorf("found %+v\nthen  %+v", found, got)
	}
}

// TestFailedFileOperation: each operation of the disk fails once. Unless the
// error says that the outcome is unknown, the folder is as it was and the change
// can be made again; else a new start finds it as it was or changed.
func TestFailedFileOperation(t *testing.T) {
	unknown, refused := 0, 0
	pictures := map[string]picture{} // after each step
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
			refused++
			d = mustOpen(t, fs, "a")
		}
		for _, s := range life {
			before := look(mem, d)
			err := s.do(t, mem, d)
			if errors.Is(err, ErrUnknown) {
				unknown++
				d.Close()
				d = mustOpen(t, fs, "a")
				got, after := look(mem, d), pictures[s.name].reopened()
				if !reflect.DeepEqual(got, before.reopened()) && !reflect.DeepEqual(got, after) {
					t.Fatalf("operation %d, %s failed with %v:\n found %+v\nbefore %+v\n after %+v", n, s.name, err, got, before, after)
				}
				break
			}
			if err != nil {
				refused++
				if got := look(mem, d); !reflect.DeepEqual(got.Node, before.Node) || before.Node.Ready && (got.Log != before.Log || got.State != before.State) {
					t.Fatalf("operation %d, %s failed with %v:\n found %+v\nbefore %+v", n, s.name, err, got, before)
				}
				if err := s.do(t, mem, d); err != nil {
					t.Fatalf("operation %d, %s, again: %v", n, s.name, err)
				}
			}
			pictures[s.name] = look(mem, d)
		}
		d.Close()
		if count < n {
			t.Logf("%d operations: %d refused, %d unknown", n-1, refused, unknown)
			return
		}
	}
}

// TestCrashDuringRestore: wherever a restore is cut off, a node finds all of it, or
// nothing that it had begun; or the folder is refused, and takes the restore again.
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
	restore := func(fs vfs.FS) (begun int) {
		d, err := Open("data", Options{FS: fs, NodeName: "a", Restore: true})
		if err != nil {
			t.Fatal(err)
		}
		begun = len(crashes)
		if err := errors.Join(d.Make(ID{1}, 1), switchState(t, fs, d, "restored"), d.MarkReady(), d.Close()); err != nil {
			t.Fatal(err)
		}
		return begun
	}
	begun := restore(fs)
	refused, whole := 0, 0
	for i, disk := range slices.Clone(crashes) {
		d, err := Open("data", Options{FS: disk, NodeName: "a"})
		switch {
		case err != nil && strings.Contains(err.Error(), "quipu restore"):
			refused++
			restore(disk)
			continue
		case err != nil:
			t.Fatalf("crash %d: %v", i, err)
		case get(disk, d.State()+"/is") == "restored":
			whole++
		case i >= begun:
			t.Fatalf("crash %d: the folder is taken for an empty one: %+v", i, d.Node())
		}
		d.Close()
	}
	if refused == 0 || whole == 0 {
		t.Errorf("of %d crashes %d were refused, %d found whole", len(crashes), refused, whole)
	}
}
