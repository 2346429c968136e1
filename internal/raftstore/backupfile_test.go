package raftstore

import (
	"archive/tar"
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/internal/ledger/backupfile"
	"github.com/quipudb/quipu/internal/store"
)

// smallBackup returns a backup of one counter with the value 5 and one request ID.
func smallBackup(t testing.TB) []byte {
	s := open(t, testConfig(vfs.NewMem()))
	defer s.Close()
	p := newPool(t, s)
	defer p.Close()
	do(t, p, add("c", 5, store.NewIDSource(nil).Next()))
	var backup bytes.Buffer
	if err := s.Backup(t.Context(), &backup, "" /* id */); err != nil {
		t.Fatal(err)
	}
	return backup.Bytes()
}

func readBackupInMemory(t *testing.T, data []byte) error {
	fs := vfs.NewMem()
	if err := fs.MkdirAll("state", 0o755); err != nil {
		t.Fatal(err)
	}
	_, err := readBackup(t.Context(), bytes.NewReader(data), fs, "state", backupfile.RestoreOptions{})
	return err
}

// TestCorruptBackup checks that a change to any byte and a truncation to any length are detected.
func TestCorruptBackup(t *testing.T) {
	backup := smallBackup(t)
	for i := range backup {
		if err := readBackupInMemory(t, backup[:i]); !errors.Is(err, backupfile.ErrInvalid) {
			t.Fatalf("first %d of %d bytes: got %v, want %v", i, len(backup), err, backupfile.ErrInvalid)
		}
		mask := byte(1) << (i % 8)
		backup[i] ^= mask
		if err := readBackupInMemory(t, backup); !errors.Is(err, backupfile.ErrInvalid) {
			t.Fatalf("byte %d xor %#x: got %v, want %v", i, mask, err, backupfile.ErrInvalid)
		}
		backup[i] ^= mask
	}
}

// TestVerifyBackup checks the report for a valid backup, and the error for each kind of invalid file.
func TestVerifyBackup(t *testing.T) {
	backup := smallBackup(t)
	r, err := backupfile.Verify(t.Context(), bytes.NewReader(backup))
	if err != nil || r.Backup.Node != "n" || r.State.Index != r.Backup.Entry || r.State.RequestIDs != 1 ||
		len(r.State.Tenants) != 1 || r.State.Tenants[0].Sum.Floor() != 5 {
		t.Errorf("got %+v, %v; want a backup of node n with the sum 5 and one request ID", r, err)
	}

	archive := func(name, content string) []byte {
		var b bytes.Buffer
		w := tar.NewWriter(&b)
		w.WriteHeader(&tar.Header{Name: name, Size: int64(len(content))})
		io.WriteString(w, content)
		w.Close()
		return b.Bytes()
	}
	for name, c := range map[string]struct {
		data []byte
		want string
	}{
		"empty":         {nil, "does not start with the header"},
		"text":          {bytes.Repeat([]byte("x"), 2000), "does not start with the header"},
		"other archive": {archive("notes", "text"), "does not start with the header"},
		"old format":    {archive("BACKUP", `{"format":2}`), "has format 2"},
		"new format":    {archive("BACKUP", `{"format":4}`), "has format 4"},
		"no checksum":   {archive("BACKUP", `{"format":3}`), "truncated"},
		"truncated":     {backup[:len(backup)/2], "truncated"},
		"extra byte":    {append(bytes.Clone(backup), 0), "unexpected data"},
		"changed":       {bytes.Replace(backup, []byte(`"node": "n"`), []byte(`"node": "m"`), 1), "checksum mismatch"},
	} {
		_, err := backupfile.Verify(t.Context(), bytes.NewReader(c.data))
		if !errors.Is(err, backupfile.ErrInvalid) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want an invalid backup and %q", name, err, c.want)
		}
	}

	errRead := errors.New("injected read error")
	for _, n := range []int{0, len(backup) / 2} {
		_, err = backupfile.Verify(t.Context(), io.MultiReader(bytes.NewReader(backup[:n]), iotest.ErrReader(errRead)))
		if !errors.Is(err, errRead) || errors.Is(err, backupfile.ErrInvalid) {
			t.Errorf("read error after %d bytes: got %v, want only %v", n, err, errRead)
		}
	}
}

// TestSparseBackup checks that a small hostile file cannot fill the disk. A sparse member of a tar archive
// expands to any number of zeros.
func TestSparseBackup(t *testing.T) {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	const header = `{"format":3}`
	w.WriteHeader(&tar.Header{Name: "BACKUP", Size: int64(len(header))})
	io.WriteString(w, header)
	// The writer omits records that start with GNU.sparse, so they are renamed afterward.
	w.WriteHeader(&tar.Header{Name: "state/000001.sst", PAXRecords: map[string]string{
		"XXX.sparse.major": "0", "XXX.sparse.minor": "1", "XXX.sparse.numblocks": "0", "XXX.sparse.size": "1000000",
	}})
	w.Close()
	archive := bytes.ReplaceAll(b.Bytes(), []byte("XXX."), []byte("GNU."))

	fs := vfs.NewMem()
	var opts backupfile.RestoreOptions
	if _, err := readBackup(t.Context(), bytes.NewReader(archive), fs, "", opts); !errors.Is(err, backupfile.ErrInvalid) {
		t.Errorf("got %v, want %v", err, backupfile.ErrInvalid)
	}
	if names, _ := fs.List(""); len(names) > 0 {
		info, _ := fs.Stat(names[0])
		t.Errorf("an archive of %d bytes created a file of %d bytes", len(archive), info.Size())
	}
}
