// Package datadir manages a node's data directory: its lock, its identity and its layout.
//
//	DIR/LOCK       locked while a process uses the directory; contains its PID and start time
//	DIR/NODE       the node's identity; versioned and checksummed
//	DIR/NODE.copy  the same contents; used if NODE is damaged or missing
//	DIR/wal/       the write-ahead log (package wal)
//	DIR/state/     the state (package ledger); state-2/ and so on after installing snapshots
//
// After a node has left its cluster, BeforeRebuildDir or BeforeRepairDir holds its previous data.
//
// NODE is replaced atomically by a rename, and determines which other contents are valid:
//
//   - A directory is new (it belongs to no cluster), initializing (after Init) or ready (after
//     MarkReady). An initializing node has acknowledged nothing, so after a crash Open resets its
//     directory to new and removes the log and state. The exception is an interrupted restore, which
//     Open rejects because the operator expects the directory to contain data.
//   - NODE names the current state directory, so replacing NODE switches states atomically. Any other
//     state directory is incomplete or obsolete, and is removed.
//
// Open rejects a directory without NODE or its copy if it contains a log, a state, the data directories
// of other nodes, or unrelated subdirectories.
//
// An incarnation is one run of a node's process. Each run adds a new incarnation ID to NODE before
// proposing it to the log, and confirms it once that entry is applied. NODE therefore always contains
// the node's latest incarnation in the log, unless the directory is a stale copy or was rolled back.
// The cluster uses this to detect such directories.
package datadir

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/raftstore/wal"
)

const (
	nodeFile     = "NODE"
	nodeCopyFile = "NODE.copy"
	lockFile     = "LOCK"
	walDir       = "wal"
	stateDir     = "state"
)

const (
	// maxUnconfirmed limits the incarnation IDs kept for consecutive failed starts. Beyond it the
	// oldest ID is dropped, which never affects a single voter.
	maxUnconfirmed = 1024
	maxPeers       = 64
	maxPeerBytes   = 300 // a host name has at most 253 bytes
)

// ErrUnknown means that an update of NODE may or may not be durable. The process should exit and
// recover on restart. After any other error, NODE is unchanged.
var ErrUnknown = errors.New("outcome of data directory update is unknown")

// Dir is an open, locked data directory. It is safe for concurrent use.
type Dir struct {
	fs       vfs.FS
	path     string
	lock     io.Closer
	updateMu sync.Mutex // serializes updates of NODE
	node     atomic.Pointer[Node]

	// These fields let Discard undo the effects of Open.
	original    *Node    // nil if NODE did not exist
	createdDirs []string // outermost first
	createdLock bool
}

// Options configures Open.
type Options struct {
	// FS is the file system. The default is the operating system's, on which Open records the lock holder
	// in LOCK.
	FS vfs.FS
	// NodeName is the node's name. It must match the name in an existing directory.
	NodeName string
	// ReadOnly opens the directory for inspection and ignores NodeName. Open writes nothing, not even
	// to LOCK, so the directory may be on a read-only disk.
	ReadOnly bool
	// Restore indicates that the caller will fill the directory from a backup or another directory. If
	// the caller exits before MarkReady, later calls to Open fail unless they also set Restore.
	Restore bool
}

// ErrInUse means that another process holds the directory's lock.
var ErrInUse = errors.New("in use")

// Open locks and loads the data directory at path, creating it if necessary. The error wraps ErrInUse
// if the directory is locked, and ErrCorrupt if both NODE and its copy are damaged. If only one is, Open
// repairs it, unless ReadOnly is set.
func Open(path string, opts Options) (*Dir, error) {
	if opts.FS == nil {
		opts.FS = vfs.Default
	}
	osFS := vfs.Root(opts.FS) == vfs.Default
	d := &Dir{fs: opts.FS, path: path}
	load := d.loadReadOnly
	if !opts.ReadOnly {
		if err := quipu.ValidateName(opts.NodeName); err != nil {
			return nil, fmt.Errorf("node name: %w", err)
		}
		if err := checkSubdirs(d.fs, path); err != nil {
			return nil, fmt.Errorf("data directory %s: %w", path, err)
		}
		var err error
		if d.createdDirs, err = MkdirAllSync(d.fs, path); err != nil {
			return nil, fmt.Errorf("create data directory: %w", err)
		}
		_, err = d.fs.Stat(d.fs.PathJoin(path, lockFile))
		d.createdLock = errors.Is(err, fs.ErrNotExist)
		load = func() error { return d.load(opts.NodeName, opts.Restore) }
	}
	lock, err := lockDir(d.fs, d.fs.PathJoin(path, lockFile), osFS, opts.ReadOnly)
	if err != nil {
		return nil, fmt.Errorf("data directory %s: %w", path, err)
	}
	d.lock = lock
	if err := load(); err != nil {
		lock.Close()
		return nil, fmt.Errorf("data directory %s: %w", path, err)
	}
	return d, nil
}

