package datadir

import (
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func mustOpen(t *testing.T, fs vfs.FS, name string) *Dir {
	t.Helper()
	d, err := Open("data", Options{FS: fs, NodeName: name})
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// mustInit opens a new directory and assigns it to a cluster.
func mustInit(t *testing.T, fs vfs.FS, name string) *Dir {
	t.Helper()
	d := mustOpen(t, fs, name)
	if err := d.Init(NewID(), 1); err != nil {
		t.Fatal(err)
	}
	return d
}

func TestReopen(t *testing.T) {
	fs := vfs.NewMem()
	d := mustInit(t, fs, "a")
	first := d.Node()
	if err := d.MarkReady(); err != nil {
		t.Fatal(err)
	}
	id, err := d.BeginIncarnation()
	if err != nil {
		t.Fatal(err)
	}
	d.Close()

	d = mustOpen(t, fs, "a")
	n := d.Node()
	if n.Cluster != first.Cluster || len(n.Unconfirmed) != 1 || n.Unconfirmed[0] != id {
		t.Fatalf("after reopening: got %+v, want cluster %s and unconfirmed incarnation %s", n, first.Cluster, id)
	}
	if err := d.ConfirmIncarnation(id, 7); err != nil {
		t.Fatal(err)
	}
	d.Close()
	n = mustOpen(t, fs, "a").Node()
	if n.Incarnation != id || n.ConfirmedAt != 7 || len(n.Unconfirmed) != 0 {
		t.Fatalf("got %+v, want only incarnation %s, confirmed at 7", n, id)
	}
}

func TestOpenErrors(t *testing.T) {
	ready := func(t *testing.T) vfs.FS {
		fs := vfs.NewMem()
		d := mustInit(t, fs, "a")
		if err := d.MarkReady(); err != nil {
			t.Fatal(err)
		}
		d.Close()
		return fs
	}
	editNodeFile := func(t *testing.T, fs vfs.FS, edit func(string) string) {
		n, err := readNode(fs, "data")
		if err != nil {
			t.Fatal(err)
		}
		data, _ := encodeNode(n)
		for _, name := range nodeFiles {
			writeFile(t, fs, "data/"+name, edit(string(data)))
		}
	}
	withFormat := func(format int) string {
		text := fmt.Sprintf("quipu-node %d\n{}\n", format)
		return fmt.Sprintf("%scrc32c %08x\n", text, crc32.Checksum([]byte(text), castagnoli))
	}
	cases := []struct {
		name string
		node string
		prep func(*testing.T, vfs.FS)
		want string
	}{
		{"wrong node name", "b", func(*testing.T, vfs.FS) {}, `belongs to node "a"`},
		{"no NODE", "a", func(t *testing.T, fs vfs.FS) {
			fs.Remove("data/NODE")
			fs.Remove("data/NODE.copy")
			f, _ := fs.Create("data/wal/x", vfs.WriteCategoryUnspecified)
			f.Close()
		}, "NODE is missing"},
		{"newer format", "a", func(t *testing.T, fs vfs.FS) {
			writeFile(t, fs, "data/NODE", withFormat(Format+1))
		}, "has format 4"},
		{"older format", "a", func(t *testing.T, fs vfs.FS) {
			writeFile(t, fs, "data/NODE", withFormat(Format-1))
		}, "has format 2"},
		{"flipped bit", "a", func(t *testing.T, fs vfs.FS) {
			editNodeFile(t, fs, func(s string) string { return strings.Replace(s, `"name":"a"`, `"name":"c"`, 1) })
		}, "checksum"},
		{"truncated", "a", func(t *testing.T, fs vfs.FS) {
			editNodeFile(t, fs, func(s string) string { return s[:len(s)/2] })
		}, "corrupt"},
		{"empty", "a", func(t *testing.T, fs vfs.FS) {
			editNodeFile(t, fs, func(string) string { return "" })
		}, "corrupt"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			fs := ready(t)
			c.prep(t, fs)
			_, err := Open("data", Options{FS: fs, NodeName: c.node})
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Fatalf("got %v, want an error with %q", err, c.want)
			}
		})
	}
}

