package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/raftstore/cluster"
	"github.com/quipudb/quipu/internal/raftstore/datadir"
	"github.com/quipudb/quipu/internal/raftstore/replica"
	"github.com/quipudb/quipu/internal/raftstore/wal"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// network is an in-memory network for test clusters. One goroutine per node delivers its messages in
// order.
type network struct {
	mu    sync.Mutex
	nodes map[string]*endpoint // by address
	// dropStatus makes the network drop all status reports.
	dropStatus atomic.Bool
	// selfDial records that a node listed its own address as a peer.
	selfDial atomic.Bool
}

// endpoint is one node's Transport. It performs the handshake for every message.
type endpoint struct {
	net         *network
	addr        string
	handler     handler
	peers       map[uint64]string
	inbox       chan func()
	stop        chan struct{}
	partitioned bool // drop all messages to and from this node
}

type handler interface {
	Hello(to uint64) []byte
	HandleHello(hello []byte) (uint64, error)
	HelloRejected(to uint64, reason string)
	Receive(from uint64, kind uint8, payload []byte, more bool)
	HandleCall(ctx context.Context, request []byte) ([]byte, error)
}

func newNetwork() *network { return &network{nodes: make(map[string]*endpoint)} }

func (n *network) listen(t *testing.T, addr string) *endpoint {
	p := &endpoint{
		net: n, addr: addr, inbox: make(chan func(), 10_000), stop: make(chan struct{}), handler: &StartupHandler{Name: addr},
	}
	n.mu.Lock()
	n.nodes[addr] = p
	n.mu.Unlock()
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case deliver := <-p.inbox:
				deliver()
			case <-p.stop:
				return
			}
		}
	})
	t.Cleanup(func() {
		close(p.stop)
		wg.Wait()
	})
	return p
}

// setPartitioned disconnects or reconnects the node. Messages that are already queued still arrive.
func (p *endpoint) setPartitioned(partitioned bool) {
	p.net.mu.Lock()
	p.partitioned = partitioned
	p.net.mu.Unlock()
}

// drain waits until the queued messages have been delivered.
func (p *endpoint) drain() {
	delivered := make(chan struct{})
	p.inbox <- func() { close(delivered) }
	select {
	case <-delivered:
	case <-p.stop:
	}
}

func (p *endpoint) serve(h handler) {
	p.net.mu.Lock()
	p.handler = h
	p.net.mu.Unlock()
}

func (p *endpoint) SetPeers(peers map[uint64]string) {
	for _, addr := range peers {
		if addr == p.addr {
			p.net.selfDial.Store(true)
		}
	}
	p.net.mu.Lock()
	p.peers = peers
	p.net.mu.Unlock()
}

func (p *endpoint) Send(to uint64, kind uint8, payload []byte) {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	dst, sender := p.net.nodes[p.peers[to]], p.handler
	if dst == nil || p.partitioned || dst.partitioned || kind == cluster.KindStatus && p.net.dropStatus.Load() {
		return
	}
	deliver := func() {
		p.net.mu.Lock()
		h := dst.handler
		p.net.mu.Unlock()
		from, err := h.HandleHello(sender.Hello(to))
		if err != nil {
			sender.HelloRejected(to, err.Error())
			return
		}
		h.Receive(from, kind, payload, len(dst.inbox) > 0)
	}
	select {
	case dst.inbox <- deliver:
	default:
	}
}

func (p *endpoint) Flush() {}

func (p *endpoint) Call(ctx context.Context, addr string, request []byte) ([]byte, error) {
	p.net.mu.Lock()
	dst := p.net.nodes[addr]
	var h handler
	if dst != nil {
		h = dst.handler
	}
	unreachable := dst == nil || p.partitioned || dst.partitioned
	p.net.mu.Unlock()
	if unreachable {
		return nil, errors.New("unreachable")
	}
	return h.HandleCall(ctx, request)
}

// member is a node of a test cluster.
type member struct {
	*Store
	pool     *pool.Pool
	endpoint *endpoint
	cfg      Config
}

func clusterConfig(name string, fs vfs.FS, ep *endpoint) Config {
	cfg := testConfig(fs)
	cfg.NodeName, cfg.PeerAddr, cfg.Transport = name, name, ep
	cfg.TickInterval = 10 * time.Millisecond
	cfg.ElectionTicks = 20
	if os.Getenv("QUIPU_TEST_LOG") != "" {
		cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug})).With("node", name)
	}
	return cfg
}

