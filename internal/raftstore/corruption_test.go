package raftstore

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/raftstore/datadir"
	"github.com/quipudb/quipu/internal/store"
)

// TestCorruptState checks that corrupt sstable blocks fail the store with ErrCorrupt and a remedy,
// both while serving and during replay.
func TestCorruptState(t *testing.T) {
	const names = 20_000 // more than the cache holds
	for name, crash := range map[string]bool{"serving": false, "replaying": true} {
		t.Run(name, func(t *testing.T) {
			fs := vfs.NewMem()
			cfg := testConfig(fs)
			addAll := func(s *Store, from int) (failed bool) {
				p := newPool(t, s)
				defer p.Close()
				for i := from; i < names && !failed; i += 100 {
					ops := make([]store.Op, 100)
					for k := range ops {
						ops[k] = add(fmt.Sprint("a counter of some length ", i+k), 1, store.RequestID{})
					}
					failed = do(t, p, ops...)[0].Code != quipu.CodeOK
				}
				return failed
			}
			s := open(t, cfg)
			addAll(s, 0)
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			if crash {
				s = open(t, cfg)
				addAll(s, names-300) // too few for a checkpoint
				KillForTest(s)
			}
			corruptSSTables(t, fs, s.replica.Dir().State())
			fatal := make(chan error, 1)
			cfg.Fatal = func(err error) { fatal <- err }
			s, err := Open(cfg)
			if err == nil {
				if crash {
					t.Error("Open succeeded, want an error during replay")
				}
				if !addAll(s, 0) {
					t.Error("all adds succeeded, want a failure")
				}
				err = <-fatal
				s.Close()
			}
			const remedy = "quipu restore"
			if !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), remedy) || strings.Contains(err.Error(), "\n") {
				t.Errorf("got %v, want a one-line ErrCorrupt that mentions %q", err, remedy)
			}
		})
	}
}

// TestMissingFiles checks that Open returns ErrCorrupt if files are missing or truncated.
func TestMissingFiles(t *testing.T) {
	for name, change := range map[string]func(fs vfs.FS, d *datadir.Dir, table string) error{
		"missing sstable":   func(fs vfs.FS, _ *datadir.Dir, table string) error { return fs.Remove(table) },
		"truncated sstable": func(fs vfs.FS, _ *datadir.Dir, table string) error { return writeFile(fs, table, "bad") },
		"missing log": func(fs vfs.FS, d *datadir.Dir, _ string) error {
			return errors.Join(fs.RemoveAll(d.WAL()), fs.MkdirAll(d.WAL(), 0o755))
		},
		"truncated NODE and copy": func(fs vfs.FS, _ *datadir.Dir, _ string) error {
			return errors.Join(writeFile(fs, "data/NODE", "quipu-node 2\n{}\n"), writeFile(fs, "data/NODE.copy", ""))
		},
		"missing NODE and copy": func(fs vfs.FS, _ *datadir.Dir, _ string) error {
			return errors.Join(fs.Remove("data/NODE"), fs.Remove("data/NODE.copy"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			fs := vfs.NewMem()
			s := open(t, testConfig(fs))
			p := newPool(t, s)
			do(t, p, add("c", 1, store.RequestID{}))
			p.Close()
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			if err := change(fs, s.replica.Dir(), sstables(t, fs, s.replica.Dir().State())[0]); err != nil {
				t.Fatal(err)
			}
			s, err := Open(testConfig(fs))
			if err == nil {
				s.Close()
			}
			if !errors.Is(err, ErrCorrupt) {
				t.Errorf("Open: got %v, want ErrCorrupt", err)
			}
		})
	}
}

func writeFile(fs vfs.FS, path, text string) error {
	f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write([]byte(text))
	return errors.Join(err, f.Close())
}

// sstables returns the paths of the sstables in dir.
func sstables(t *testing.T, fs vfs.FS, dir string) (paths []string) {
	t.Helper()
	files, err := fs.List(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range files {
		if strings.HasSuffix(name, ".sst") {
			paths = append(paths, fs.PathJoin(dir, name))
		}
	}
	return paths
}

// corruptSSTables overwrites bytes in the data blocks of every sstable, leaving the metadata at the
// end intact.
func corruptSSTables(t *testing.T, fs vfs.FS, dir string) {
	t.Helper()
	for _, path := range sstables(t, fs, dir) {
		f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		info, err := f.Stat()
		if err != nil {
			t.Fatal(err)
		}
		for offset := int64(100); offset < info.Size()*3/4; offset += 1000 {
			if _, err := f.WriteAt([]byte{0xff, 0xee, 0xff}, offset); err != nil {
				t.Fatal(err)
			}
		}
		f.Close()
	}
}
