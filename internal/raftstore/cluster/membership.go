package cluster

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/quipudb/quipu/internal/ledger"
	"github.com/quipudb/quipu/internal/raftstore/replica"
)

// Membership caches the cluster configuration that is stored in the ledger, and passes the peers'
// addresses on to the transport and the data directory. It is safe for concurrent use.
type Membership struct {
	replica.Env
	replica *replica.Replica

	soleVoter        atomic.Bool
	soleMember       atomic.Bool
	connecting       atomic.Bool              // the transport may open connections
	unsavedPeerAddrs atomic.Pointer[[]string] // peer addresses that SavePeerAddrs has yet to write

	refreshMu sync.Mutex // serializes Refresh, so that the latest configuration wins

	mu     sync.Mutex // guards the fields below
	voters []uint64   // sorted; includes both halves of a joint configuration
	linked []uint64   // sorted; the peers that the transport connects to
	// announced holds the addresses of new or moved peers that the local ledger does not have yet.
	announced map[uint64]string
}

// SoleVoter reports whether this node is the only voter. There may be learners.
func (ms *Membership) SoleVoter() bool { return ms.soleVoter.Load() }

// SoleMember reports whether there are no other members at all.
func (ms *Membership) SoleMember() bool { return ms.soleMember.Load() }

// Refresh reloads the configuration from the ledger and updates the transport.
func (ms *Membership) Refresh(l *ledger.DiskLedger) {
	ms.refreshMu.Lock()
	defer ms.refreshMu.Unlock()
	cs, err := ConfState(l, ms.ID)
	if err != nil {
		ms.Lifecycle.Fail(err)
		return
	}
	members := l.Members()
	ms.mu.Lock()
	addrs := maps.Clone(ms.announced)
	ms.mu.Unlock()
	maps.DeleteFunc(addrs, func(id uint64, _ string) bool {
		_, removed := l.Removed(id)
		return removed
	})
	var peerAddrs []string
	for _, m := range members {
		// While a rejoined node catches up, the ledger lists its own address under its previous ID.
		if m.ID != ms.ID && m.Peer != "" && m.Peer != ms.Config.PeerAddr {
			addrs[m.ID] = cmp.Or(addrs[m.ID], m.Peer)
			peerAddrs = append(peerAddrs, addrs[m.ID])
		}
	}
	voters := append(slices.Clone(cs.Voters), cs.VotersOutgoing...)
	slices.Sort(voters)
	voters = slices.Compact(voters)
	ms.soleVoter.Store(len(voters) == 1 && voters[0] == ms.ID)
	ms.soleMember.Store(ms.soleVoter.Load() && len(cs.Learners) == 0)
	ms.mu.Lock()
	ms.voters, ms.linked = voters, slices.Sorted(maps.Keys(addrs))
	ms.mu.Unlock()
	if ms.connecting.Load() {
		ms.Config.Transport.SetPeers(addrs)
	}
	if len(members) > 0 { // until a rejoining node has a snapshot, it needs the addresses that it saved before
		ms.unsavedPeerAddrs.Store(&peerAddrs)
	}
}

// SavePeerAddrs saves a changed configuration in the data directory: the peers' addresses, and whether
// they need this node for a quorum. Join and Rebuild use both without opening the ledger.
func (ms *Membership) SavePeerAddrs() {
	if addrs := ms.unsavedPeerAddrs.Swap(nil); addrs != nil {
		voters := ms.VoterIDs()
		needed := len(voters) < 3 && slices.Contains(voters, ms.ID) // a majority of one or two voters is all of them
		err := ms.replica.Dir().SetPeers(*addrs, needed)
		switch {
		case replica.IsNoSpace(err):
			ms.unsavedPeerAddrs.CompareAndSwap(nil, addrs) // retry at the next tick
		case err != nil:
			ms.Lifecycle.Fail(err)
		}
	}
}

// Saved reports whether SavePeerAddrs has nothing to do.
func (ms *Membership) Saved() bool { return ms.unsavedPeerAddrs.Load() == nil }

// StartConnecting lets the transport connect to the peers. Only the first call has an effect.
func (ms *Membership) StartConnecting() {
	if !ms.connecting.Swap(true) {
		ref := ms.replica.Acquire()
		ms.Refresh(ref.Ledger)
		ref.Release()
	}
}

// VoterIDs returns the raft IDs of the voters. The caller must not modify the slice.
func (ms *Membership) VoterIDs() []uint64 {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.voters
}

// announce records a peer's current address, given the address that the ledger has for it. If it
// reports a change, the caller must call Refresh.
func (ms *Membership) announce(id uint64, addr, ledgerAddr string) (changed bool) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	previous := ms.announced[id]
	if addr != ledgerAddr {
		ms.announced[id] = addr
	} else {
		delete(ms.announced, id)
	}
	return previous != ms.announced[id]
}

// LinkedIDs returns the sorted raft IDs of the other members and of all announced peers. A node that has just
// joined has an empty ledger, and knows its peers only from their announcements. The caller must not modify
// the slice.
func (ms *Membership) LinkedIDs() []uint64 {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	return ms.linked
}

// ConfState returns the raft configuration stored in the ledger. Until the first membership change,
// the bootstrap node is the only voter. A node that has joined but has no state yet gets an empty
// configuration.
func ConfState(state *ledger.DiskLedger, id uint64) (*raftpb.ConfState, error) {
	data := state.ConfState()
	if applied, _ := state.Applied(); len(data) == 0 && (applied > 0 || id == replica.BootstrapID) {
		return &raftpb.ConfState{Voters: []uint64{replica.BootstrapID}}, nil
	}
	cs := new(raftpb.ConfState)
	if err := proto.Unmarshal(data, cs); err != nil {
		return nil, fmt.Errorf("malformed raft configuration in ledger: %w", err)
	}
	return cs, nil
}
