package raftstore

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// A backup is a tar archive: BACKUP, which tells of it, then the files of a
// snapshot below state/, then SHA256SUMS, which ends it, as sha256sum -c reads it.
// An archive without SHA256SUMS is not whole.
const (
	backupHead   = "BACKUP"
	backupSums   = "SHA256SUMS"
	backupFolder = "state/"
	backupFormat = 1
)

// BackupInfo tells of a backup.
type BackupInfo struct {
	Format  int        `json:"format"`
	Cluster datadir.ID `json:"cluster"`
	Node    string     `json:"node"`
	// Entry is the last one that the backup holds; LogTime is as of it.
	Entry   uint64    `json:"entry"`
	LogTime time.Time `json:"logTime"`
	Bytes   int64     `json:"bytes"`
}

// Backup writes all that was acknowledged before the call, as of one moment. The
// node goes on counting meanwhile.
func (s *Store) Backup(ctx context.Context, w io.Writer) error {
	if err := s.reads.wait(ctx); err != nil {
		return err
	}
	now := queryLedger(s.replica, func(l *ledger.Ledger) uint64 { index, _ := l.Applied(); return index })
	for held := uint64(0); held < now; { // one that had failed is finished first, as it was
		if err := s.checkpoints.checkpoint(); err != nil {
			return err
		}
		held = s.replica.checkpointIndex()
	}
	path, info, err := s.checkpoints.backupSnapshot()
	if err != nil {
		return err
	}
	defer s.cfg.FS.RemoveAll(path)
	return writeBackup(ctx, w, s.cfg.FS, path, info)
}

func (c *checkpointer) backupSnapshot() (path string, info BackupInfo, err error) {
	path = c.cfg.FS.PathJoin(c.cfg.Dir, outgoing+"backup-"+datadir.NewID().String())
	c.mu.Lock()
	defer c.mu.Unlock()
	info = BackupInfo{Format: backupFormat, Cluster: c.replica.node().Cluster, Node: c.cfg.NodeName, LogTime: time.UnixMilli(c.replica.ledger.LogTime()).UTC()}
	info.Entry, _, err = c.replica.ledger.Snapshot(path)
	return path, info, err
}

func writeBackup(ctx context.Context, w io.Writer, fs vfs.FS, path string, info BackupInfo) error {
	names, err := fs.List(path)
	if err != nil {
		return err
	}
	slices.Sort(names)
	sizes := make(map[string]int64)
	for _, name := range names {
		file, err := fs.Stat(fs.PathJoin(path, name))
		if err != nil {
			return err
		}
		sizes[name] = file.Size()
		info.Bytes += file.Size()
	}
	out := tar.NewWriter(w)
	var sums bytes.Buffer
	add := func(name string, size int64, from io.Reader) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		sum := sha256.New()
		err := out.WriteHeader(&tar.Header{Name: name, Mode: 0o644, Size: size, ModTime: info.LogTime})
		if err == nil {
			_, err = io.CopyN(io.MultiWriter(out, sum), from, size)
		}
		if err != nil {
			return fmt.Errorf("back up %s: %w", name, err)
		}
		fmt.Fprintf(&sums, "%x  %s\n", sum.Sum(nil), name)
		return nil
	}
	head, err := json.MarshalIndent(info, "", "  ")
	if err != nil {
		return err
	}
	if err := add(backupHead, int64(len(head)), bytes.NewReader(head)); err != nil {
		return err
	}
	for _, name := range names {
		f, err := fs.Open(fs.PathJoin(path, name))
		if err != nil {
			return err
		}
		err = add(backupFolder+name, sizes[name], f)
		f.Close()
		if err != nil {
			return err
		}
	}
	end := bytes.Clone(sums.Bytes())
	return errors.Join(add(backupSums, int64(len(end)), bytes.NewReader(end)), out.Close())
}

