package datadir

import (
	"errors"
	"fmt"
	"io/fs"
)

// BeforeRebuildDir is the subdirectory to which Leave moves the node's data. It is a complete data
// directory itself, so it can be verified, recovered from, or moved back.
const BeforeRebuildDir = "before-rebuild"

// Leave resets the directory to new, keeping the node's name and peer addresses. The log and state,
// which must be closed, move to BeforeRebuildDir. They may be the last copy of some writes, so they are
// deleted only by ConfirmIncarnation, after the node has joined the same cluster again and caught up.
//
// If Leave is interrupted, the next Open finishes it.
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
	if err := d.update(func(n *Node) { n.Leaving = true }); err != nil {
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
	if err := d.fs.MkdirAll(kept, 0o700); err != nil {
		return err
	}
	if err := syncDir(d.fs, d.path); err != nil {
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
	old := d.Node()
	old.Leaving, old.LeftCluster = false, ID{}
	if err := writeNode(d.fs, kept, old); err != nil { // also syncs the moves
		return err
	}
	return d.update(func(n *Node) {
		n.LeftCluster = n.Cluster
		resetMembership(n)
	})
}

// removeReplacedData removes BeforeRebuildDir if the node is back in the cluster that it left.
func (d *Dir) removeReplacedData() error {
	if n := d.Node(); d.IsNew() || n.LeftCluster != n.Cluster {
		return nil
	}
	if err := d.fs.RemoveAll(d.fs.PathJoin(d.path, BeforeRebuildDir)); err != nil {
		return err
	}
	if err := syncDir(d.fs, d.path); err != nil {
		return err
	}
	return d.update(func(n *Node) { n.LeftCluster = ID{} })
}
