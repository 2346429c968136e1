package raftstore

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"syscall"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/ledger/pebblekv"
	"github.com/quipudb/quipu/internal/raftstore/datadir"
	"github.com/quipudb/quipu/internal/raftstore/wal"
)

// replica is this node's copy of the replicated state: the data directory, and the log, ledger and
// raft node that are opened from it.
type replica struct {
	cfg          *Config
	lifecycle    *lifecycle
	onCorruption func(error) // called when a read of the ledger finds corruption

	// mu guards the fields below. Users hold it for reading. Installing a snapshot replaces log,
	// ledger and core while holding both checkpointer.mu and mu, so either lock keeps them stable.
	// After a failed installation, log and ledger may be closed, but none of the three is nil.
	mu     sync.RWMutex
	closed bool
	log    *wal.Log
	ledger *ledger.DiskLedger
	core   *raftCore

	dir *datadir.Dir // set by openDir; safe for concurrent use
}

// openDir locks the data directory and initializes it if it is new.
func (r *replica) openDir() (err error) {
	if err := checkExpectedCluster(r.cfg, r.cfg.Identity.Cluster); err != nil {
		return err
	}
	r.dir, err = datadir.Open(r.cfg.Dir, datadir.Options{FS: r.cfg.FS, NodeName: r.cfg.NodeName})
	if err != nil {
		return err
	}
	if r.dir.Node().Diverged {
		return errDiverged
	}
	if r.dir.IsNew() {
		identity := r.cfg.Identity
		if identity == (Identity{}) {
			if peers := r.dir.Node().Peers; len(peers) > 0 {
				return fmt.Errorf("data directory %s: the node is waiting to rejoin its cluster; "+
					"start it with --peer so that it can contact %s, or use an empty directory",
					r.cfg.Dir, strings.Join(peers, ", "))
			}
			identity = bootstrapIdentity()
		}
		if err := r.dir.Init(identity.Cluster, identity.ID); err != nil {
			return err
		}
	}
	return removeOutgoing(r.cfg.FS, r.cfg.Dir)
}

// open opens the log, the ledger and the raft node. If the ledger came from a snapshot, the log is
// restarted after the snapshot's index.
func (r *replica) open(id uint64) error {
	log, err := wal.Open(r.dir.WAL(), wal.Options{
		FS: r.cfg.FS, SegmentBytes: r.cfg.SegmentBytes, MinFreeBytes: r.cfg.MinFreeSpaceBytes, Logger: r.cfg.Logger,
		Inline: r.cfg.Deterministic, Create: !r.dir.Node().Ready,
	})
	if err != nil {
		return fmt.Errorf("open log: %w", err)
	}
	r.log = log
	if node := r.dir.Node(); node.Ready {
		// Check the state before Pebble opens it for writing, and deletes the files that it does not know.
		index, _, err := ledger.Inspect(r.dir.State(), r.cfg.FS)
		if err != nil {
			return fmt.Errorf("open state: %w", err)
		}
		if err := checkContinuity(node, index, log.FirstIndex(), log.LastIndex()); err != nil {
			return fmt.Errorf("data directory %s: %w", r.cfg.Dir, err)
		}
	}
	state, err := r.openLedger()
	if err != nil {
		return fmt.Errorf("open state: %w", err)
	}
	r.ledger = state

	applied, term := r.ledger.Applied()
	if p := r.dir.Node().LogRestart; p != nil {
		if !r.logContains(applied, term) {
			if err := r.log.Restart(applied, term); err != nil {
				return fmt.Errorf("restart log after snapshot at index %d: %w", applied, err)
			}
		}
		if err := r.dir.MarkLogRestarted(); err != nil {
			return err
		}
	}
	core, err := newRaftCore(id, r.cfg, r.log, r.ledger, r.cfg.Logger)
	if err != nil {
		return err
	}
	r.core = core
	return nil
}

