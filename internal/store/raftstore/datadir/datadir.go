// Package datadir owns the data folder of a node: who holds it, and whose it
// is.
//
//	DIR/LOCK    held while a process uses the folder; names its pid and start
//	DIR/NODE    who the node is; versioned and checksummed
//	DIR/wal/    the log (package wal)
//	DIR/state/  the state (package ledger); once it was replaced, state-2/ …
//
// NODE is replaced whole by one rename, and everything else follows from it:
//
//   - A folder belongs to no cluster (New), is being made (Make), or is ready
//     (MarkReady). One that was left half-made by a crash has promised nothing
//     and is New again. Log and state of a folder that is New are remains, and
//     are removed. Only one that was to be filled from a backup is refused
//     (Options.Restore): who starts a node there expects counters in it.
//   - NODE names the folder of the state. Another one is an incoming state that
//     never became whole, or a former one, and is removed. So a state is
//     replaced by the rename that names the next.
//
// A folder with log or state but without NODE is refused, and so is one that holds
// the folders of a cluster's nodes, or other ones.
//
// Each start adds a fresh incarnation id to NODE before it is proposed to the
// log, and confirms it when the entry that begins the incarnation is applied.
// So the folder knows every incarnation that the log may know of it, which is
// how a copied or rolled-back folder can be told from the real one.
package datadir

import (
	"cmp"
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

	"github.com/quipudb/quipu"
)

const (
	nodeFile = "NODE"
	lockFile = "LOCK"
	walDir   = "wal"
	stateDir = "state"
)

const (
	// maxUnconfirmed bounds the starts that may fail in a row; after it the
	// oldest is forgotten, which a single voter never needs.
	maxUnconfirmed = 1024
	maxPeers       = 64
	maxPeerBytes   = 300 // a host name has at most 253
)

// ErrUnknown: NODE could not be replaced for sure, and a start may find the
// folder as it was or changed. The process should end and start anew. After any
// other error the folder is as it was.
var ErrUnknown = errors.New("it is unknown whether the data folder has changed")

// Dir is an open, locked data folder. It may be used concurrently.
type Dir struct {
	fs       vfs.FS
	path     string
	lock     io.Closer
	changing sync.Mutex // held while the folder is changed
	node     atomic.Pointer[Node]

	// What Open found and made, for Discard.
	former   *Node    // nil if there was no NODE
	made     []string // folders, the outermost first
	madeLock bool
}

// Options of Open.
type Options struct {
	// FS is the file system; nil is the machine's own, on which the lock also
	// names its holder.
	FS vfs.FS
	// NodeName is the name the node was started with.
	NodeName string
	// ReadOnly opens the folder of whatever node to look at it. Nothing is
	// written, not even into LOCK, so that a copy may lie on a read-only disk.
	ReadOnly bool
	// Restore: the caller brings counters here from elsewhere. If it ends before
	// MarkReady, no Open without Restore takes the folder for an empty one.
	Restore bool
}

// ErrInUse: another process has the folder.
var ErrInUse = errors.New("in use")

// Open locks and reads the folder, or makes a new one. Errors say what to do.
func Open(path string, opts Options) (*Dir, error) {
	real := opts.FS == nil
	if real {
		opts.FS = vfs.Default
	}
	d := &Dir{fs: opts.FS, path: path}
	load := d.look
	if !opts.ReadOnly {
		if err := quipu.ValidateName(opts.NodeName); err != nil {
			return nil, fmt.Errorf("node name: %w", err)
		}
		if err := refuseForeign(d.fs, path); err != nil {
			return nil, fmt.Errorf("data folder %s: %w", path, err)
		}
		var err error
		if d.made, err = MakeDurably(d.fs, path); err != nil {
			return nil, fmt.Errorf("make data folder: %w", err)
		}
		_, err = d.fs.Stat(d.fs.PathJoin(path, lockFile))
		d.madeLock = errors.Is(err, fs.ErrNotExist)
		load = func() error { return d.load(opts.NodeName, opts.Restore) }
	}
	lock, err := lockFolder(d.fs, d.fs.PathJoin(path, lockFile), real, opts.ReadOnly)
	if err != nil {
		return nil, fmt.Errorf("data folder %s: %w", path, err)
	}
	d.lock = lock
	if err := load(); err != nil {
		lock.Close()
		return nil, fmt.Errorf("data folder %s: %w", path, err)
	}
	return d, nil
}