// start opens a node, joining the cluster at joinAddrs if there are any.
func (n *network) start(t *testing.T, cfg Config, joinAddrs ...string) *member {
	t.Helper()
	ep := cfg.Transport.(*endpoint)
	if len(joinAddrs) > 0 {
		var err error
		if cfg.Identity, err = Join(t.Context(), cfg, joinAddrs, false /* bootstrap */); err != nil {
			t.Fatal(err)
		}
	}
	m := &member{Store: open(t, cfg), endpoint: ep, cfg: cfg}
	ep.serve(m.Store)
	m.pool = newPool(t, m.Store)
	return m
}

func (m *member) stop() {
	m.pool.Close()
	m.Store.Close()
}

// startCluster starts nodes n1 to nN and waits until all are ready and the voters are promoted. Node
// n1 bootstraps the cluster.
func startCluster(t *testing.T, net *network, n int, settings ...func(*Config)) []*member {
	t.Helper()
	var nodes []*member
	for i := range n {
		name := fmt.Sprintf("n%d", i+1)
		var joinAddrs []string
		if i > 0 {
			joinAddrs = []string{"n1"}
		}
		cfg := clusterConfig(name, vfs.NewMem(), net.listen(t, name))
		for _, set := range settings {
			set(&cfg)
		}
		nodes = append(nodes, net.start(t, cfg, joinAddrs...))
	}
	voters := n - (n+1)%2 // the largest odd number up to n
	poll.Until(t, "all voters to be promoted and ready", func() bool {
		for _, m := range nodes {
			votes := 0
			for _, x := range m.Members() {
				if x.Role != "learner" {
					votes++
				}
			}
			if votes != voters || m.Ready() != nil {
				return false
			}
		}
		return true
	})
	return nodes
}

// TestRequestIDsAfterLongOutage checks that new request IDs are not rejected as being from the future
// after the whole cluster was down for longer than the max clock skew, even if a leader is elected
// before the members have exchanged clocks.
func TestRequestIDsAfterLongOutage(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	nodes := startCluster(t, net, 3)
	do(t, nodes[0].pool, add("c", 1, store.RequestID{}))
	for _, m := range nodes {
		m.stop()
	}
	const outage = 30 * time.Hour
	net.dropStatus.Store(true)
	ids := store.NewIDSource(func() time.Time { return time.Now().Add(outage) })
	var tries atomic.Int64
	var wg sync.WaitGroup
	for _, m := range nodes {
		m.cfg.ClockOffset = func() time.Duration { return outage }
		m.restart(t)
		wg.Go(func() {
			r := do(t, m.pool, add("c", 1, ids.Next()))
			for ; r[0].Code.Retryable(); tries.Add(1) { // the node is still starting
				r = do(t, m.pool, add("c", 1, ids.Next()))
			}
			if r[0].Code != quipu.CodeOK {
				t.Errorf("add on %s: got %v, want OK", m.cfg.NodeName, r[0].Code)
			}
		})
	}
	poll.Until(t, "a leader", func() bool { return leaderIndex(nodes) >= 0 })
	since := tries.Load()
	poll.Until(t, "retries after the election", func() bool { return tries.Load() > since+100 || t.Failed() })
	net.dropStatus.Store(false)
	wg.Wait()
	for _, m := range nodes {
		m.stop()
	}
}

// TestNoSecondCluster checks that a bootstrap node with an empty data directory does not create a
// second cluster while the existing members are restarting.
func TestNoSecondCluster(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	first := net.start(t, clusterConfig("n2", vfs.NewMem(), net.listen(t, "n2")))
	first.stop()
	first.endpoint.serve(&StartupHandler{Name: "n2", Dir: first.cfg.Dir, FS: first.cfg.FS, Bootstrap: true})
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // limits Join to one attempt
	cfg := clusterConfig("n1", vfs.NewMem(), net.listen(t, "n1"))
	if identity, err := Join(ctx, cfg, []string{"n2"}, true /* bootstrap */); err == nil {
		t.Fatalf("Join: got member %d of cluster %s, want an error", identity.ID, identity.Cluster)
	}
	first.endpoint.serve(&StartupHandler{Name: "n2", Bootstrap: true})
	identity, err := Join(ctx, cfg, []string{"n2"}, true /* bootstrap */)
	if err != nil || identity.ID != replica.BootstrapID {
		t.Fatalf("Join with no existing cluster: got %+v, %v; want the bootstrap ID", identity, err)
	}
}

