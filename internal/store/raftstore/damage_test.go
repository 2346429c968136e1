package raftstore

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
)

// TestDamagedState: a state with blocks that are not what was written ends the store when it
// meets them, while it counts and while it is opened, and says what to do.
func TestDamagedState(t *testing.T) {
	const names = 20_000 // more than stay in memory
	for what, crash := range map[string]bool{"counting": false, "replaying": true} {
		t.Run(what, func(t *testing.T) {
			fs := vfs.NewMem()
			cfg := testConfig(fs)
			addAll := func(s *Store, from int) (failed bool) {
				p := newPool(t, s)
				defer p.Close()
				for i := from; i < names && !failed; i += 100 {
					ops := make([]quipu.Op, 100)
					for k := range ops {
						ops[k] = add(fmt.Sprint("a counter of some length ", i+k), 1, quipu.RequestID{})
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
				s.Kill()
			}
			damage(t, fs, s.replica.dir.State())
			ended := make(chan error, 1)
			cfg.Fatal = func(err error) { ended <- err }
			s, err := Open(cfg)
			if err == nil {
				if crash {
					t.Error("it was opened")
				}
				if !addAll(s, 0) {
					t.Error("all was counted")
				}
				err = <-ended
				s.Close()
			}
			if !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "quipu node rebuild --data data") || strings.Contains(err.Error(), "\n") {
				t.Errorf("it says %v", err)
			}
		})
	}
}

// TestMissingFiles: so does what is missing, or cut off.
func TestMissingFiles(t *testing.T) {
	for what, change := range map[string]func(fs vfs.FS, d *datadir.Dir, table string) error{
		"no table":  func(fs vfs.FS, _ *datadir.Dir, table string) error { return fs.Remove(table) },
		"cut table": func(fs vfs.FS, _ *datadir.Dir, table string) error { return write(fs, table, "cut") },
		"no log": func(fs vfs.FS, d *datadir.Dir, _ string) error {
			return errors.Join(fs.RemoveAll(d.WAL()), fs.MkdirAll(d.WAL(), 0o755))
		},
		"NODE": func(fs vfs.FS, _ *datadir.Dir, _ string) error { return write(fs, "data/NODE", "quipu-node 2\n{}\n") },
	} {
		t.Run(what, func(t *testing.T) {
			fs := vfs.NewMem()
			s := open(t, testConfig(fs))
			p := newPool(t, s)
			do(t, p, add("c", 1, quipu.RequestID{}))
			p.Close()
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			if err := change(fs, s.replica.dir, tables(t, fs, s.replica.dir.State())[0]); err != nil {
				t.Fatal(err)
			}
			s, err := Open(testConfig(fs))
			if err == nil {
				s.Close()
			}
			if !errors.Is(err, ErrDamaged) {
				t.Errorf("it says %v", err)
			}
		})
	}
}

func write(fs vfs.FS, path, text string) error {
	f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write([]byte(text))
	return errors.Join(err, f.Close())
}

// tables returns the files of a state that hold what was counted.
func tables(t *testing.T, fs vfs.FS, dir string) (paths []string) {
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

// damage changes bytes in the tables of a state, but leaves what tells how they are read.
func damage(t *testing.T, fs vfs.FS, dir string) {
	t.Helper()
	for _, path := range tables(t, fs, dir) {
		f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		info, err := f.Stat()
		if err != nil {
			t.Fatal(err)
		}
		for at := int64(100); at < info.Size()*3/4; at += 1000 {
			if _, err := f.WriteAt([]byte{0xff, 0xee, 0xff}, at); err != nil {
				t.Fatal(err)
			}
		}
		f.Close()
	}
}