// Holds reports whether a node's data is in the folder, or a part of it.
func Holds(path string) bool {
	for _, name := range []string{nodeFile, walDir} {
		if _, err := os.Stat(filepath.Join(path, name)); err == nil {
			return true
		}
	}
	return false
}

// refuseForeign refuses a folder with what is no node's. Above all that is one that holds those
// of several nodes, n1, n2 …, as quipu up makes them: with a node's files beside them quipu up
// would refuse it.
func refuseForeign(fsys vfs.FS, path string) error {
	if _, err := fsys.Stat(fsys.PathJoin(path, nodeFile)); err == nil {
		return nil // a node has it already, and its counters
	}
	names, _ := fsys.List(path) // Open tells what is wrong with a folder
	other := ""
	for _, name := range names {
		info, err := fsys.Stat(fsys.PathJoin(path, name))
		if err != nil || !info.IsDir() || strings.HasPrefix(name, ".") || name == "lost+found" || isPart(name) {
			continue // files may be what the node was given, such as its certificate
		}
		if digits, ok := strings.CutPrefix(name, "n"); ok {
			_, notNumber := strconv.ParseUint(digits, 10, 64)
			if _, err := fsys.Stat(fsys.PathJoin(path, name, nodeFile)); err == nil && notNumber == nil {
				return fmt.Errorf("it holds the nodes of a cluster: start them with quipu up --data %s, or use another folder for this node", path)
			}
		}
		other = name
	}
	if other != "" {
		return fmt.Errorf("it holds other folders, such as %s: a node begins in an empty folder", other)
	}
	return nil
}

// isPart reports whether a folder of that name holds a log or a state.
func isPart(name string) bool { return name == walDir || stateNumber(name) > 0 }

// MakeDurably makes a folder and those above it, each entered durably in the
// one above, and returns those that were missing, the outermost first.
func MakeDurably(fsys vfs.FS, path string) (made []string, err error) {
	if _, err := fsys.Stat(path); err == nil || !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	above := fsys.PathDir(path)
	if above != path {
		if made, err = MakeDurably(fsys, above); err != nil {
			return made, err
		}
	}
	if err := fsys.MkdirAll(path, 0o755); err != nil {
		return made, err
	}
	return append(made, path), syncFolder(fsys, above)
}

// look reads the folder without changing it.
func (d *Dir) look() error {
	node, err := readNode(d.fs, d.fs.PathJoin(d.path, nodeFile))
	if err != nil {
		return err
	}
	if !node.Ready {
		return errors.New("it belongs to no cluster yet: there is nothing in it")
	}
	d.node.Store(&node)
	return nil
}

func (d *Dir) load(name string, restore bool) error {
	node, err := readNode(d.fs, d.fs.PathJoin(d.path, nodeFile))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if err := d.checkEmpty(); err != nil {
			return err
		}
		node = Node{Name: name}
	case err != nil:
		return err
	case node.Name != name:
		return fmt.Errorf("it belongs to node %q, not %q: start with --node %s, or use another folder", node.Name, name, node.Name)
	case node.Restoring && !restore:
		return errors.New("quipu restore, or quipu node recover, was ended before it had filled it: run that again, or remove the folder to start without those counters")
	}
	d.node.Store(&node)
	if !node.Ready && node.JoinKey == (ID{}) {
		if err := d.change(leave); err != nil {
			return err
		}
	}
	if err == nil {
		former := d.Node()
		d.former = &former
		// Who wrote NODE may have ended before its place was durable.
		if err := syncFolder(d.fs, d.path); err != nil {
			return fmt.Errorf("sync it: %w", err)
		}
	}
	if restore && d.New() && !node.Restoring {
		if err := d.change(func(n *Node) { n.Restoring = true }); err != nil {
			return err
		}
	}
	return d.clear()
}

// checkEmpty refuses a folder that has lost its NODE.
func (d *Dir) checkEmpty() error {
	folders, err := d.folders()
	if err != nil {
		return err
	}
	for _, sub := range folders {
		if names, err := d.fs.List(d.fs.PathJoin(d.path, sub)); err == nil && len(names) > 0 {
			return fmt.Errorf("%s/ is there but NODE is not: the folder is incomplete; restore NODE from a copy, or start with an empty folder", sub)
		}
	}
	return nil
}