// Restore makes the empty or missing folder path the data folder of node name, the
// first of a new cluster that has all that the backup holds: values, item sets and
// request ids. The members of the old cluster do not belong to it.
func Restore(from io.Reader, path, name string) (info BackupInfo, err error) {
	fs := wal.DiskFS()
	err = found(fs, path, name, func(state string) error {
		info, err = readBackup(from, fs, state)
		return err
	}, nil)
	return info, err
}

// readBackup writes the files of a backup into the folder state, and checks each.
func readBackup(from io.Reader, fs vfs.FS, state string) (info BackupInfo, err error) {
	in := tar.NewReader(from)
	sums := make(map[string]string)
	for {
		h, err := in.Next()
		if errors.Is(err, io.EOF) {
			return info, errors.New("the backup is not whole: it ends early")
		}
		if err != nil {
			return info, fmt.Errorf("read the backup: %w", err)
		}
		name, inState := bytes.CutPrefix([]byte(h.Name), []byte(backupFolder))
		switch {
		case h.Name == backupHead && len(sums) == 0:
			head, err := io.ReadAll(io.LimitReader(in, 1<<20))
			if err != nil {
				return info, fmt.Errorf("read the backup: %w", err)
			}
			if err := json.Unmarshal(head, &info); err != nil {
				return info, fmt.Errorf("the backup's head is malformed: %w", err)
			}
			if info.Format > backupFormat {
				return info, fmt.Errorf("the backup has format %d, this program knows up to %d: use the newer program that wrote it", info.Format, backupFormat)
			}
			sums[h.Name] = sumOf(bytes.NewReader(head))
		case len(sums) == 0:
			return info, errors.New("this is no backup of Quipu")
		case h.Name == backupSums:
			return info, checkSums(in, sums)
		case inState && fs.PathBase(string(name)) == string(name):
			if sums[h.Name], err = restoreFile(in, fs, fs.PathJoin(state, string(name))); err != nil {
				return info, fmt.Errorf("restore %s: %w", h.Name, err)
			}
		default:
			return info, fmt.Errorf("the backup holds a file %q, which does not belong there", h.Name)
		}
	}
}

func sumOf(r io.Reader) string {
	sum := sha256.New()
	io.Copy(sum, r) // from memory
	return hex.EncodeToString(sum.Sum(nil))
}

// restoreFile writes a file durably and returns its checksum.
func restoreFile(from io.Reader, fs vfs.FS, path string) (string, error) {
	f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return "", err
	}
	sum := sha256.New()
	_, err = io.Copy(io.MultiWriter(f, sum), from)
	return hex.EncodeToString(sum.Sum(nil)), errors.Join(err, f.Sync(), f.Close())
}

// checkSums compares what was read with the list that ends a backup.
func checkSums(list io.Reader, sums map[string]string) error {
	data, err := io.ReadAll(list)
	if err != nil {
		return fmt.Errorf("read the backup: %w", err)
	}
	for line := range bytes.Lines(data) {
		sum, name, ok := bytes.Cut(bytes.TrimSpace(line), []byte("  "))
		if got := sums[string(name)]; !ok || got != string(sum) {
			return fmt.Errorf("the backup is damaged: %s has checksum %s, not %s", name, got, sum)
		}
		delete(sums, string(name))
	}
	if len(sums) > 0 {
		return errors.New("the backup is damaged: its list of checksums lacks files")
	}
	return nil
}

// found makes a folder the first node's of a new cluster. fill writes the state;
// more, if not nil, applies what it lacks. After a failure nothing of it stays. If
// the process is killed before the end, no node starts in the folder, and found makes
// it anew.
func found(fs wal.FS, path, name string, fill func(state string) error, more func(*ledger.Ledger) error) (err error) {
	dir, err := datadir.Open(path, datadir.Options{FS: foreign(fs), NodeName: name, Restore: true})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, dir.Close()) }()
	if !dir.New() {
		return fmt.Errorf("data folder %s belongs to a node already: give an empty one", path)
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, dir.Discard())
		}
	}()
	place := newPlace()
	if err := dir.Make(place.Cluster, place.ID); err != nil {
		return err
	}
	incoming, err := dir.NewState()
	if err != nil {
		return err
	}
	if err := fill(incoming); err != nil {
		return err
	}
	index, term, err := foundState(fs, incoming, more)
	if err != nil {
		return err
	}
	if err := dir.SwitchState(incoming, index, term); err != nil {
		return err
	}
	return dir.MarkReady()
}

