package raftstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
	"github.com/quipudb/quipu/internal/store/raftstore/wal"
)

// network connects stores of one test: each node's messages are delivered by a
// goroutine of the receiver's, in order.
type network struct {
	mu    sync.Mutex
	nodes map[string]*port // by address
	// noPulses: nobody hears how the others stand.
	noPulses atomic.Bool
	// toSelf: a node was told to connect to its own address.
	toSelf atomic.Bool
}

// port is one node's connection to the network, and its Transport.
type port struct {
	net     *network
	addr    string
	handler handler
	peers   map[uint64]string
	inbox   chan func()
	stop    chan struct{}
	cut     bool // nothing comes or goes
}

type handler interface {
	Hello(to uint64) []byte
	Greet(hello []byte) (uint64, error)
	Refused(to uint64, reason string)
	Receive(from uint64, kind uint8, payload []byte, more bool)
	Answer(ctx context.Context, request []byte) ([]byte, error)
}

func newNetwork() *network { return &network{nodes: make(map[string]*port)} }

func (n *network) join(t *testing.T, addr string) *port {
	p := &port{net: n, addr: addr, inbox: make(chan func(), 10_000), stop: make(chan struct{}), handler: &Lobby{Name: addr}}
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

func (p *port) serve(h handler) {
	p.net.mu.Lock()
	p.handler = h
	p.net.mu.Unlock()
}

func (p *port) SetPeers(peers map[uint64]string) {
	for _, addr := range peers {
		if addr == p.addr {
			p.net.toSelf.Store(true)
		}
	}
	p.net.mu.Lock()
	p.peers = peers
	p.net.mu.Unlock()
}

func (p *port) Send(to uint64, kind uint8, payload []byte) {
	p.net.mu.Lock()
	defer p.net.mu.Unlock()
	q, me := p.net.nodes[p.peers[to]], p.handler
	if q == nil || p.cut || q.cut || kind == kindPulse && p.net.noPulses.Load() {
		return
	}
	deliver := func() {
		p.net.mu.Lock()
		h := q.handler
		p.net.mu.Unlock()
		from, err := h.Greet(me.Hello(to))
		if err != nil {
			me.Refused(to, err.Error())
			return
		}
		h.Receive(from, kind, payload, len(q.inbox) > 0)
	}
	select {
	case q.inbox <- deliver:
	default:
	}
}

func (p *port) Flush() {}

func (p *port) Call(ctx context.Context, addr string, request []byte) ([]byte, error) {
	p.net.mu.Lock()
	q := p.net.nodes[addr]
	var h handler
	if q != nil {
		h = q.handler
	}
	cut := q == nil || p.cut || q.cut
	p.net.mu.Unlock()
	if cut {
		return nil, errors.New("not reached")
	}
	return h.Answer(ctx, request)
}

// member is a node of a test's cluster.
type member struct {
	*Store
	pool *pool.Pool
	port *port
	cfg  Config
}

func clusterConfig(name string, fs vfs.FS, port *port) Config {
	cfg := testConfig(fs)
	cfg.NodeName, cfg.PeerAddr, cfg.Transport = name, name, port
	cfg.TickEvery = 10 * time.Millisecond
	cfg.ElectionTicks = 20
	if os.Getenv("QUIPU_TEST_LOG") != "" {
		cfg.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug})).With("node", name)
	}
	return cfg
}

func (n *network) start(t *testing.T, cfg Config, others ...string) *member {
	t.Helper()
	port := cfg.Transport.(*port)
	var err error
	if cfg.Place, err = Enter(t.Context(), cfg, others, false); err != nil {
		t.Fatal(err)
	}
	m := &member{Store: open(t, cfg), port: port, cfg: cfg}
	port.serve(m.Store)
	m.pool = newPool(t, m.Store)
	return m
}

func (m *member) stop() {
	m.pool.Close()
	m.Store.Close()
}

// eventually waits until what it is told holds.
func eventually(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !holds(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("never: %s", what)
		}
	}
}