// folders returns those of log and states that are there.
func (d *Dir) folders() ([]string, error) {
	names, err := d.fs.List(d.path)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(names, func(name string) bool { return !isPart(name) }), nil
}

// clear removes what NODE does not count as the node's log and state.
func (d *Dir) clear() error {
	folders, err := d.folders()
	if err != nil {
		return err
	}
	for _, sub := range folders {
		if !d.New() && (sub == walDir || sub == d.stateFolder()) {
			continue
		}
		if err := d.fs.RemoveAll(d.fs.PathJoin(d.path, sub)); err != nil {
			return fmt.Errorf("remove what is left in %s/: %w", sub, err)
		}
	}
	return nil
}

// New reports whether the folder belongs to no cluster yet, or not any more.
func (d *Dir) New() bool { return d.Node().Cluster == ID{} }

// Make gives a New folder to a cluster, in which the node has the raft id, and
// makes empty folders for log and state. Until MarkReady nothing in them counts
// after a crash.
func (d *Dir) Make(cluster ID, raftID uint64) error {
	if cluster == (ID{}) || raftID == 0 {
		return fmt.Errorf("make a folder of cluster %s for raft id %d: neither may be zero", cluster, raftID)
	}
	if !d.New() {
		return fmt.Errorf("the data folder belongs to cluster %s already", d.Node().Cluster)
	}
	if err := d.clear(); err != nil {
		return err
	}
	for _, path := range []string{d.WAL(), d.State()} {
		if err := d.fs.MkdirAll(path, 0o755); err != nil {
			return fmt.Errorf("make a folder for log or state: %w", err)
		}
	}
	if err := syncFolder(d.fs, d.path); err != nil {
		return fmt.Errorf("sync the data folder: %w", err)
	}
	return d.change(func(n *Node) { n.Cluster, n.RaftID, n.JoinKey = cluster, raftID, ID{} })
}

// MarkReady records that log and state have been made.
func (d *Dir) MarkReady() error {
	if d.Node().Ready {
		return nil
	}
	return d.change(func(n *Node) { n.Ready, n.Restoring = true, false })
}

// Leave makes the folder New: log and state, which nobody has open, are
// removed. The node's name and its peers stay.
func (d *Dir) Leave() error {
	if d.New() {
		return nil
	}
	if err := d.change(leave); err != nil {
		return err
	}
	d.clear() // else Make or the next Open does
	return nil
}