// TestUnrelatedSubdirectory checks that Open rejects a directory with unrelated subdirectories, but
// allows hidden directories and plain files.
func TestUnrelatedSubdirectory(t *testing.T) {
	fs := vfs.NewMem()
	if err := fs.MkdirAll("data/cron.d", 0o755); err != nil {
		t.Fatal(err)
	}
	_, err := Open("data", Options{FS: fs, NodeName: "a"})
	if want := "other directories, such as cron.d"; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want an error with %q", err, want)
	}
	if names, err := fs.List("data"); err != nil || len(names) != 1 {
		t.Errorf("got files %q, %v, want only cron.d", names, err)
	}
	if err := fs.Rename("data/cron.d", "data/.cron.d"); err != nil {
		t.Fatal(err)
	}
	writeFile(t, fs, "data/peer.key", "")
	mustOpen(t, fs, "a").Close()
}

// TestClusterDirectory checks that Open rejects a directory created by "quipu up" and leaves it
// unchanged.
func TestClusterDirectory(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(dir+"/n2", 0o755); err != nil {
		t.Fatal(err)
	}
	writeFile(t, vfs.Default, dir+"/n2/NODE", "")
	_, err := Open(dir, Options{NodeName: "a"})
	if want := "quipu up --data " + dir; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want an error with %q", err, want)
	}
	if names, err := vfs.Default.List(dir); err != nil || !slices.Equal(names, []string{"n2"}) {
		t.Errorf("got files %v, %v, want only n2", names, err)
	}
}

// TestDiscard checks that Discard restores the original NODE, and that it fails on a directory that
// already belonged to a cluster.
func TestDiscard(t *testing.T) {
	fs := vfs.NewMem()
	d := mustOpen(t, fs, "a")
	if err := d.SetPeers([]string{"b:1"}, false); err != nil {
		t.Fatal(err)
	}
	before := d.Node()
	d.Close()
	d = mustInit(t, fs, "a")
	writeFile(t, fs, d.State()+"/marker", "incomplete")
	if err := d.Discard(); err != nil {
		t.Fatal(err)
	}
	d.Close()
	d = mustOpen(t, fs, "a")
	if current := d.Node(); !reflect.DeepEqual(current, before) {
		t.Errorf("NODE: got %+v, want %+v", current, before)
	}
	if dirs, err := d.managedDirs(); err != nil || len(dirs) > 0 {
		t.Errorf("got subdirectories %v, %v, want none", dirs, err)
	}
	if err := errors.Join(d.Init(ID{1}, 1), d.MarkReady(), d.Close()); err != nil {
		t.Fatal(err)
	}
	d = mustOpen(t, fs, "a")
	if err := d.Discard(); err == nil || d.IsNew() {
		t.Errorf("Discard of a member's directory: got %v and %+v, want an error and no change", err, d.Node())
	}
}