// HasNodeData reports whether path contains NODE, its copy or a log.
func HasNodeData(path string) bool {
	for _, name := range []string{nodeFile, nodeCopyFile, walDir} {
		if _, err := os.Stat(filepath.Join(path, name)); err == nil {
			return true
		}
	}
	return false
}

// checkSubdirs returns an error if path has no NODE file and contains unrelated subdirectories. The
// main case is a cluster directory created by "quipu up", with subdirectories n1, n2 and so on. Adding
// a node's files there would make "quipu up" reject the directory.
func checkSubdirs(fsys vfs.FS, path string) error {
	if hasNodeFile(fsys, path) {
		return nil // already a data directory
	}
	names, _ := fsys.List(path) // Open reports an unreadable directory later
	unrelated := ""
	for _, name := range names {
		info, err := fsys.Stat(fsys.PathJoin(path, name))
		if err != nil || !info.IsDir() || strings.HasPrefix(name, ".") || name == "lost+found" || isManagedDir(name) {
			continue // plain files, such as the node's certificate, are allowed
		}
		if digits, ok := strings.CutPrefix(name, "n"); ok {
			_, parseErr := strconv.ParseUint(digits, 10, 64)
			if parseErr == nil && hasNodeFile(fsys, fsys.PathJoin(path, name)) {
				return fmt.Errorf("contains the nodes of a cluster: start them with quipu up --data %s, "+
					"or use another directory for this node", path)
			}
		}
		unrelated = name
	}
	if unrelated != "" {
		return fmt.Errorf("contains other directories, such as %s: start a new node in an empty directory", unrelated)
	}
	return nil
}

// isManagedDir reports whether name is the name of a log or state directory.
func isManagedDir(name string) bool { return name == walDir || stateNumber(name) > 0 }

// MkdirAllSync creates path and any missing parents, and syncs the parent of each new directory. It
// returns the directories it created, outermost first.
func MkdirAllSync(fsys vfs.FS, path string) (created []string, err error) {
	if _, err := fsys.Stat(path); err == nil || !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	parent := fsys.PathDir(path)
	if parent != path {
		if created, err = MkdirAllSync(fsys, parent); err != nil {
			return created, err
		}
	}
	if err := fsys.MkdirAll(path, 0o700); err != nil {
		return created, err
	}
	return append(created, path), wal.SyncDir(fsys, parent)
}

// loadReadOnly reads NODE without modifying the directory.
func (d *Dir) loadReadOnly() error {
	node, err := readNode(d.fs, d.path)
	if err != nil {
		return err
	}
	if !node.Ready {
		return errors.New("contains no data: the node has not joined a cluster")
	}
	d.node.Store(&node)
	return nil
}

// load reads or creates NODE and cleans up after any interrupted operation.
func (d *Dir) load(name string, restore bool) error {
	node, err := readNode(d.fs, d.path)
	nodeFileExisted := err == nil
	switch {
	case errors.Is(err, fs.ErrNotExist):
		node = Node{Name: name}
	case err != nil:
		return err
	case node.Name != name:
		return fmt.Errorf("belongs to node %q, not %q: start with --node %s, or use another directory",
			node.Name, name, node.Name)
	case node.Restoring && !restore:
		return errors.New("quipu restore or quipu node recover was interrupted: " +
			"run the command again, or remove the directory to start without its data")
	}
	d.node.Store(&node)
	if nodeFileExisted {
		if _, err := d.Scrub(); err != nil {
			return err
		}
	}
	if node.Leaving {
		if err := d.finishLeave(); err != nil {
			return fmt.Errorf("finish interrupted rebuild: %w", err)
		}
	}
	// Start over if NODE did not exist, or if the last run stopped between Init and MarkReady.
	if !node.Ready && node.JoinKey == (ID{}) {
		if err := d.update(resetMembership); err != nil {
			return err
		}
	}
	if nodeFileExisted {
		original := d.Node()
		d.original = &original
		// The previous process may have exited after renaming NODE but before syncing the directory.
		if err := wal.SyncDir(d.fs, d.path); err != nil {
			return fmt.Errorf("sync: %w", err)
		}
	}
	if restore && d.IsNew() && !node.Restoring {
		if err := d.update(func(n *Node) { n.Restoring = true }); err != nil {
			return err
		}
	}
	return d.removeObsolete()
}