// Discard takes back what was made of a New folder since Open, after a failure: a
// start would take what is left for a node without a cluster, and found one. What
// was there before stays. Only Close may follow.
func (d *Dir) Discard() error {
	if d.former != nil && d.former.Cluster != (ID{}) {
		return fmt.Errorf("the data folder belonged to cluster %s before: it stays", d.former.Cluster)
	}
	var errs []error
	remove := func(path string) {
		if err := d.fs.Remove(path); !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	node := d.fs.PathJoin(d.path, nodeFile)
	if d.former == nil {
		remove(node) // first: without it a folder is refused
	}
	d.node.Store(new(Node))
	errs = append(errs, d.clear()) // which makes room for NODE on a full disk
	if d.former != nil {
		return errors.Join(append(errs, d.change(func(n *Node) { *n = *d.former }))...)
	}
	remove(node + ".tmp")
	if d.madeLock {
		remove(d.fs.PathJoin(d.path, lockFile))
	}
	errs = append(errs, syncFolder(d.fs, d.path))
	for _, path := range slices.Backward(d.made) {
		remove(path)
	}
	return errors.Join(errs...)
}

func leave(n *Node) {
	*n = Node{Name: n.Name, Peers: n.Peers, JoinKey: NewID(), Restoring: n.Restoring}
}

// Begin adds a fresh incarnation id, durable on return.
func (d *Dir) Begin() (ID, error) {
	id := NewID()
	return id, d.change(func(n *Node) {
		n.Unconfirmed = append(slices.Clone(n.Unconfirmed), id)
		n.Unconfirmed = n.Unconfirmed[max(0, len(n.Unconfirmed)-maxUnconfirmed):]
	})
}

// Confirm records that the incarnation's beginning was applied at the index.
func (d *Dir) Confirm(id ID, index uint64) error {
	return d.change(func(n *Node) { n.Incarnation, n.ConfirmedAt, n.Unconfirmed = id, index, nil })
}

// SetPeers records the addresses of other members, in any order, and whether they need this one's
// vote. It writes only if something has changed.
func (d *Dir) SetPeers(peers []string, needed bool) error {
	peers = slices.Compact(slices.Sorted(slices.Values(peers)))
	if len(peers) > maxPeers {
		return fmt.Errorf("%d peers: the limit is %d", len(peers), maxPeers)
	}
	for _, p := range peers {
		if len(p) > maxPeerBytes {
			return fmt.Errorf("a peer's address of %d bytes: the limit is %d", len(p), maxPeerBytes)
		}
	}
	if now := d.Node(); slices.Equal(peers, now.Peers) && needed == now.Needed {
		return nil
	}
	return d.change(func(n *Node) { n.Peers, n.Needed = peers, needed })
}

// NewState makes an empty folder for an incoming state, in place of a former
// one that did not become the state.
func (d *Dir) NewState() (path string, err error) {
	if d.New() {
		return "", errors.New("a folder of no cluster takes no state")
	}
	if err := d.clear(); err != nil {
		return "", err
	}
	path = d.incoming()
	if err := d.fs.MkdirAll(path, 0o755); err != nil {
		return "", fmt.Errorf("make a folder for a state: %w", err)
	}
	return path, nil
}

func (d *Dir) incoming() string {
	return d.fs.PathJoin(d.path, stateFolder(stateNumber(d.stateFolder())+1))
}

// SwitchState makes the folder that NewState gave the state, in one step, and
// notes that the log has to go on behind the entry of that index and term
// (Node.LogRestart). The caller has synced the files in it, and has closed the
// former state, which is removed.
func (d *Dir) SwitchState(path string, index, term uint64) error {
	if path != d.incoming() {
		return fmt.Errorf("switch to the state in %s: the folder for an incoming one is %s", path, d.incoming())
	}
	if err := syncTree(d.fs, path); err != nil {
		return fmt.Errorf("sync the incoming state: %w", err)
	}
	if err := syncFolder(d.fs, d.path); err != nil {
		return fmt.Errorf("sync the data folder: %w", err)
	}
	err := d.change(func(n *Node) {
		n.StateFolder, n.LogRestart = d.fs.PathBase(path), &LogPoint{Index: index, Term: term}
	})
	if err != nil {
		return err
	}
	d.clear() // else NewState or the next Open does
	return nil
}

// LogRestarted records that the log goes on where the state has to. Nothing may
// be appended to the log before.
func (d *Dir) LogRestarted() error {
	if d.Node().LogRestart == nil {
		return nil
	}
	return d.change(func(n *Node) { n.LogRestart = nil })
}

// Node returns what NODE holds. Its slices are not to be changed.
func (d *Dir) Node() Node { return *d.node.Load() }

// WAL returns the folder of the log.
func (d *Dir) WAL() string { return d.fs.PathJoin(d.path, walDir) }

// State returns the folder of the state, which SwitchState changes.
func (d *Dir) State() string { return d.fs.PathJoin(d.path, d.stateFolder()) }

func (d *Dir) stateFolder() string { return cmp.Or(d.Node().StateFolder, stateDir) }

// Close gives the lock back.
func (d *Dir) Close() error { return d.lock.Close() }

// change edits NODE and replaces it in one step: a crash leaves the old one or
// the new one.
func (d *Dir) change(edit func(*Node)) error {
	d.changing.Lock()
	defer d.changing.Unlock()
	node := d.Node()
	edit(&node)
	if err := d.write(node); err != nil {
		return fmt.Errorf("write NODE: %w", err)
	}
	d.node.Store(&node)
	return nil
}

func (d *Dir) write(node Node) error {
	path := d.fs.PathJoin(d.path, nodeFile)
	data, err := encodeNode(node)
	if err != nil {
		return err
	}
	f, err := d.fs.Create(path+".tmp", vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	if err != nil {
		return err
	}
	if err = d.fs.Rename(path+".tmp", path); err == nil {
		err = syncFolder(d.fs, d.path)
	}
	if err != nil {
		return fmt.Errorf("%w: %w", ErrUnknown, err)
	}
	return nil
}

func syncFolder(fsys vfs.FS, path string) error {
	f, err := fsys.OpenDir(path)
	if err != nil {
		return err
	}
	err = f.Sync()
	if cerr := f.Close(); err == nil {
		err = cerr
	}
	return err
}

// syncTree syncs a folder and those in it, the innermost first.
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
	return syncFolder(fsys, path)
}
