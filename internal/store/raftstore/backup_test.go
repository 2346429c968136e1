package raftstore

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/quipudb/quipu"
)

func diskConfig(t *testing.T, dir, node string) Config {
	return Config{Dir: dir, NodeName: node, SegmentBytes: 1 << 20, LogBytes: 4 << 20, FreeSpaceFloorBytes: 1}
}

// counted opens a folder, adds to c and with a request id, and says what came.
func counted(t *testing.T, dir, node string, id quipu.RequestID) (value int64, keyed quipu.Result) {
	t.Helper()
	s := open(t, diskConfig(t, dir, node))
	p := newPool(t, s)
	r := do(t, p, add("c", 1, quipu.RequestID{}), add("keyed", 5, id))
	p.Close()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return r[0].Value, r[1]
}

// TestBackup: a backup taken under way holds what was acknowledged, request ids
// included; it becomes a cluster of its own, and damage to it is found.
func TestBackup(t *testing.T) {
	dir, id := t.TempDir(), quipu.NewIDSource(nil).Next()
	s := open(t, diskConfig(t, dir+"/a", "a"))
	p := newPool(t, s)
	for range 100 {
		do(t, p, add("c", 1, quipu.RequestID{}))
	}
	do(t, p, add("keyed", 5, id))
	var backup bytes.Buffer
	if err := s.Backup(t.Context(), &backup); err != nil {
		t.Fatal(err)
	}
	do(t, p, add("c", 1, quipu.RequestID{}))
	p.Close()
	s.Close()
	if left, _ := filepath.Glob(dir + "/a/" + outgoing + "*"); len(left) > 0 {
		t.Errorf("left behind: %v", left)
	}

	info, err := Restore(bytes.NewReader(backup.Bytes()), dir+"/b", "b")
	if err != nil || info.Node != "a" {
		t.Fatal(info, err)
	}
	if v, keyed := counted(t, dir+"/b", "b", id); v != 101 || !keyed.Replayed || keyed.Value != 5 {
		t.Errorf("restored: c stands at %d, keyed %+v", v, keyed)
	}
	if _, err := Restore(bytes.NewReader(backup.Bytes()), dir+"/b", "b"); err == nil {
		t.Error("a folder in use was restored into")
	}

	flipped := bytes.Clone(backup.Bytes())
	flipped[bytes.Index(flipped, []byte("[Options]"))] ^= 1
	for name, c := range map[string]struct {
		data []byte
		want string
	}{
		"cut off": {backup.Bytes()[:backup.Len()/2], "read the backup|not whole|restore"},
		"damaged": {flipped, "damaged"},
		"no tar":  {[]byte(strings.Repeat("x", 2000)), "read the backup"},
		"empty":   {nil, "not whole"},
	} {
		_, err := Restore(bytes.NewReader(c.data), dir+"/"+name, "b")
		found := false
		for _, want := range strings.Split(c.want, "|") {
			found = found || err != nil && strings.Contains(err.Error(), want)
		}
		if !found {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := Restore(bytes.NewReader(backup.Bytes()), dir+"/cut off", "b"); err != nil {
		t.Errorf("after a restore that failed: %v", err)
	}
}

// TestBackupBehindFailedCheckpoint: a backup holds what was acknowledged before it, also where
// a checkpoint had failed, which the next one finishes as it was.
func TestBackupBehindFailedCheckpoint(t *testing.T) {
	dir := t.TempDir()
	s := open(t, diskConfig(t, dir+"/a", "a"))
	p := newPool(t, s)
	do(t, p, add("c", 1, quipu.RequestID{}))
	ended, end := context.WithCancel(t.Context())
	end()
	if _, _, err := s.replica.ledger.Checkpoint(ended); err == nil {
		t.Fatal("the checkpoint did not fail: this test shows nothing")
	}
	do(t, p, add("c", 1, quipu.RequestID{}))
	var backup bytes.Buffer
	if err := s.Backup(t.Context(), &backup); err != nil {
		t.Fatal(err)
	}
	p.Close()
	s.Close()
	if _, err := Restore(&backup, dir+"/b", "b"); err != nil {
		t.Fatal(err)
	}
	if v, _ := counted(t, dir+"/b", "b", quipu.RequestID{}); v != 3 {
		t.Errorf("restored after two adds, and one more: c stands at %d", v)
	}
}

// TestRestoreFails: a restore that fails leaves no folder that a node would start in,
// and what was there before stays.
func TestRestoreFails(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(dir+"/there", 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(dir+"/there/.mine", nil, 0o644); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{dir + "/there", dir + "/new/data"} {
		if _, err := Restore(strings.NewReader("no backup"), path, "a"); err == nil || strings.Contains(err.Error(), "remove") {
			t.Errorf("%s: %v", path, err)
		}
	}
	var left []string
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		left = append(left, strings.TrimPrefix(path, dir))
		return err
	})
	if want := []string{"", "/there", "/there/.mine"}; err != nil || !slices.Equal(left, want) {
		t.Errorf("left are %q, %v; want %q", left, err, want)
	}
}

// TestRestoreKilled: what is left if a restore is killed while it reads is no node's.
func TestRestoreKilled(t *testing.T) {
	dir, killed := t.TempDir(), t.TempDir()
	read := readerFunc(func([]byte) (int, error) {
		return 0, errors.Join(os.CopyFS(killed, os.DirFS(dir)), io.EOF)
	})
	if _, err := Restore(read, dir, "a"); err == nil {
		t.Fatal("nothing was restored")
	}
	if _, err := Open(diskConfig(t, killed, "a")); err == nil || !strings.Contains(err.Error(), "quipu restore") {
		t.Errorf("a node starts with %v", err)
	}
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// TestRecover: the folder of one member, which was killed, becomes the first of a
// new cluster, and stays as it is.
func TestRecover(t *testing.T) {
	dir, id := t.TempDir(), quipu.NewIDSource(nil).Next()
	if v, _ := counted(t, dir+"/a", "a", id); v != 1 {
		t.Fatal(v)
	}
	info, err := Recover(dir+"/a", dir+"/b", "b")
	if err != nil || info.Node.Name != "a" {
		t.Fatal(info, err)
	}
	if v, keyed := counted(t, dir+"/b", "b", id); v != 2 || !keyed.Replayed {
		t.Errorf("recovered: c stands at %d, keyed %+v", v, keyed)
	}
	if v, _ := counted(t, dir+"/a", "a", id); v != 2 {
		t.Errorf("the old folder: c stands at %d", v)
	}
}