// managedDirs returns the names of the existing log and state directories.
func (d *Dir) managedDirs() ([]string, error) {
	names, err := d.fs.List(d.path)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(names, func(name string) bool { return !isManagedDir(name) }), nil
}

// removeObsolete removes the log and state directories that NODE does not refer to.
func (d *Dir) removeObsolete() error {
	dirs, err := d.managedDirs()
	if err != nil {
		return err
	}
	for _, sub := range dirs {
		if !d.IsNew() && (sub == walDir || sub == d.currentStateDir()) {
			continue
		}
		if err := d.fs.RemoveAll(d.fs.PathJoin(d.path, sub)); err != nil {
			return fmt.Errorf("remove obsolete directory %s/: %w", sub, err)
		}
	}
	return nil
}

// IsNew reports whether the directory belongs to no cluster, either because the node never joined one
// or because it left.
func (d *Dir) IsNew() bool { return d.Node().Cluster == ID{} }

// Init assigns a new directory to a cluster under the given Raft ID, and creates empty log and state
// directories. A crash before MarkReady discards their contents.
func (d *Dir) Init(cluster ID, raftID uint64) error {
	if cluster == (ID{}) || raftID == 0 {
		return fmt.Errorf("initialize data directory: cluster ID %s and Raft ID %d must both be nonzero", cluster, raftID)
	}
	if !d.IsNew() {
		return fmt.Errorf("data directory already belongs to cluster %s", d.Node().Cluster)
	}
	if err := d.removeObsolete(); err != nil {
		return err
	}
	for _, path := range []string{d.WAL(), d.State()} {
		if err := d.fs.MkdirAll(path, 0o700); err != nil {
			return fmt.Errorf("create log or state directory: %w", err)
		}
	}
	if err := wal.SyncDir(d.fs, d.path); err != nil {
		return fmt.Errorf("sync data directory: %w", err)
	}
	return d.update(func(n *Node) { n.Cluster, n.RaftID, n.JoinKey = cluster, raftID, ID{} })
}

// SetReplacedCluster durably records Node.ReplacedCluster. Call it between Init and MarkReady.
func (d *Dir) SetReplacedCluster(cluster ID) error {
	return d.update(func(n *Node) { n.ReplacedCluster = cluster })
}

// MarkReady durably records that the log and state are initialized.
func (d *Dir) MarkReady() error {
	if d.Node().Ready {
		return nil
	}
	return d.update(func(n *Node) { n.Ready, n.Restoring = true, false })
}