func writeFile(t *testing.T, fs vfs.FS, name, text string) {
	t.Helper()
	f, err := fs.Create(name, vfs.WriteCategoryUnspecified)
	if err == nil {
		_, err = f.Write([]byte(text))
	}
	if err == nil {
		err = f.Sync()
	}
	if err == nil {
		err = f.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
}

// readFile returns the contents of a file, or "" if it does not exist.
func readFile(fs vfs.FS, name string) string {
	f, err := fs.Open(name)
	if err != nil {
		return ""
	}
	defer f.Close()
	text, _ := io.ReadAll(f)
	return string(text)
}

// TestJoinKey checks that the join key survives a restart, is cleared by Init, and is regenerated
// after an interrupted initialization.
func TestJoinKey(t *testing.T) {
	fs := vfs.NewMem()
	d := mustOpen(t, fs, "a")
	key := d.Node().JoinKey
	if !d.IsNew() || key == (ID{}) {
		t.Fatalf("got %+v, want a new directory with a join key", d.Node())
	}
	d.Close()
	d = mustOpen(t, fs, "a")
	if d.Node().JoinKey != key {
		t.Fatalf("after reopening: got join key %s, want %s", d.Node().JoinKey, key)
	}
	if err := d.Init(NewID(), 7); err != nil {
		t.Fatal(err)
	}
	if n := d.Node(); n.JoinKey != (ID{}) || n.RaftID != 7 || d.IsNew() {
		t.Fatalf("after Init: got %+v, want a cluster, Raft ID 7 and no join key", n)
	}
	if err := d.Init(NewID(), 8); err == nil {
		t.Fatal("second Init succeeded, want an error")
	}
	d.Close()
	d = mustOpen(t, fs, "a") // MarkReady was never called
	defer d.Close()
	if n := d.Node(); !d.IsNew() || n.JoinKey == (ID{}) || n.JoinKey == key || n.RaftID != 0 {
		t.Fatalf("after interrupted initialization: got %+v, want a new directory with a different join key", n)
	}
}

func TestSetPeers(t *testing.T) {
	fs := vfs.NewMem()
	d := mustInit(t, fs, "a")
	defer d.Close()
	if err := d.SetPeers([]string{"b:1", "a:1", "b:1"}, false); err != nil {
		t.Fatal(err)
	}
	fs.Remove("data/NODE")
	if err := d.SetPeers([]string{"a:1", "b:1"}, false); err != nil {
		t.Fatal(err)
	}
	if readFile(fs, "data/NODE") != "" {
		t.Fatal("SetPeers rewrote NODE although the peers did not change")
	}
	if err := d.Leave(); err != nil {
		t.Fatal(err)
	}
	if n, err := Read(fs, "data"); err != nil || !slices.Equal(n.Peers, []string{"a:1", "b:1"}) {
		t.Fatalf("after Leave: got %+v, %v, want peers a:1 and b:1", n, err)
	}
	if err := d.SetPeers(make([]string, 1000), false); err != nil {
		t.Fatal(err) // duplicates do not count toward the limit
	}
	err := d.SetPeers([]string{strings.Repeat("x", 301)}, false)
	if err == nil || !strings.Contains(err.Error(), "limit is 300") {
		t.Fatalf("long address: got %v, want a limit error", err)
	}
}

// TestReadOnly checks that a read-only Open modifies nothing, takes the lock, and fails on a directory
// that is empty or in use.
func TestReadOnly(t *testing.T) {
	dir := t.TempDir()
	if _, err := Open(dir, Options{ReadOnly: true}); err == nil {
		t.Fatal("read-only Open of an empty directory succeeded, want an error")
	}
	d, err := Open(dir, Options{NodeName: "a"})
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Init(ID{1}, 1); err != nil {
		t.Fatal(err)
	}
	if err := d.MarkReady(); err != nil {
		t.Fatal(err)
	}
	incoming, err := d.NewState()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Open(dir, Options{ReadOnly: true}); err == nil || !strings.Contains(err.Error(), "in use by process") {
		t.Fatalf("read-only Open of a locked directory: got %v, want ErrInUse with a PID", err)
	}
	d.Close()
	if err := os.WriteFile(dir+"/LOCK", []byte("original text"), 0o644); err != nil {
		t.Fatal(err)
	}
	d, err = Open(dir, Options{ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	if n := d.Node(); n.Cluster != (ID{1}) || n.Name != "a" {
		t.Fatalf("got %+v, want node a of cluster %s", n, ID{1})
	}
	if _, err := os.Stat(incoming); err != nil {
		t.Fatal("read-only Open removed the incoming state")
	}
	if text, _ := os.ReadFile(dir + "/LOCK"); string(text) != "original text" {
		t.Fatalf("LOCK: got %q, want it unchanged", text)
	}
	if _, err := Open(dir, Options{NodeName: "a"}); err == nil {
		t.Fatal("Open succeeded while the directory was open read-only, want an error")
	}
}

func TestInUse(t *testing.T) {
	dir := t.TempDir()
	d, err := Open(dir, Options{NodeName: "a"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err = Open(dir, Options{NodeName: "a"}); err == nil || !strings.Contains(err.Error(), "in use by process") {
		t.Fatalf("second Open: got %v, want ErrInUse with a PID", err)
	}
	// The directory stays locked even if an operator deletes LOCK.
	if err := os.Remove(dir + "/LOCK"); err != nil {
		t.Fatal(err)
	}
	_, err = Open(dir, Options{NodeName: "a"})
	if err == nil || !strings.Contains(err.Error(), "in use by another process") {
		t.Fatalf("second Open without LOCK: got %v, want ErrInUse", err)
	}
	d.Close()
	d, err = Open(dir, Options{NodeName: "a"})
	if err != nil {
		t.Fatal(err)
	}
	d.Close()
	if text, err := os.ReadFile(dir + "/LOCK"); err != nil || len(text) > 0 {
		t.Fatalf("LOCK after Close: got %q, %v, want an empty file", text, err)
	}
}

func FuzzDecodeNode(f *testing.F) {
	data, _ := encodeNode(Node{Name: "a", Unconfirmed: []ID{{1}}})
	f.Add(data)
	f.Add([]byte("quipu-node 2\n{}\ncrc32c 00000000\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		n, err := decodeNode(data)
		if err != nil {
			return
		}
		encoded, err := encodeNode(n)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := decodeNode(encoded); err != nil {
			t.Fatalf("decode after re-encoding: %v", err)
		}
	})
}