// TestJoinWithoutOtherNodes checks that an empty data directory is rejected on every attempt if there is no
// other node to ask, and that an initialized directory is accepted.
func TestJoinWithoutOtherNodes(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	cfg := clusterConfig("n1", vfs.NewMem(), net.listen(t, "n1"))
	for _, addrs := range [][]string{nil, {"n1"}} {
		for _, bootstrap := range []bool{false, true} {
			if _, err := Join(t.Context(), cfg, addrs, bootstrap); !errors.Is(err, ErrRejected) {
				t.Errorf("Join(%q, bootstrap=%t): got %v, want ErrRejected", addrs, bootstrap, err)
			}
		}
	}
	net.start(t, cfg).stop()
	if identity, err := Join(t.Context(), cfg, nil, false /* bootstrap */); err != nil || identity != (Identity{}) {
		t.Errorf("Join with an initialized directory: got %+v, %v; want the zero Identity", identity, err)
	}
}

// TestBootstrapWithStaleAddress checks that one node cannot approve a bootstrap twice. An outdated DNS
// record of a member can lead to another node, which may have lost its data directory too.
func TestBootstrapWithStaleAddress(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	for _, addr := range []string{"n2", "n3"} {
		net.listen(t, addr).serve(&StartupHandler{Name: "n2", Bootstrap: true})
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // limits Join to one attempt
	cfg := clusterConfig("n1", vfs.NewMem(), net.listen(t, "n1"))
	_, err := Join(ctx, cfg, []string{"n2", "n3"}, true /* bootstrap */)
	if err == nil || !strings.Contains(err.Error(), `n2 also leads to node "n2"`) {
		t.Errorf("Join: got %v, want an error that names both addresses", err)
	}
	if _, err := Join(ctx, cfg, []string{"n2", "n2"}, true /* bootstrap */); err != nil {
		t.Errorf("Join with a repeated address: %v", err)
	}
}

// TestJoinAcrossRestart checks that a node that was added before the leader restarted still starts
// from a snapshot, although the restart makes entry 1 reappear in the leader's log.
func TestJoinAcrossRestart(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	first := net.start(t, clusterConfig("n1", vfs.NewMem(), net.listen(t, "n1")))
	cfg := clusterConfig("n2", vfs.NewMem(), net.listen(t, "n2"))
	var err error
	if cfg.Identity, err = Join(t.Context(), cfg, []string{"n1"}, false /* bootstrap */); err != nil {
		t.Fatal(err)
	}
	first.stop()
	first.restart(t)
	if first.replica.FirstIndex() != 1 {
		t.Fatal("test setup: the log does not contain entry 1")
	}
	second := net.start(t, cfg, "n1")
	poll.Until(t, "n2 to be ready", func() bool { return second.Ready() == nil })
	if r := do(t, second.pool, add("c", 1, store.RequestID{})); r[0].Value != quipu.Int(1) {
		t.Fatalf("add: got %+v, want value 1", r[0])
	}
	second.stop()
	first.stop()
}

// TestRejoin checks that a node that lost its data directory can rejoin right away, and does not
// connect to its own address while it catches up. It also checks that a node cannot join under a live
// member's name.
func TestRejoin(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	nodes := startCluster(t, net, 3)
	defer func() {
		for _, m := range nodes {
			m.stop()
		}
	}()
	nodes[2].stop()
	nodes[2] = net.start(t, clusterConfig("n3", vfs.NewMem(), net.listen(t, "n3")), "n1")
	poll.Until(t, "n3 to be ready", func() bool { return nodes[2].Ready() == nil })
	if net.selfDial.Load() {
		t.Error("a node connected to itself")
	}

	second := clusterConfig("n2", vfs.NewMem(), net.listen(t, "other"))
	second.PeerAddr = "other"
	if _, err := Join(t.Context(), second, []string{"n1"}, false /* bootstrap */); !errors.Is(err, ErrRejected) {
		t.Fatalf("Join with a duplicate name: got %v, want ErrRejected", err)
	}
}

// crash stops a member abruptly and discards its unsynced data, like a power failure.
func (m *member) crash(t *testing.T) {
	t.Helper()
	m.endpoint.serve(&StartupHandler{Name: m.cfg.NodeName})
	m.endpoint.setPartitioned(true)
	m.lifecycle.BeginClose()
	m.Store.cfg.Background.Close()
	m.pipeline.Close()
	m.pool.Close()
	disk := m.cfg.FS.(interface{ Crash() vfs.FS }).Crash()
	m.replica.Close()
	m.cfg.FS = crashFS{disk.(*crashDisk)}
}

// restart reopens a stopped or crashed member.
func (m *member) restart(t *testing.T) {
	t.Helper()
	m.endpoint.setPartitioned(false)
	m.cfg.Background = nil
	m.Store = open(t, m.cfg)
	m.endpoint.serve(m.Store)
	m.pool = newPool(t, m.Store)
}

// leaderIndex returns the index of a running member that considers itself the leader, or -1.
func leaderIndex(nodes []*member) int {
	for i, m := range nodes {
		if m.cluster.Leader.IsSelf() && !m.lifecycle.Stopped() {
			return i
		}
	}
	return -1
}

// TestClusterUnderFaults checks that healthy nodes return no errors while another node crashes or is
// partitioned, and that every add is applied exactly once.
func TestClusterUnderFaults(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	var nodes []*member
	for i := range 3 {
		name := fmt.Sprintf("n%d", i+1)
		var joinAddrs []string
		if i > 0 {
			joinAddrs = []string{"n1"}
		}
		cfg := clusterConfig(name, nil, net.listen(t, name))
		cfg.FS = crashFS{newCrashDisk(vfs.NewCrashableMem())}
		nodes = append(nodes, net.start(t, cfg, joinAddrs...))
	}
	poll.Until(t, "three voters", func() bool {
		st := nodes[0].pipeline.RaftStatus()
		return len(st.Config.Voters[0]) == 3 && len(st.Config.Voters[1]) == 0
	})
	rounds := 12
	if testing.Short() {
		rounds = 3
	}
	var sent, acked, unknown int64
	for round := range rounds {
		// Crash or partition the victim while all three nodes are under load.
		var victim int
		poll.Until(t, "a leader", func() bool { victim = leaderIndex(nodes); return victim >= 0 })
		if round%3 == 2 { // pick a follower instead of the leader
			victim = (victim + 1) % 3
		}
		var wg sync.WaitGroup
		var mu sync.Mutex
		faultInjected := make(chan struct{})
		for i, m := range nodes {
			wg.Go(func() {
				for n := range 200 {
					if n == 60 && i != victim {
						<-faultInjected
					}
					r := make([]store.Result, 1)
					ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
					m.pool.Do(ctx, []store.Op{add("c", 1, store.RequestID{})}, nil, r)
					cancel()
					mu.Lock()
					sent++
					switch r[0].Code.Outcome() {
					case quipu.Applied:
						acked++
					case quipu.Unknown:
						unknown++
					}
					mu.Unlock()
					if r[0].Code != quipu.CodeOK {
						if i != victim {
							t.Errorf("round %d: add on healthy node %d: got %v, want OK", round, i+1, r[0].Code)
						}
						return
					}
				}
			})
		}
		if round%2 == 0 {
			nodes[victim].crash(t)
			close(faultInjected)
			wg.Wait()
			nodes[victim].restart(t)
		} else {
			nodes[victim].endpoint.setPartitioned(true)
			close(faultInjected)
			poll.Until(t, "another leader", func() bool { l := leaderIndex(membersExcept(nodes, victim)); return l >= 0 })
			nodes[victim].endpoint.setPartitioned(false)
			wg.Wait()
		}
		poll.Until(t, "all nodes to be ready", func() bool {
			for _, m := range nodes {
				if m.Ready() != nil {
					return false
				}
			}
			return true
		})
		for i, m := range nodes {
			r := make([]store.Result, 1)
			ops := []store.Op{{Kind: store.OpGet, Tenant: quipu.DefaultTenant, Name: "c"}}
			if err := m.pool.Read(t.Context(), ops, r); err != nil {
				t.Fatal(err)
			}
			if v := r[0].Value.Floor(); v < acked || v > acked+unknown {
				t.Fatalf("round %d, node %d: got %d, want %d to %d (%d sent)", round, i+1, v, acked, acked+unknown, sent)
			}
		}
	}
	t.Logf("sent %d, acknowledged %d, unknown %d", sent, acked, unknown)
	for _, m := range nodes {
		m.stop()
	}
}

func membersExcept(nodes []*member, i int) []*member {
	return append(append([]*member(nil), nodes[:i]...), nodes[i+1:]...)
}

// crashFS adapts a crashDisk to wal.FS.
type crashFS struct{ *crashDisk }

func (c crashFS) OpenDurable(name string) (wal.File, error) {
	return wal.VFS(c.crashDisk).OpenDurable(name)
}
func (c crashFS) Crash() vfs.FS { return c.crash(vfs.CrashCloneCfg{}) }

// TestHandshake checks that peers with a wrong identity or a stale data directory are rejected, and
// that peers that are ahead of the local ledger are accepted.
func TestHandshake(t *testing.T) {
	t.Parallel()
	net := newNetwork()
	nodes := startCluster(t, net, 3)
	defer func() {
		for _, m := range nodes {
			m.stop()
		}
	}()
	poll.Until(t, "n2 to report its applied index", func() bool {
		report, _ := nodes[0].cluster.Peers.Report(2)
		return report.Applied > 1
	})
	type fields = map[string]any
	unknown := []datadir.ID{datadir.NewID()}
	for name, c := range map[string]struct {
		changes fields
		want    string // the accepted member's ID, or the rejection code
	}{
		"unmodified":        {nil, "2"},
		"newer incarnation": {fields{"known": unknown, "confirmedAt": 1 << 40}, "2"},
		"unknown member":    {fields{"id": 99}, "99"},
		"stale incarnation": {fields{"known": unknown, "confirmedAt": 1}, "copy"},
		"rolled-back log":   {fields{"logEnd": 2}, "copy"},
		"unknown log end":   {fields{"logEnd": 0}, "2"},
		"wrong cluster":     {fields{"cluster": datadir.NewID()}, "other cluster"},
		"wrong name":        {fields{"name": "x"}, "other name"},
		"wrong recipient":   {fields{"to": 3}, "other recipient"},
	} {
		var hello fields
		if err := json.Unmarshal(nodes[1].Hello(1), &hello); err != nil {
			t.Fatal(err)
		}
		maps.Copy(hello, c.changes)
		data, _ := json.Marshal(hello)
		id, err := nodes[0].HandleHello(data)
		got := fmt.Sprint(id)
		if err != nil {
			got, _, _ = strings.Cut(err.Error(), ":")
		}
		if got != c.want {
			t.Errorf("%s: got ID %d, error %v; want %q", name, id, err, c.want)
		}
	}
	if _, err := nodes[0].HandleHello([]byte("{")); err == nil {
		t.Error("a malformed hello was accepted")
	}
}

// TestSlowDisk checks that a member with a slow disk groups pending entries into few writes, so that
// it does not fall ever further behind.
func TestSlowDisk(t *testing.T) {
	t.Parallel()
	var disk sync.Mutex // blocks n3's durable writes while held
	nodes := startCluster(t, newNetwork(), 3, func(c *Config) {
		if c.NodeName == "n3" {
			c.FS = hookedFS{c.FS, func() error {
				disk.Lock()
				defer disk.Unlock()
				time.Sleep(10 * time.Millisecond)
				return nil
			}}
		}
	})
	defer func() {
		for _, m := range nodes {
			m.stop()
		}
	}()
	slowNode := nodes[2]
	poll.Until(t, "n1 to be the leader", func() bool {
		return leaderIndex(nodes) == 0 || nodes[0].TransferLeadership(t.Context(), "n1") == nil
	})
	const adds = 50
	disk.Lock()
	before := slowNode.pipeline.Stats().Writes
	for range adds {
		do(t, nodes[0].pool, add("c", 1, store.RequestID{}))
	}
	disk.Unlock()
	if r := do(t, slowNode.pool, add("c", 1, store.RequestID{})); r[0].Value != quipu.Int(adds+1) {
		t.Errorf("add: got %+v, want value %d", r[0], adds+1)
	}
	if n := slowNode.pipeline.Stats().Writes - before; n > adds/2 {
		t.Errorf("got %d writes for %d entries, want at most %d", n, adds, adds/2)
	}
}