// foundState makes the state in the folder that of a new cluster, and returns the
// last entry in it.
func foundState(fs wal.FS, path string, more func(*ledger.Ledger) error) (index, term uint64, err error) {
	state, err := ledger.Open(ledger.Options{FS: fs, Dir: path})
	if err != nil {
		return 0, 0, fmt.Errorf("open the state: %w", err)
	}
	defer func() { err = errors.Join(err, state.Close()) }()
	if more != nil {
		if err := more(state); err != nil {
			return 0, 0, err
		}
	}
	index, term = state.Applied()
	if _, err := state.Apply(&ledger.Entry{Type: ledger.EntryFound, Index: index + 1, Term: term}); err != nil {
		return 0, 0, err
	}
	return state.Checkpoint(context.Background())
}

// RecoverInfo tells what Recover found.
type RecoverInfo struct {
	Node    datadir.Node `json:"node"`
	Entry   uint64       `json:"entry"` // the last one in its log
	LogTime time.Time    `json:"logTime"`
}

// Recover makes the folder to the first node's of a new cluster, from what the
// folder of one former member holds, which stays as it is: for when a majority of
// the members is lost for ever. What was acknowledged and had not reached that
// member is lost; what had reached it and was never acknowledged is counted.
func Recover(from, to, name string) (info RecoverInfo, err error) {
	fs := wal.DiskFS()
	if info.Node, err = datadir.Read(fs, from); err != nil {
		return info, err
	}
	old, err := datadir.Open(from, datadir.Options{NodeName: info.Node.Name})
	if err != nil {
		return info, err
	}
	defer old.Close()
	if old.New() {
		return info, fmt.Errorf("data folder %s belongs to no cluster", from)
	}
	log, err := wal.Open(old.WAL(), wal.Options{FS: fs})
	if err != nil {
		return info, fmt.Errorf("open the log: %w", err)
	}
	defer log.Close()
	fill := func(state string) error {
		l, err := ledger.Open(ledger.Options{FS: fs, Dir: old.State()})
		if err != nil {
			return fmt.Errorf("open the state: %w", err)
		}
		defer l.Close()
		if err := fs.RemoveAll(state); err != nil { // the snapshot makes it
			return err
		}
		_, _, err = l.Snapshot(state)
		return err
	}
	more := func(l *ledger.Ledger) error {
		err := applyLog(l, log)
		info.Entry, _ = l.Applied()
		info.LogTime = time.UnixMilli(l.LogTime()).UTC()
		return err
	}
	return info, found(fs, to, name, fill, more)
}

// applyLog applies all entries of a log that the state lacks, whether they are
// known to be committed or not; changes of membership, too, since what came through a
// node counts only if the ledger knows it.
func applyLog(l *ledger.Ledger, log *wal.Log) error {
	d := new(ledger.Entry)
	applied, _ := l.Applied()
	for next := applied + 1; next <= log.LastIndex(); {
		entries, err := log.Entries(next, log.LastIndex()+1, maxApplyBytes)
		if err != nil {
			return err
		}
		for i := range entries {
			e := raftEntry(&entries[i])
			if e.GetType() == raftpb.EntryNormal {
				err = decodeEntry(e, d, slog.Default())
			} else {
				_, d, err = decodeChange(e)
			}
			if err == nil {
				_, err = l.Apply(d)
			}
			if err != nil {
				return fmt.Errorf("apply entry %d: %w", e.GetIndex(), err)
			}
		}
		next += uint64(len(entries))
	}
	return nil
}