// openLedger opens the ledger on a separate goroutine, because a fatal Pebble error blocks the
// goroutine that encounters it forever. Such an error is returned if it occurs while opening, and
// fails the store if it occurs later.
func (r *replica) openLedger() (*ledger.DiskLedger, error) {
	type result struct {
		ledger *ledger.DiskLedger
		err    error
	}
	var (
		mu      sync.Mutex
		opened  bool
		results = make(chan result, 2)
	)
	fatal := func(err error) {
		mu.Lock()
		afterOpen := opened
		if !afterOpen {
			opened = true
			results <- result{err: err}
		}
		mu.Unlock()
		if afterOpen {
			r.lifecycle.failAndBlock(err)
		}
		select {}
	}
	go func() {
		opts := ledger.Options{CacheBytes: r.cfg.CacheBytes, CheckpointBytes: r.cfg.CheckpointBytes, Now: r.cfg.Now}
		l, err := ledger.Open(opts, pebblekv.Options{
			FS: r.cfg.FS, Dir: r.dir.State(), BlockCacheBytes: r.cfg.BlockCacheBytes, IDFilterBytes: r.cfg.IDFilterBytes,
			Logger: r.cfg.Logger, OnFatal: fatal, OnCorruption: r.onCorruption, DisableCompactions: r.cfg.Deterministic,
		})
		mu.Lock()
		opened = true
		results <- result{l, err}
		mu.Unlock()
	}()
	res := <-results
	return res.ledger, res.err
}

// logContains reports whether the log has an entry with this index and term. If so, the entries after
// it may have counted toward a majority and must be kept.
func (r *replica) logContains(index, term uint64) bool {
	if index+1 < r.log.FirstIndex() || index > r.log.LastIndex() {
		return false
	}
	t, err := r.log.Term(index)
	return err == nil && t == term
}

// switchState closes the ledger and the log and makes the snapshot in path the current state. The
// caller must hold r.mu for writing and call open next.
func (r *replica) switchState(path string, index, term uint64) error {
	if err := errors.Join(r.ledger.Close(), r.log.Close()); err != nil {
		return err
	}
	return r.dir.SwitchState(path, index, term)
}

// markClosed waits for running pipeline stages to finish and keeps new ones from starting.
func (r *replica) markClosed() {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
}

// close closes whatever has been opened, and releases the directory lock last.
func (r *replica) close() error {
	var errs []error
	if r.ledger != nil {
		errs = append(errs, r.ledger.Close())
	}
	if r.log != nil {
		errs = append(errs, r.log.Close())
	}
	if r.dir != nil {
		errs = append(errs, r.dir.Close())
	}
	return errors.Join(errs...)
}

// node returns the node metadata stored in the data directory.
func (r *replica) node() datadir.Node { return r.dir.Node() }

// isNoSpace reports whether a data directory update failed for lack of space and changed nothing.
func isNoSpace(err error) bool {
	return !errors.Is(err, datadir.ErrUnknown) && (errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT))
}

// queryLedger returns the result of query, which runs with r.mu held for reading.
func queryLedger[T any](r *replica, query func(*ledger.DiskLedger) T) T {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return query(r.ledger)
}

func (r *replica) members() []ledger.Member { return queryLedger(r, (*ledger.DiskLedger).Members) }
func (r *replica) ledgerVersion() uint64    { return queryLedger(r, (*ledger.DiskLedger).Version) }
func (r *replica) nextMemberID() uint64     { return queryLedger(r, (*ledger.DiskLedger).NextMemberID) }

func (r *replica) checkpointIndex() uint64 {
	return queryLedger(r, func(l *ledger.DiskLedger) uint64 { index, _ := l.CheckpointIndex(); return index })
}

func (r *replica) firstIndex() uint64 {
	r.mu.RLock()
	defer r.mu.RUnlock()
	return r.log.FirstIndex()
}

func (r *replica) raftStatus() raft.Status {
	r.mu.RLock()
	defer r.mu.RUnlock()
	r.core.mu.Lock()
	defer r.core.mu.Unlock()
	return r.core.node.Status()
}

// checkForRollback returns ErrStaleDataDir if m shows that the log has lost acknowledged entries,
// which would make raft panic. The commit index in a heartbeat never exceeds the index that the
// follower has acknowledged. This detects rollbacks within one incarnation, which the handshake can
// miss.
func (r *replica) checkForRollback(m *message) error {
	if m.GetType() != raftpb.MsgHeartbeat {
		return nil
	}
	r.mu.RLock()
	defer r.mu.RUnlock()
	r.core.mu.Lock()
	term := r.core.node.BasicStatus().GetTerm()
	r.core.mu.Unlock()
	if last := r.log.LastIndex(); m.GetTerm() >= term && m.GetCommit() > last {
		return fmt.Errorf("%w: this node has acknowledged entry %d, but its log ends at entry %d; run quipu node rebuild",
			ErrStaleDataDir, m.GetCommit(), last)
	}
	return nil
}