// Discard undoes all changes made to a new directory since Open. Call it after a failed
// initialization, so that a later start does not bootstrap an empty cluster from the leftovers. It
// fails if the directory already belonged to a cluster. Only Close may be called afterward.
func (d *Dir) Discard() error {
	if d.original != nil && d.original.Cluster != (ID{}) {
		return fmt.Errorf("cannot discard data directory: it already belonged to cluster %s", d.original.Cluster)
	}
	var errs []error
	remove := func(path string) {
		if err := d.fs.Remove(path); !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	if d.original == nil {
		for _, name := range nodeFiles { // first, so that Open rejects any data left by a crash here
			remove(d.fs.PathJoin(d.path, name))
			remove(d.fs.PathJoin(d.path, name+".tmp"))
		}
	}
	d.node.Store(new(Node))
	errs = append(errs, d.removeObsolete()) // also frees space for rewriting NODE on a full disk
	if d.original != nil {
		return errors.Join(append(errs, d.update(func(n *Node) { *n = *d.original }))...)
	}
	if d.createdLock {
		remove(d.fs.PathJoin(d.path, lockFile))
	}
	errs = append(errs, wal.SyncDir(d.fs, d.path))
	for _, path := range slices.Backward(d.createdDirs) {
		remove(path)
	}
	return errors.Join(errs...)
}

func resetMembership(n *Node) {
	*n = Node{
		Name:          n.Name,
		Peers:         n.Peers,
		JoinKey:       NewID(),
		Restoring:     n.Restoring,
		RepairCluster: n.RepairCluster,
		RepairedAt:    n.RepairedAt,
	}
}

// BeginIncarnation generates an incarnation ID and durably records it as unconfirmed.
func (d *Dir) BeginIncarnation() (ID, error) {
	id := NewID()
	return id, d.update(func(n *Node) {
		n.Unconfirmed = append(slices.Clone(n.Unconfirmed), id)
		n.Unconfirmed = n.Unconfirmed[max(0, len(n.Unconfirmed)-maxUnconfirmed):]
	})
}

// ConfirmIncarnation records that the log entry that starts incarnation id was applied at index. The log
// and state then durably hold all earlier writes of the cluster, so it also removes the data that
// LeaveForRepair set aside.
func (d *Dir) ConfirmIncarnation(id ID, index uint64) error {
	if err := d.update(func(n *Node) { n.Incarnation, n.ConfirmedAt, n.Unconfirmed = id, index, nil }); err != nil {
		return err
	}
	_ = d.removeRepairedData() // on failure, the next incarnation retries
	return nil
}

// SetPeers records the addresses of the other members, in any order, and whether they need this node's
// vote for a quorum. It rewrites NODE only if something changed.
func (d *Dir) SetPeers(peers []string, neededForQuorum bool) error {
	peers = slices.Compact(slices.Sorted(slices.Values(peers)))
	if len(peers) > maxPeers {
		return fmt.Errorf("%d peers: the limit is %d", len(peers), maxPeers)
	}
	for _, p := range peers {
		if len(p) > maxPeerBytes {
			return fmt.Errorf("peer address has %d bytes: the limit is %d", len(p), maxPeerBytes)
		}
	}
	if current := d.Node(); slices.Equal(peers, current.Peers) && neededForQuorum == current.NeededForQuorum {
		return nil
	}
	return d.update(func(n *Node) { n.Peers, n.NeededForQuorum = peers, neededForQuorum })
}

// NewState creates an empty directory for an incoming state, such as a snapshot. It removes any
// earlier incoming state that was not passed to SwitchState.
func (d *Dir) NewState() (path string, err error) {
	if d.IsNew() {
		return "", errors.New("create state directory: data directory belongs to no cluster")
	}
	if err := d.removeObsolete(); err != nil {
		return "", err
	}
	path = d.incomingStatePath()
	if err := d.fs.MkdirAll(path, 0o700); err != nil {
		return "", fmt.Errorf("create state directory: %w", err)
	}
	return path, nil
}

func (d *Dir) incomingStatePath() string {
	return d.fs.PathJoin(d.path, stateDirName(stateNumber(d.currentStateDir())+1))
}

// SwitchState atomically makes path, which NewState returned, the current state, and removes the old
// state. It records in Node.LogRestart that the log must restart after the given index and term. The
// caller must have synced the files in path and closed the old state.
func (d *Dir) SwitchState(path string, index, term uint64) error {
	if path != d.incomingStatePath() {
		return fmt.Errorf("switch state: got directory %s, want %s", path, d.incomingStatePath())
	}
	if err := syncTree(d.fs, path); err != nil {
		return fmt.Errorf("sync the incoming state: %w", err)
	}
	if err := wal.SyncDir(d.fs, d.path); err != nil {
		return fmt.Errorf("sync data directory: %w", err)
	}
	err := d.update(func(n *Node) {
		n.StateDir, n.LogRestart = d.fs.PathBase(path), &LogPosition{Index: index, Term: term}
	})
	if err != nil {
		return err
	}
	_ = d.removeObsolete() // on failure, NewState or the next Open retries
	return nil
}

// MarkLogRestarted records that the log was restarted at Node.LogRestart. After SwitchState, the
// caller must not append to the log until it has called this method.
func (d *Dir) MarkLogRestarted() error {
	if d.Node().LogRestart == nil {
		return nil
	}
	return d.update(func(n *Node) { n.LogRestart = nil })
}

// Node returns the contents of NODE. The caller must not modify its slices.
func (d *Dir) Node() Node { return *d.node.Load() }

// WAL returns the path of the log directory.
func (d *Dir) WAL() string { return d.fs.PathJoin(d.path, walDir) }

// State returns the path of the current state directory. SwitchState changes it.
func (d *Dir) State() string { return d.fs.PathJoin(d.path, d.currentStateDir()) }

func (d *Dir) currentStateDir() string { return d.Node().StateName() }

// Close releases the lock.
func (d *Dir) Close() error { return d.lock.Close() }

// update applies edit to NODE and replaces the file atomically and durably.
func (d *Dir) update(edit func(*Node)) error {
	d.updateMu.Lock()
	defer d.updateMu.Unlock()
	node := d.Node()
	edit(&node)
	if err := writeNode(d.fs, d.path, node); err != nil {
		return fmt.Errorf("write NODE: %w", err)
	}
	d.node.Store(&node)
	return nil
}

// syncTree syncs a directory and its subdirectories, innermost first.
func syncTree(fsys vfs.FS, path string) error {
	names, err := fsys.List(path)
	if err != nil {
		return err
	}
	for _, name := range names {
		sub := fsys.PathJoin(path, name)
		info, err := fsys.Stat(sub)
		if err == nil && info.IsDir() {
			err = syncTree(fsys, sub)
		}
		if err != nil {
			return err
		}
	}
	return wal.SyncDir(fsys, path)
}
