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

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/ledger/backupfile"
	"github.com/quipudb/quipu/internal/raftstore/datadir"
	"github.com/quipudb/quipu/internal/raftstore/replica"
	"github.com/quipudb/quipu/internal/raftstore/wal"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

func diskConfig(dir, node string) Config {
	return Config{Dir: dir, NodeName: node, SegmentBytes: 1 << 20, LogBytes: 4 << 20, MinFreeSpaceBytes: 1}
}

// openAndAdd opens a data directory, adds 1 to "c", adds 5 to "withID" with the request ID, and closes
// the store. It returns the value of "c" and the result of the second add.
func openAndAdd(t *testing.T, dir, node string, id store.RequestID) (value int64, withID store.Result) {
	t.Helper()
	s := open(t, diskConfig(dir, node))
	p := newPool(t, s)
	r := do(t, p, add("c", 1, store.RequestID{}), add("withID", 5, id))
	p.Close()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return r[0].Value.Floor(), r[1]
}

// TestBackup checks that an online backup restores all acknowledged writes and request IDs, and that
// Restore rejects invalid archives.
func TestBackup(t *testing.T) {
	dir, id := t.TempDir(), store.NewIDSource(nil).Next()
	s := open(t, diskConfig(dir+"/a", "a"))
	p := newPool(t, s)
	for range 100 {
		do(t, p, add("c", 1, store.RequestID{}))
	}
	do(t, p, add("withID", 5, id))
	var backup bytes.Buffer
	if err := s.Backup(t.Context(), &backup, "" /* id */); err != nil {
		t.Fatal(err)
	}
	do(t, p, add("c", 1, store.RequestID{}))
	p.Close()
	s.Close()
	if remaining, _ := filepath.Glob(dir + "/a/" + replica.OutgoingPrefix + "*"); len(remaining) > 0 {
		t.Errorf("temporary directories were not removed: %v", remaining)
	}

	info, err := restore(t, bytes.NewReader(backup.Bytes()), dir+"/b", "b")
	if err != nil || info.Node != "a" {
		t.Fatalf("Restore: got %+v, %v; want a backup of node a", info, err)
	}
	// c is the 100 restored adds plus one from openAndAdd. The add after the backup is not included.
	if v, withID := openAndAdd(t, dir+"/b", "b", id); v != 101 || !withID.Replayed || withID.Value != quipu.Int(5) {
		t.Errorf("after restore: got c = %d and retry result %+v, want 101 and a replayed 5", v, withID)
	}
	if _, err := restore(t, bytes.NewReader(backup.Bytes()), dir+"/b", "b"); err == nil {
		t.Error("Restore overwrote an existing data directory")
	}

	if _, err := restore(t, bytes.NewReader(backup.Bytes()[:backup.Len()-1]), dir+"/truncated", "b"); !errors.Is(err,
		backupfile.ErrInvalid) {
		t.Errorf("Restore of a truncated backup: got %v, want %v", err, backupfile.ErrInvalid)
	}
	if _, err := restore(t, bytes.NewReader(backup.Bytes()), dir+"/truncated", "b"); err != nil {
		t.Errorf("Restore after a failed attempt: %v", err)
	}
}

// TestBackupAfterFailedCheckpoint checks that a backup includes writes made after a failed checkpoint.
// A retried checkpoint keeps its original index, so Backup must write another one.
func TestBackupAfterFailedCheckpoint(t *testing.T) {
	dir := t.TempDir()
	s := open(t, diskConfig(dir+"/a", "a"))
	p := newPool(t, s)
	do(t, p, add("c", 1, store.RequestID{}))
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if _, _, err := s.replica.Current().Ledger.Checkpoint(canceled); err == nil {
		t.Fatal("test setup: the checkpoint did not fail")
	}
	do(t, p, add("c", 1, store.RequestID{}))
	var backup bytes.Buffer
	if err := s.Backup(t.Context(), &backup, "" /* id */); err != nil {
		t.Fatal(err)
	}
	p.Close()
	s.Close()
	if _, err := restore(t, &backup, dir+"/b", "b"); err != nil {
		t.Fatal(err)
	}
	if v, _ := openAndAdd(t, dir+"/b", "b", store.RequestID{}); v != 3 {
		t.Errorf("got c = %d, want 3 (two restored adds and a new one)", v)
	}
}

// TestElectionsAfterRestore grows a restored node to a cluster, and then passes the lead around. The terms
// of the backup's cluster must not carry over, or a node would compare them with those of the new log.
func TestElectionsAfterRestore(t *testing.T) {
	t.Parallel()
	dir, net := t.TempDir(), newNetwork()
	openAndAdd(t, dir+"/a", "a", store.RequestID{})
	s := open(t, diskConfig(dir+"/a", "a")) // the restart begins a second term
	var backup bytes.Buffer
	if err := errors.Join(s.Backup(t.Context(), &backup, "" /* id */), s.Close()); err != nil {
		t.Fatal(err)
	}
	if _, err := restore(t, &backup, dir+"/n1", "n1"); err != nil {
		t.Fatal(err)
	}
	nodes := startCluster(t, net, 3, ignoreFatal, func(cfg *Config) {
		cfg.FS, cfg.Dir = wal.DiskFS(), dir+"/"+cfg.NodeName
	})
	for i, next := range []*member{nodes[1], nodes[2], nodes[0]} {
		poll.UntilNoError(t, "the transfer", func() error { return next.TransferLeadership(t.Context(), next.cfg.NodeName) })
		if got, want := do(t, next.pool, add("c", 1, store.RequestID{}))[0].Value, quipu.Int(int64(2+i)); got != want {
			t.Errorf("got c = %v, want %v", got, want)
		}
	}
	for _, m := range nodes {
		if err := m.Err(); err != nil {
			t.Errorf("%s: %v", m.cfg.NodeName, err)
		}
		m.stop()
	}
}

