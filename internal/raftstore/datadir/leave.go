package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/quipudb/quipu/internal/raftstore/wal"
)

// The subdirectories to which a node's data is moved when the node leaves its cluster. Each is a complete
// data directory itself, so it can be verified, recovered from, or moved back.
const (
	// BeforeRebuildDir may hold the last copy of some writes, so only an operator deletes it.
	BeforeRebuildDir = "before-rebuild"
	// BeforeRepairDir holds corrupt data until its replacement is complete.
	BeforeRepairDir = "before-repair"
)

// Leave resets the directory to new, keeping the node's name and peer addresses. The log and state,
// which must be closed, move to BeforeRebuildDir. If Leave is interrupted, the next Open finishes it.
func (d *Dir) Leave() error {
	if d.IsNew() {
		return nil
	}
	kept := d.fs.PathJoin(d.path, BeforeRebuildDir)
	if _, err := d.fs.Stat(kept); err == nil {
		return fmt.Errorf("%s holds the data from before an earlier rebuild: move or delete it first", kept)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return d.leave(func(n *Node) { n.RepairCluster = ID{} })
}

// LeaveForRepair is like Leave, but moves the data to BeforeRepairDir. ConfirmIncarnation deletes it after
// the node has joined the same cluster again and caught up. If an unfinished repair has already moved data
// there, that data stays, and its incomplete replacement is deleted instead.
func (d *Dir) LeaveForRepair(now time.Time) error {
	if d.Node().Diverged {
		return errors.New("the data has diverged, so it is not repaired automatically")
	}
	if d.Node().RepairCluster == (ID{}) { // a rebuild may have interrupted an earlier repair
		if err := errors.Join(d.fs.RemoveAll(d.fs.PathJoin(d.path, BeforeRepairDir)), wal.SyncDir(d.fs, d.path)); err != nil {
			return err
		}
	}
	return d.leave(func(n *Node) { n.RepairCluster, n.RepairedAt = n.Cluster, now.Unix() })
}

func (d *Dir) leave(edit func(*Node)) error {
	err := d.update(func(n *Node) {
		edit(n)
		n.Leaving = true
	})
	if err != nil {
		return err
	}
	if err := d.finishLeave(); err != nil {
		return fmt.Errorf("%w: %w", ErrUnknown, err)
	}
	return nil
}

// finishLeave moves the data and then resets NODE. It can be repeated after a crash at any point.
func (d *Dir) finishLeave() error {
	kept := d.fs.PathJoin(d.path, BeforeRebuildDir)
	if d.Node().RepairCluster != (ID{}) {
		kept = d.fs.PathJoin(d.path, BeforeRepairDir)
	}
	_, err := d.fs.Stat(d.fs.PathJoin(kept, nodeFile))
	if errors.Is(err, fs.ErrNotExist) {
		err = d.moveData(kept)
	} else if err == nil {
		err = wal.SyncDir(d.fs, kept)
	}
	if err != nil {
		return err
	}
	return d.update(resetMembership)
}

// moveData moves the log and the state to the directory kept, and then gives it a NODE file.
func (d *Dir) moveData(kept string) error {
	if err := d.fs.MkdirAll(kept, 0o700); err != nil {
		return err
	}
	if err := wal.SyncDir(d.fs, d.path); err != nil {
		return err
	}
	for _, sub := range []string{walDir, d.currentStateDir()} {
		target := d.fs.PathJoin(kept, sub)
		if _, err := d.fs.Stat(target); err == nil {
			continue // already moved
		}
		// The directory of a corrupt node may be missing.
		if err := d.fs.Rename(d.fs.PathJoin(d.path, sub), target); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if err := wal.SyncDir(d.fs, kept); err != nil {
		return err
	}
	old := d.Node()
	old.Leaving, old.RepairCluster = false, ID{}
	return writeNode(d.fs, kept, old)
}

// removeRepairedData removes BeforeRepairDir if the node is back in the cluster that it left.
func (d *Dir) removeRepairedData() error {
	if n := d.Node(); d.IsNew() || n.RepairCluster != n.Cluster {
		return nil
	}
	if err := d.fs.RemoveAll(d.fs.PathJoin(d.path, BeforeRepairDir)); err != nil {
		return err
	}
	if err := wal.SyncDir(d.fs, d.path); err != nil {
		return err
	}
	return d.update(func(n *Node) { n.RepairCluster = ID{} })
}

// MarkDiverged durably records that the state differs from that of the other members.
func (d *Dir) MarkDiverged() error { return d.update(func(n *Node) { n.Diverged = true }) }