// founded returns a cluster of n nodes, the first of which founded it.
func founded(t *testing.T, net *network, n int, settings ...func(*Config)) []*member {
	t.Helper()
	var ms []*member
	for i := range n {
		name := fmt.Sprintf("n%d", i+1)
		var others []string
		if i > 0 {
			others = []string{"n1"}
		}
		cfg := clusterConfig(name, vfs.NewMem(), net.join(t, name))
		for _, set := range settings {
			set(&cfg)
		}
		ms = append(ms, net.start(t, cfg, others...))
	}
	voters := n - (n+1)%2
	eventually(t, "all vote", func() bool {
		for _, m := range ms {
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
	return ms
}

// TestCluster: three nodes count together, whichever is asked.
func TestCluster(t *testing.T) {
	ms := founded(t, newNetwork(), 3)
	for i := range int64(30) {
		if r := do(t, ms[i%3].pool, add("c", 1, quipu.RequestID{})); r[0].Value != i+1 {
			t.Fatalf("add %d: %+v", i, r[0])
		}
	}
	for _, m := range ms {
		results := make([]quipu.Result, 1)
		ops := []quipu.Op{{Kind: quipu.KindGet, Tenant: quipu.DefaultTenant, Name: "c"}}
		if err := m.pool.Read(t.Context(), ops, results); err != nil || results[0].Value != 30 {
			t.Fatalf("read %+v, %v", results[0], err)
		}
	}
	for _, m := range ms {
		m.stop()
	}
}

// TestAfterALongOutage: after an outage of the whole cluster that was longer than the
// skew allowance, the first request ids are not taken for ones from the future,
// though the members hear of each other's clocks late.
func TestAfterALongOutage(t *testing.T) {
	net := newNetwork()
	ms := founded(t, net, 3)
	do(t, ms[0].pool, add("c", 1, quipu.RequestID{}))
	for _, m := range ms {
		m.stop()
	}
	const outage = 30 * time.Hour
	net.noPulses.Store(true)
	ids := quipu.NewIDSource(func() time.Time { return time.Now().Add(outage) })
	var tries atomic.Int64
	var wg sync.WaitGroup
	for _, m := range ms {
		m.cfg.ClockOffset = outage
		m.restart(t)
		wg.Go(func() {
			r := do(t, m.pool, add("c", 1, ids.Next()))
			for ; r[0].Code.Retryable(); tries.Add(1) { // it is starting
				r = do(t, m.pool, add("c", 1, ids.Next()))
			}
			if r[0].Code != quipu.CodeOK {
				t.Errorf("%s: %v", m.cfg.NodeName, r[0].Code)
			}
		})
	}
	eventually(t, "a leader", func() bool { return leaderOf(ms) >= 0 })
	since := tries.Load()
	eventually(t, "tries under a leader", func() bool { return tries.Load() > since+100 || t.Failed() })
	net.noPulses.Store(false)
	wg.Wait()
	for _, m := range ms {
		m.stop()
	}
}

// TestNoSecondCluster: a node that lost its folder founds no other cluster while
// those that belong to the first one are starting.
func TestNoSecondCluster(t *testing.T) {
	net := newNetwork()
	first := net.start(t, clusterConfig("n2", vfs.NewMem(), net.join(t, "n2")))
	first.stop()
	first.port.serve(&Lobby{Name: "n2", Dir: first.cfg.Dir, FS: first.cfg.FS, Founding: true})
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // it asks once
	cfg := clusterConfig("n1", vfs.NewMem(), net.join(t, "n1"))
	if place, err := Enter(ctx, cfg, []string{"n2"}, true); err == nil {
		t.Fatalf("it became member %d of cluster %s", place.ID, place.Cluster)
	}
	first.port.serve(&Lobby{Name: "n2", Founding: true})
	if place, err := Enter(ctx, cfg, []string{"n2"}, true); err != nil || place.ID != founder {
		t.Fatalf("where there is no cluster: %+v, %v", place, err)
	}
}

// TestJoinAcrossRestart: a node whose place was given before the leader restarted
// begins with a snapshot all the same, though the leader's log holds the first
// entry again.
func TestJoinAcrossRestart(t *testing.T) {
	net := newNetwork()
	first := net.start(t, clusterConfig("n1", vfs.NewMem(), net.join(t, "n1")))
	cfg := clusterConfig("n2", vfs.NewMem(), net.join(t, "n2"))
	var err error
	if cfg.Place, err = Enter(t.Context(), cfg, []string{"n1"}, false); err != nil {
		t.Fatal(err)
	}
	first.stop()
	first.restart(t)
	if first.replica.log.FirstIndex() != 1 {
		t.Fatal("the log does not hold the first entry: this test shows nothing")
	}
	second := net.start(t, cfg, "n1")
	eventually(t, "the second node is ready", func() bool { return second.Ready() == nil })
	if r := do(t, second.pool, add("c", 1, quipu.RequestID{})); r[0].Value != 1 {
		t.Fatalf("add: %+v", r[0])
	}
	second.stop()
	first.stop()
}

// TestJoinAgain: a node that lost its folder joins again though its former
// process was heard a moment ago, and does not take that one for another node while it
// catches up; one that takes the name of a node that lives is refused.
func TestJoinAgain(t *testing.T) {
	net := newNetwork()
	ms := founded(t, net, 3)
	defer func() {
		for _, m := range ms {
			m.stop()
		}
	}()
	ms[2].stop()
	ms[2] = net.start(t, clusterConfig("n3", vfs.NewMem(), net.join(t, "n3")), "n1")
	eventually(t, "n3 serves again", func() bool { return ms[2].Ready() == nil })
	if net.toSelf.Load() {
		t.Error("a node connected to itself")
	}

	second := clusterConfig("n2", vfs.NewMem(), net.join(t, "other"))
	second.PeerAddr = "other"
	if _, err := Enter(t.Context(), second, []string{"n1"}, false); !errors.Is(err, ErrRefused) {
		t.Fatalf("a second n2: %v", err)
	}
}

// crash ends a member as kill -9 would: what its disk had not synced is lost.
func (m *member) crash(t *testing.T) {
	t.Helper()
	m.port.serve(&Lobby{Name: m.cfg.NodeName})
	m.port.net.mu.Lock()
	m.port.cut = true
	m.port.net.mu.Unlock()
	m.lifecycle.closing.Store(true)
	m.Store.cfg.Background.Close()
	m.pipeline.proposer.abort(quipu.CodeUnknown)
	m.pipeline.completer.process()
	m.pool.Close()
	m.replica.mu.Lock()
	m.replica.closed = true
	m.pipeline.stepper.inbox.close()
	m.pipeline.writer.queue.close()
	m.pipeline.applier.queue.close()
	disk := m.cfg.FS.(interface{ Crash() vfs.FS }).Crash()
	m.replica.close()
	m.replica.mu.Unlock()
	m.cfg.FS = crashing{disk.(*crashDisk)}
}

// restart opens what a crash left.
func (m *member) restart(t *testing.T) {
	t.Helper()
	m.port.net.mu.Lock()
	m.port.cut = false
	m.port.net.mu.Unlock()
	m.cfg.Background = nil
	m.Store = open(t, m.cfg)
	m.port.serve(m.Store)
	m.pool = newPool(t, m.Store)
}

func leaderOf(ms []*member) int {
	for i, m := range ms {
		if m.leader.isSelf.Load() && m.lifecycle.failure.Load() == nil && !m.lifecycle.closing.Load() {
			return i
		}
	}
	return -1
}

// TestClusterUnderFaults: callers of the nodes that live see latency, not
// errors, when others crash, return, or are cut off; and every add counts once.
func TestClusterUnderFaults(t *testing.T) {
	net := newNetwork()
	var ms []*member
	for i := range 3 {
		name := fmt.Sprintf("n%d", i+1)
		var others []string
		if i > 0 {
			others = []string{"n1"}
		}
		cfg := clusterConfig(name, nil, net.join(t, name))
		cfg.FS = crashing{newCrashDisk(vfs.NewCrashableMem())}
		ms = append(ms, net.start(t, cfg, others...))
	}
	eventually(t, "three voters", func() bool {
		st := ms[0].replica.raftStatus()
		return len(st.Config.Voters[0]) == 3 && len(st.Config.Voters[1]) == 0
	})
	rounds := 12
	if testing.Short() {
		rounds = 3
	}
	var sent, acked, unknown int64
	for round := range rounds {
		// The victim crashes or is cut off under load through all three.
		var victim int
		eventually(t, "a leader", func() bool { victim = leaderOf(ms); return victim >= 0 })
		if round%3 == 2 {
			victim = (victim + 1) % 3
		}
		var wg sync.WaitGroup
		var mu sync.Mutex
		halfway := make(chan struct{})
		for i, m := range ms {
			wg.Go(func() {
				for n := range 200 {
					if n == 60 && i != victim {
						<-halfway
					}
					r := make([]quipu.Result, 1)
					ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
					m.pool.Do(ctx, []quipu.Op{add("c", 1, quipu.RequestID{})}, nil, r)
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
							t.Errorf("round %d: node %d, which lives, answered %v", round, i+1, r[0].Code)
						}
						return
					}
				}
			})
		}
		if round%2 == 0 {
			ms[victim].crash(t)
			close(halfway)
			wg.Wait()
			ms[victim].restart(t)
		} else {
			net.mu.Lock()
			ms[victim].port.cut = true
			net.mu.Unlock()
			close(halfway)
			eventually(t, "another leader", func() bool { l := leaderOf(slicesWithout(ms, victim)); return l >= 0 })
			net.mu.Lock()
			ms[victim].port.cut = false
			net.mu.Unlock()
			wg.Wait()
		}
		eventually(t, "all ready", func() bool {
			for _, m := range ms {
				if m.Ready() != nil {
					return false
				}
			}
			return true
		})
		for i, m := range ms {
			r := make([]quipu.Result, 1)
			ops := []quipu.Op{{Kind: quipu.KindGet, Tenant: quipu.DefaultTenant, Name: "c"}}
			if err := m.pool.Read(t.Context(), ops, r); err != nil {
				t.Fatal(err)
			}
			if v := r[0].Value; v < acked || v > acked+unknown {
				t.Fatalf("round %d: node %d shows %d; acknowledged %d, unknown %d, sent %d", round, i+1, v, acked, unknown, sent)
			}
		}
	}
	t.Logf("sent %d, acknowledged %d, unknown %d", sent, acked, unknown)
	for _, m := range ms {
		m.stop()
	}
}

func slicesWithout(ms []*member, i int) []*member {
	return append(append([]*member(nil), ms[:i]...), ms[i+1:]...)
}

// crashing is a crashable disk as wal.FS.
type crashing struct{ *crashDisk }

func (c crashing) OpenDurable(name string) (wal.File, error) {
	return wal.VFS(c.crashDisk).OpenDurable(name)
}
func (c crashing) Crash() vfs.FS { return c.crash(vfs.CrashCloneCfg{}) }

// TestGreet: who connects must be the member it says, from the folder that the
// log knows; a node whose log is behind believes a later start.
func TestGreet(t *testing.T) {
	net := newNetwork()
	ms := founded(t, net, 3)
	defer func() {
		for _, m := range ms {
			m.stop()
		}
	}()
	eventually(t, "it tells what it has applied", func() bool {
		ms[0].receiver.peers.mu.Lock()
		defer ms[0].receiver.peers.mu.Unlock()
		return ms[0].receiver.peers.last[2].Applied > 1
	})
	good := func() hello {
		var h hello
		if err := json.Unmarshal(ms[1].Hello(1), &h); err != nil {
			t.Fatal(err)
		}
		return h
	}
	for name, c := range map[string]struct {
		edit func(*hello)
		want string // how the refusal begins
	}{
		"as it is":                  {func(*hello) {}, ""},
		"later than this log tells": {func(h *hello) { h.Known, h.ConfirmedAt = []datadir.ID{datadir.NewID()}, 1<<40 }, ""},
		"unknown member":            {func(h *hello) { h.ID = 99 }, ""},
		"copy":                      {func(h *hello) { h.Known, h.ConfirmedAt = []datadir.ID{datadir.NewID()}, 1 }, refusedCopy},
		"older log":                 {func(h *hello) { h.LogEnd = 2 }, refusedCopy},
		"tells of no log":           {func(h *hello) { h.LogEnd = 0 }, ""},
		"other cluster":             {func(h *hello) { h.Cluster = datadir.NewID() }, refusedCluster},
		"other name":                {func(h *hello) { h.Name = "x" }, refusedName},
	} {
		h := good()
		c.edit(&h)
		data, _ := json.Marshal(h)
		id, err := ms[0].Greet(data)
		if c.want == "" && (err != nil || id != h.ID) || c.want != "" && (err == nil || !strings.HasPrefix(err.Error(), c.want+":")) {
			t.Errorf("%s: %d, %v", name, id, err)
		}
	}
	if _, err := ms[0].Greet([]byte("{")); err == nil {
		t.Error("a malformed hello was taken")
	}
}

// TestSlowDisk: a member with a slow disk writes at once what has come meanwhile, and so is
// not further and further behind.
func TestSlowDisk(t *testing.T) {
	var disk sync.Mutex // no durable write ends while it is held
	ms := founded(t, newNetwork(), 3, func(c *Config) {
		if c.NodeName == "n3" {
			c.FS = hookedFS{c.FS, func() error {
				disk.Lock()
				defer disk.Unlock()
				time.Sleep(2 * slowWrite)
				return nil
			}}
		}
	})
	defer func() {
		for _, m := range ms {
			m.stop()
		}
	}()
	behind := ms[2]
	eventually(t, "another member leads", func() bool { return leaderOf(ms) == 0 || ms[0].Lead(t.Context(), "n1") == nil })
	const adds = 50
	disk.Lock()
	before := behind.pipeline.writer.writes.Load()
	for range adds {
		do(t, ms[0].pool, add("c", 1, quipu.RequestID{}))
	}
	disk.Unlock()
	if r := do(t, behind.pool, add("c", 1, quipu.RequestID{})); r[0].Value != adds+1 {
		t.Errorf("add: %+v", r[0])
	}
	if n := behind.pipeline.writer.writes.Load() - before; n > adds/2 {
		t.Errorf("it took %d writes for %d entries that had come", n, adds)
	}
}