// TestFailedRestoreCleansUp checks that a failed restore removes everything it created, and nothing
// else.
func TestFailedRestoreCleansUp(t *testing.T) {
	dir := t.TempDir()
	if err := os.Mkdir(dir+"/existing", 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(dir+"/existing/.keep", nil, 0o644); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{dir + "/existing", dir + "/new/data"} {
		_, err := restore(t, strings.NewReader("not a backup"), path, "a")
		if err == nil || strings.Contains(err.Error(), "remove") {
			t.Errorf("%s: got %v, want an error that does not ask for manual removal", path, err)
		}
	}
	var remaining []string
	err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		remaining = append(remaining, strings.TrimPrefix(path, dir))
		return err
	})
	if want := []string{"", "/existing", "/existing/.keep"}; err != nil || !slices.Equal(remaining, want) {
		t.Errorf("remaining files: got %q, %v; want %q", remaining, err, want)
	}
}

func restore(t *testing.T, from io.Reader, path, name string) (RestoreInfo, error) {
	return Restore(t.Context(), from, path, name, backupfile.RestoreOptions{})
}

// TestRestoreKilled checks that Open rejects a directory left behind by a killed restore.
func TestRestoreKilled(t *testing.T) {
	dir, killed := t.TempDir(), t.TempDir()
	// Copy the directory in the middle of the restore, as a kill would leave it.
	read := readerFunc(func([]byte) (int, error) {
		return 0, errors.Join(os.CopyFS(killed, os.DirFS(dir)), io.EOF)
	})
	if _, err := restore(t, read, dir, "a"); err == nil {
		t.Fatal("Restore succeeded with empty input")
	}
	if _, err := Open(diskConfig(killed, "a")); err == nil || !strings.Contains(err.Error(), "quipu restore") {
		t.Errorf("Open: got %v, want an error that mentions quipu restore", err)
	}
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// TestRecover checks that Recover creates a new cluster from a member's data directory and leaves the
// original usable.
func TestRecover(t *testing.T) {
	dir, id := t.TempDir(), store.NewIDSource(nil).Next()
	if v, _ := openAndAdd(t, dir+"/a", "a", id); v != 1 {
		t.Fatalf("got c = %d, want 1", v)
	}
	info, err := Recover(dir+"/a", dir+"/b", "b")
	if err != nil || info.Node.Name != "a" {
		t.Fatalf("Recover: got %+v, %v; want node a", info, err)
	}
	if v, withID := openAndAdd(t, dir+"/b", "b", id); v != 2 || !withID.Replayed {
		t.Errorf("recovered directory: got c = %d and retry result %+v, want 2 and a replay", v, withID)
	}
	if v, _ := openAndAdd(t, dir+"/a", "a", id); v != 2 {
		t.Errorf("original directory: got c = %d, want 2", v)
	}
}

// TestRecoverAfterSnapshot recovers a member that stopped after it had installed a snapshot, but
// before it had restarted its log.
func TestRecoverAfterSnapshot(t *testing.T) {
	for name, logContinues := range map[string]bool{"obsolete log": false, "current log": true} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			openAndAdd(t, dir+"/a", "a", store.RequestID{})
			_, recoverErr := Recover(dir+"/a", dir+"/b", "b") // installs a snapshot in b
			before, verifyErr := Verify(wal.DiskFS(), dir+"/b")
			log, err := wal.Open(dir+"/b/wal", wal.Options{FS: wal.DiskFS(), Inline: true})
			if err := errors.Join(recoverErr, verifyErr, err); err != nil {
				t.Fatal(err)
			}

			snapshot := *before.Node.LogRestart
			want, next := snapshot, wal.Entry{Term: snapshot.Term - 1, Index: snapshot.Index + 1}
			if logContinues {
				next.Term = snapshot.Term
				want.Index = next.Index
			}
			err = errors.Join(log.Restart(snapshot.Index, next.Term), log.Append(log.State(), []wal.Entry{next}), log.Close())
			if err != nil {
				t.Fatal(err)
			}
			if r, err := Verify(wal.DiskFS(), dir+"/b"); err != nil || r.LastEntry != want {
				t.Errorf("Verify: got last entry %+v and error %v, want %+v", r.LastEntry, err, want)
			}
			if info, err := Recover(dir+"/b", dir+"/c", "c"); err != nil || info.Entry != want.Index {
				t.Errorf("Recover: got entry %d and error %v, want %d", info.Entry, err, want.Index)
			}
		})
	}
}

// TestRecoverEmptyMember checks that Recover rejects the directory of a member that never received the cluster's data.
func TestRecoverEmptyMember(t *testing.T) {
	dir := t.TempDir()
	cfg := diskConfig(dir+"/a", "a")
	cfg.Identity = Identity{Cluster: datadir.NewID(), ID: replica.BootstrapID + 1}
	if err := open(t, cfg).Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := Recover(dir+"/a", dir+"/b", "b"); err == nil || !strings.Contains(err.Error(), "received no data") {
		t.Errorf("got error %v, want one that says that the node has no data", err)
	}
}
