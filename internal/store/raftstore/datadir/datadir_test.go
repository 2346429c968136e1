package datadir

import (
	"errors"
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

// mustMake opens a new folder and gives it a cluster.
func mustMake(t *testing.T, fs vfs.FS, name string) *Dir {
	t.Helper()
	d := mustOpen(t, fs, name)
	if err := d.Make(NewID(), 1); err != nil {
		t.Fatal(err)
	}
	return d
}

func TestReopen(t *testing.T) {
	fs := vfs.NewMem()
	d := mustMake(t, fs, "a")
	first := d.Node()
	if err := d.MarkReady(); err != nil {
		t.Fatal(err)
	}
	id, err := d.Begin()
	if err != nil {
		t.Fatal(err)
	}
	d.Close()

	d = mustOpen(t, fs, "a")
	n := d.Node()
	if n.Cluster != first.Cluster || len(n.Unconfirmed) != 1 || n.Unconfirmed[0] != id {
		t.Fatalf("reopened as %+v", n)
	}
	if err := d.Confirm(id, 7); err != nil {
		t.Fatal(err)
	}
	d.Close()
	n = mustOpen(t, fs, "a").Node()
	if n.Incarnation != id || n.ConfirmedAt != 7 || len(n.Unconfirmed) != 0 {
		t.Fatalf("after confirm: %+v", n)
	}
}

func TestRefusals(t *testing.T) {
	ready := func(t *testing.T) vfs.FS {
		fs := vfs.NewMem()
		d := mustMake(t, fs, "a")
		if err := d.MarkReady(); err != nil {
			t.Fatal(err)
		}
		d.Close()
		return fs
	}
	change := func(t *testing.T, fs vfs.FS, edit func(string) string) {
		n, err := readNode(fs, "data/NODE")
		if err != nil {
			t.Fatal(err)
		}
		data, _ := encodeNode(n)
		f, err := fs.Create("data/NODE", vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		f.Write([]byte(edit(string(data))))
		f.Close()
	}
	cases := []struct {
		name string
		node string
		prep func(*testing.T, vfs.FS)
		want string
	}{
		{"another node", "b", func(*testing.T, vfs.FS) {}, `belongs to node "a"`},
		{"no NODE", "a", func(t *testing.T, fs vfs.FS) {
			fs.Remove("data/NODE")
			f, _ := fs.Create("data/wal/x", vfs.WriteCategoryUnspecified)
			f.Close()
		}, "NODE is not"},
		{"newer format", "a", func(t *testing.T, fs vfs.FS) {
			change(t, fs, func(s string) string { return strings.Replace(s, "quipu-node 2", "quipu-node 3", 1) })
		}, "format 3"},
		{"flipped bit", "a", func(t *testing.T, fs vfs.FS) {
			change(t, fs, func(s string) string { return strings.Replace(s, `"name":"a"`, `"name":"c"`, 1) })
		}, "checksum"},
		{"cut short", "a", func(t *testing.T, fs vfs.FS) {
			change(t, fs, func(s string) string { return s[:len(s)/2] })
		}, "damaged"},
		{"empty", "a", func(t *testing.T, fs vfs.FS) {
			change(t, fs, func(string) string { return "" })
		}, "damaged"},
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

// TestForeignFolder: no node begins among somebody else's folders.
func TestForeignFolder(t *testing.T) {
	fs := vfs.NewMem()
	if err := fs.MkdirAll("data/cron.d", 0o755); err != nil {
		t.Fatal(err)
	}
	if _, err := Open("data", Options{FS: fs, NodeName: "a"}); err == nil || !strings.Contains(err.Error(), "other folders, such as cron.d") {
		t.Errorf("a folder with cron.d: %v", err)
	}
	if names, err := fs.List("data"); err != nil || len(names) != 1 {
		t.Errorf("it holds %q, %v", names, err)
	}
	if err := fs.Rename("data/cron.d", "data/.cron.d"); err != nil {
		t.Fatal(err)
	}
	put(t, fs, "data/peer.key", "")
	mustOpen(t, fs, "a").Close()
}

// TestClusterFolder: no node makes itself a home among those of a cluster, and the
// refusal leaves nothing behind.
func TestClusterFolder(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(dir+"/n2", 0o755); err != nil {
		t.Fatal(err)
	}
	put(t, vfs.Default, dir+"/n2/NODE", format1)
	_, err := Open(dir, Options{NodeName: "a"})
	if want := "quipu up --data " + dir; err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want an error with %q", err, want)
	}
	if names, err := vfs.Default.List(dir); err != nil || !slices.Equal(names, []string{"n2"}) {
		t.Errorf("the folder holds %v, %v", names, err)
	}
}

// TestDiscard: a folder that had NODE has it again as it was, and one that belonged
// to a cluster stays.
func TestDiscard(t *testing.T) {
	fs := vfs.NewMem()
	d := mustOpen(t, fs, "a")
	if err := d.SetPeers([]string{"b:1"}, false); err != nil {
		t.Fatal(err)
	}
	before := d.Node()
	d.Close()
	d = mustMake(t, fs, "a")
	put(t, fs, d.State()+"/is", "incomplete")
	if err := d.Discard(); err != nil {
		t.Fatal(err)
	}
	d.Close()
	d = mustOpen(t, fs, "a")
	if now := d.Node(); !reflect.DeepEqual(now, before) {
		t.Errorf("NODE holds %+v, before it was %+v", now, before)
	}
	if folders, err := d.folders(); err != nil || len(folders) > 0 {
		t.Errorf("left are %v, %v", folders, err)
	}
	if err := errors.Join(d.Make(ID{1}, 1), d.MarkReady(), d.Close()); err != nil {
		t.Fatal(err)
	}
	d = mustOpen(t, fs, "a")
	if err := d.Discard(); err == nil || d.New() {
		t.Errorf("the folder of a cluster was discarded: %v", err)
	}
}

// format1 was written by a program that knew only format 1.
const format1 = `quipu-node 1
{"cluster":"0102030405060708090a0b0c0d0e0f10","raftId":1,"name":"n1","ready":true,"incarnation":"a0a1a2a3a4a5a6a7a8a9aaabacadaeaf","confirmedAt":42,"unconfirmed":["f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0f0"]}
crc32c 9c6ab5ce
`

func TestFormat1(t *testing.T) {
	fs := vfs.NewMem()
	fs.MkdirAll("data/wal", 0o755)
	fs.MkdirAll("data/state", 0o755)
	put(t, fs, "data/NODE", format1)
	put(t, fs, "data/wal/x", "log")
	put(t, fs, "data/state/x", "state")
	for range 2 {
		d := mustOpen(t, fs, "n1")
		n := d.Node()
		if d.New() || n.Cluster.String() != "0102030405060708090a0b0c0d0e0f10" || n.ConfirmedAt != 42 || n.Unconfirmed[0][0] != 0xf0 {
			t.Fatalf("read as %+v", n)
		}
		if get(fs, d.WAL()+"/x") != "log" || get(fs, d.State()+"/x") != "state" {
			t.Fatal("log or state are gone")
		}
		if _, err := d.Begin(); err != nil { // writes the present format
			t.Fatal(err)
		}
		d.Close()
	}
}

func put(t *testing.T, fs vfs.FS, name, text string) {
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

// get returns a file's text, "" if it is not there.
func get(fs vfs.FS, name string) string {
	f, err := fs.Open(name)
	if err != nil {
		return ""
	}
	defer f.Close()
	text, _ := io.ReadAll(f)
	return string(text)
}

func TestJoinKey(t *testing.T) {
	fs := vfs.NewMem()
	d := mustOpen(t, fs, "a")
	key := d.Node().JoinKey
	if !d.New() || key == (ID{}) {
		t.Fatalf("an empty folder: %+v", d.Node())
	}
	d.Close()
	d = mustOpen(t, fs, "a")
	if d.Node().JoinKey != key {
		t.Fatal("the key changed with a restart")
	}
	if err := d.Make(NewID(), 7); err != nil {
		t.Fatal(err)
	}
	if n := d.Node(); n.JoinKey != (ID{}) || n.RaftID != 7 || d.New() {
		t.Fatalf("made: %+v", n)
	}
	if err := d.Make(NewID(), 8); err == nil {
		t.Fatal("made twice")
	}
	d.Close()
	d = mustOpen(t, fs, "a") // it was not ready
	defer d.Close()
	if n := d.Node(); !d.New() || n.JoinKey == (ID{}) || n.JoinKey == key || n.RaftID != 0 {
		t.Fatalf("half-made: %+v", n)
	}
}

func TestSetPeers(t *testing.T) {
	fs := vfs.NewMem()
	d := mustMake(t, fs, "a")
	defer d.Close()
	if err := d.SetPeers([]string{"b:1", "a:1", "b:1"}, false); err != nil {
		t.Fatal(err)
	}
	fs.Remove("data/NODE")
	if err := d.SetPeers([]string{"a:1", "b:1"}, false); err != nil {
		t.Fatal(err)
	}
	if get(fs, "data/NODE") != "" {
		t.Fatal("written though nothing changed")
	}
	if err := d.Leave(); err != nil {
		t.Fatal(err)
	}
	if n, err := Read(fs, "data"); err != nil || !slices.Equal(n.Peers, []string{"a:1", "b:1"}) {
		t.Fatalf("after Leave: %+v, %v", n, err)
	}
	if err := d.SetPeers(make([]string, 1000), false); err != nil {
		t.Fatal(err) // one address, a thousand times
	}
	if err := d.SetPeers([]string{strings.Repeat("x", 301)}, false); err == nil || !strings.Contains(err.Error(), "limit is 300") {
		t.Fatalf("a long address: %v", err)
	}
}

// TestReadOnly: a folder is looked at without a trace, unless it is in use or
// there is nothing to see.
func TestReadOnly(t *testing.T) {
	dir := t.TempDir()
	if _, err := Open(dir, Options{ReadOnly: true}); err == nil {
		t.Fatal("an empty folder was opened")
	}
	d, err := Open(dir, Options{NodeName: "a"})
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Make(ID{1}, 1); err != nil {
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
		t.Fatalf("open while it is in use: %v", err)
	}
	d.Close()
	if err := os.WriteFile(dir+"/LOCK", []byte("as it was"), 0o644); err != nil {
		t.Fatal(err)
	}
	d, err = Open(dir, Options{ReadOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	if n := d.Node(); n.Cluster != (ID{1}) || n.Name != "a" {
		t.Fatalf("read %+v", n)
	}
	if _, err := os.Stat(incoming); err != nil {
		t.Fatal("an incoming state was removed")
	}
	if text, _ := os.ReadFile(dir + "/LOCK"); string(text) != "as it was" {
		t.Fatalf("LOCK was written: %s", text)
	}
	if _, err := Open(dir, Options{NodeName: "a"}); err == nil {
		t.Fatal("opened while somebody looks at it")
	}
}

func TestInUse(t *testing.T) {
	dir := t.TempDir()
	d, err := Open(dir, Options{NodeName: "a"})
	if err != nil {
		t.Fatal(err)
	}
	if _, err = Open(dir, Options{NodeName: "a"}); err == nil || !strings.Contains(err.Error(), "in use by process") {
		t.Fatalf("second open: %v", err)
	}
	// Somebody takes LOCK for a leftover.
	if err := os.Remove(dir + "/LOCK"); err != nil {
		t.Fatal(err)
	}
	if _, err = Open(dir, Options{NodeName: "a"}); err == nil || !strings.Contains(err.Error(), "in use by another process") {
		t.Fatalf("second open without LOCK: %v", err)
	}
	d.Close()
	d, err = Open(dir, Options{NodeName: "a"})
	if err != nil {
		t.Fatal(err)
	}
	d.Close()
	if text, err := os.ReadFile(dir + "/LOCK"); err != nil || len(text) > 0 {
		t.Fatalf("LOCK still names %q, %v", text, err)
	}
}

func FuzzDecodeNode(f *testing.F) {
	data, _ := encodeNode(Node{Name: "a", Unconfirmed: []ID{{1}}})
	f.Add(data)
	f.Add([]byte("quipu-node 1\n{}\ncrc32c 00000000\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		n, err := decodeNode(data)
		if err != nil {
			return
		}
		again, err := encodeNode(n)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := decodeNode(again); err != nil {
			t.Fatalf("own encoding refused: %v", err)
		}
	})
}
