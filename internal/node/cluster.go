package node

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/network/peer"
	"github.com/quipudb/quipu/internal/store/raftstore"
)

// Cluster says how the node reaches others. Without Listen it is alone, and no
// port is open for them.
type Cluster struct {
	// Peers is how nodes connect; its Listen is the address for others.
	Peers peer.Config
	// Advertise* are what others use, if not the addresses listened on.
	AdvertisePeer, AdvertiseHTTP, AdvertiseRESP string
	// Join are the addresses of other nodes. A node with an empty folder asks them
	// to let it join; with Bootstrap it founds a cluster if all say that there is
	// none. One that belongs to a cluster looks for the others there if it finds none
	// where they were.
	Join      []string
	Bootstrap bool
}

// peerAddr is what others connect to: as it was given, since a name stays when the
// address behind it changes, unless the port was left to the system.
func (c *Cluster) peerAddr(bound string) string {
	if _, port, err := net.SplitHostPort(c.Peers.Listen); err != nil || port == "0" || port == "" {
		return cmp.Or(c.AdvertisePeer, bound)
	}
	return cmp.Or(c.AdvertisePeer, c.Peers.Listen)
}

// validate refuses what others could not connect to.
func (c *Cluster) validate() error {
	host, _, err := net.SplitHostPort(c.Peers.Listen)
	if err != nil {
		return fmt.Errorf("peer: %w", err)
	}
	if ip := net.ParseIP(host); c.AdvertisePeer == "" && (host == "" || ip != nil && ip.IsUnspecified()) {
		return fmt.Errorf("peer: other nodes can't connect to %s: say with --advertise-peer where they find this one", c.Peers.Listen)
	}
	return nil
}

// attendant is the transport's handler: first the lobby, then the store.
type attendant struct{ now atomic.Pointer[peer.Handler] }

func (a *attendant) set(h peer.Handler) { a.now.Store(&h) }

func (a *attendant) Hello(to uint64) []byte             { return (*a.now.Load()).Hello(to) }
func (a *attendant) Greet(hello []byte) (uint64, error) { return (*a.now.Load()).Greet(hello) }
func (a *attendant) Refused(to uint64, reason string)   { (*a.now.Load()).Refused(to, reason) }
func (a *attendant) Receive(from uint64, k uint8, p []byte, more bool) {
	(*a.now.Load()).Receive(from, k, p, more)
}
func (a *attendant) Answer(ctx context.Context, request []byte) ([]byte, error) {
	return (*a.now.Load()).Answer(ctx, request)
}

// addrs are what lists of nodes show for those of HTTP and the Redis protocol.
func (n *Node) addrs() (http, resp string) {
	return cmp.Or(n.cfg.Cluster.AdvertiseHTTP, n.HTTPAddr()), cmp.Or(n.cfg.Cluster.AdvertiseRESP, n.RESPAddr())
}

// openRaft opens the embedded store, and before it, in a cluster, the port for other
// nodes; a node that belongs to no cluster yet joins one first.
func (n *Node) openRaft(ctx context.Context) error {
	n.metrics.registry.MustRegister(n.metrics.write) // in a database nobody tells of it
	http, resp := n.addrs()
	cfg := raftstore.Config{
		Dir: n.cfg.DataDir, NodeName: n.cfg.NodeName, SegmentBytes: n.cfg.SegmentBytes, CacheBytes: n.cfg.CacheBytes,
		FreeSpaceFloorBytes: n.cfg.FreeSpaceFloorBytes, Window: n.cfg.Window, SkewAllowance: n.cfg.SkewAllowance, Deadline: n.cfg.Deadline,
		HealthInterval: n.cfg.HealthInterval, DeadAfter: n.cfg.DeadAfter, Build: n.cfg.Version,
		ClockOffset: n.cfg.ClockOffset, ObserveWrite: n.metrics.observeWrite, Fatal: n.fail, Logger: n.logger,
		HTTPAddr: http, RESPAddr: resp,
	}
	c := &n.cfg.Cluster
	if c.Peers.Listen == "" {
		st, err := raftstore.Open(cfg)
		if err == nil {
			n.store = &raft{Store: st, dir: cfg.Dir}
		}
		return err
	}
	c.Peers.Logger = n.logger
	var err error
	if n.peers, err = peer.Listen(c.Peers); err != nil {
		return err
	}
	cfg.Transport, cfg.PeerAddr = n.peers, c.peerAddr(n.peers.Addr())
	cfg.Others = slices.DeleteFunc(slices.Clone(c.Join), func(a string) bool { return a == cfg.PeerAddr })
	a := new(attendant)
	a.set(&raftstore.Lobby{Name: n.cfg.NodeName, Dir: n.cfg.DataDir, Founding: c.Bootstrap})
	n.peers.Serve(a)
	if cfg.Place, err = raftstore.Enter(ctx, cfg, cfg.Others, c.Bootstrap); err != nil {
		return err
	}
	st, err := raftstore.Open(cfg)
	if err != nil {
		return err
	}
	n.store = &raft{Store: st, dir: cfg.Dir, peers: n.peers}
	a.set(st)
	if len(cfg.Others) > 0 {
		n.background.Start("look for another cluster", strayPeriod, func() time.Duration {
			if err := st.Stray(context.Background()); err != nil {
				n.fail(err)
				return background.Never
			}
			return strayPeriod
		})
	}
	return st.Stray(ctx)
}

// strayPeriod is how often a node that is a cluster by itself looks whether one that it was to
// join has begun to belong to another.
const strayPeriod = 10 * time.Second

// Rejoin gives the node's place in its cluster up, after the store failed because
// the cluster took the node for dead: New then joins again, as a new member. The
// node has stopped.
func Rejoin(cfg Config) error { return raftstore.Leave(cfg.DataDir, cfg.NodeName) }
