package tablestore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/network/peer"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/tablestore/rpc"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/tablestore/table/tabletest"
	"github.com/quipudb/quipu/internal/testutil/storetest"
)

// This file is the test harness. It runs clusters in a synctest bubble, so all times are simulated and exact.

const (
	testShards = 6
	// latency is the duration of a database call, and of a message between nodes.
	latency = time.Millisecond
	// settleTime is long enough for the views to converge and for all handovers to finish.
	settleTime = 4 * time.Second
)

// hook holds a value that a test replaces while the cluster runs.
type hook[T any] struct{ p atomic.Pointer[T] }

func (h *hook[T]) set(v T) { h.p.Store(&v) }

func (h *hook[T]) get() (v T) {
	if p := h.p.Load(); p != nil {
		v = *p
	}
	return v
}

// message is a request from one node to another.
type message struct {
	from, to *node
	request  []byte
}

func (m message) op() op { return op(m.request[0]) }

// networkFault is like tabletest.Interceptor for a message. deliver returns the response.
type networkFault func(ctx context.Context, m message, deliver func() []byte) ([]byte, error)

// lose waits like the sender of a lost request or response.
func lose(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

type cluster struct {
	*testing.T
	db      *tabletest.Memory
	network hook[networkFault]
	// configure, if not nil, modifies the configuration of new nodes.
	configure func(*Config)
	// background holds the goroutines that must end before the bubble does.
	background sync.WaitGroup

	mu    sync.Mutex
	nodes []*node
}

// node is a process, and its connections to the database and to other nodes.
type node struct {
	*Store
	cluster    *cluster
	database   hook[tabletest.Interceptor]
	wallOffset hook[time.Duration]
	killed     atomic.Bool
	resumed    hook[chan struct{}] // not nil while paused

	id     uint64 // guarded by cluster.mu, like handle
	handle rpc.Handler
}

func runCluster(t *testing.T, test func(*cluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &cluster{T: t, db: tabletest.NewMemory(table.Layout{Shards: testShards})}
		defer func() {
			for _, n := range c.all() {
				n.kill()
			}
			for _, n := range c.all() {
				n.Close()
			}
			c.background.Wait()
		}()
		test(c)
	})
}

func (c *cluster) all() []*node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.nodes)
}

func (c *cluster) start(name string) *node {
	c.Helper()
	n := &node{cluster: c}
	cfg := Config{
		Table: c.db.Connect(n.intercept), Transport: n, Node: name, Peer: name + ":1", HTTP: name + ":2", Version: "test",
		Evaluator: storetest.Evaluator{}, CacheBytes: 6 << 20, Now: func() time.Time {
			return time.Now().Add(n.wallOffset.get())
		},
	}
	if c.configure != nil {
		c.configure(&cfg)
	}
	var err error
	if n.Store, err = Open(c.Context(), cfg); err != nil {
		c.Fatal(err)
	}
	return n
}

// startThree returns three nodes that own two shards each.
func (c *cluster) startThree() (a, b, d *node) {
	c.Helper()
	a, b, d = c.start("a"), c.start("b"), c.start("d")
	time.Sleep(settleTime)
	c.wantShares(a, b, d)
	return a, b, d
}

// wantShares checks that the nodes run all shards, in equal shares.
func (c *cluster) wantShares(nodes ...*node) {
	c.Helper()
	var all []int
	for _, n := range nodes {
		if all = append(all, n.owned()...); len(n.owned()) != testShards/len(nodes) {
			c.Fatalf("node %s runs shards %v, want %d shards", n.self.Node, n.owned(), testShards/len(nodes))
		}
	}
	if slices.Sort(all); len(slices.Compact(all)) != testShards {
		c.Fatalf("the nodes do not run all shards")
	}
}

// epochs returns the epochs in the heads. It does not count the epoch that excludeRestores uses.
func (c *cluster) epochs() (epochs []uint64) {
	for i := range testShards {
		head, _ := c.db.Connect(nil).ReadHead(context.Background(), i)
		epochs = append(epochs, head.Epoch)
	}
	epochs[lockShard]--
	return epochs
}

// wantNoTakeovers checks that no shard is acquired while f runs.
func (c *cluster) wantNoTakeovers(f func()) {
	c.Helper()
	before := c.epochs()
	f()
	if after := c.epochs(); !slices.Equal(before, after) {
		c.Fatalf("epochs changed from %v to %v, want no takeovers", before, after)
	}
}

// wantNoMoves checks that while f runs, each node acquires at most the shards that it ran before, once.
func (c *cluster) wantNoMoves(f func()) {
	c.Helper()
	owned, takeovers := make(map[*node][]int), make(map[*node]uint64)
	for _, n := range c.all() {
		owned[n], takeovers[n] = n.owned(), n.Stats().Takeovers
	}
	f()
	for n, before := range owned {
		if count := int(n.Stats().Takeovers - takeovers[n]); !slices.Equal(n.owned(), before) || count > len(before) {
			c.Fatalf("node %s runs shards %v after %d takeovers, want %v", n.self.Node, n.owned(), count, before)
		}
	}
}

func (c *cluster) wantWithin(limit time.Duration, f func()) {
	c.Helper()
	start := time.Now()
	f()
	if d := time.Since(start); d > limit {
		c.Errorf("took %s of simulated time, want at most %s", d, limit)
	}
}

func (n *node) kill() {
	n.killed.Store(true)
	n.cancel()
	n.resume()
}

// pause blocks the node's database calls and messages, regardless of their contexts.
func (n *node) pause() {
	if n.resumed.get() == nil {
		n.resumed.set(make(chan struct{}))
	}
}

func (n *node) resume() {
	if resumed := n.resumed.get(); resumed != nil {
		n.resumed.set(nil)
		close(resumed)
	}
}

// step takes some time, waits while the node is paused, and reports whether the node is still running.
func (n *node) step() bool {
	time.Sleep(latency / 2)
	if resumed := n.resumed.get(); resumed != nil {
		<-resumed
	}
	return !n.killed.Load()
}

func (n *node) intercept(ctx context.Context, call tabletest.Call, execute func()) error {
	if !n.step() {
		return tabletest.ErrInjected
	}
	if fault := n.database.get(); fault == nil {
		execute()
	} else if err := fault(ctx, call, execute); err != nil {
		return err
	}
	if !n.step() {
		return tabletest.ErrInjected
	}
	return nil
}

func failAll(context.Context, tabletest.Call, func()) error { return tabletest.ErrInjected }

func loseAll(ctx context.Context, _ tabletest.Call, _ func()) error { return lose(ctx) }

// Serve implements Transport.
func (n *node) Serve(_ [16]byte, self rpc.Endpoint, handle rpc.Handler) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	n.id, n.handle = self.ID, handle
	n.cluster.nodes = append(n.cluster.nodes, n)
}

// Call implements Transport.
func (n *node) Call(ctx context.Context, to rpc.Endpoint, request []byte) ([]byte, error) {
	nodes := n.cluster.all()
	i := slices.IndexFunc(nodes, func(other *node) bool { return other.id == to.ID })
	if !n.step() || i < 0 || nodes[i].killed.Load() {
		return nil, fmt.Errorf("%w: %w", peer.ErrNotSent, lose(ctx))
	}
	m := message{n, nodes[i], request}
	deliver := func() []byte {
		if !m.to.step() {
			return nil
		}
		if response := m.to.handle(n.id, request); m.to.step() {
			return response
		}
		return nil
	}
	type result struct {
		response []byte
		err      error
	}
	results := make(chan result, 1)
	n.cluster.background.Go(func() {
		if fault := n.cluster.network.get(); fault != nil {
			if response, err := fault(ctx, m, deliver); response != nil || err != nil {
				results <- result{response, err}
			}
		} else if response := deliver(); response != nil {
			results <- result{response, nil}
		}
	})
	select {
	case r := <-results:
		return r.response, r.err
	case <-ctx.Done():
	}
	select {
	case r := <-results: // a result at the same instant wins, regardless of the scheduler
		return r.response, r.err
	case <-time.After(time.Nanosecond):
		return nil, ctx.Err()
	}
}

func (n *node) owned() (shards []int) {
	for i, o := range n.owners {
		if o.running.Load() != nil {
			shards = append(shards, i)
		}
	}
	return shards
}

// tenantOf returns a tenant of the shard.
func (s *Store) tenantOf(shard int) string {
	for i := 0; ; i++ {
		if tenant := fmt.Sprint("t", i); s.ShardOf(tenant) == shard {
			return tenant
		}
	}
}

// submit commits the operations, which must belong to one tenant, and returns the result of the first.
func (s *Store) submit(ops ...store.Op) store.Result {
	b := new(store.Batch)
	b.Reset()
	for i := range ops {
		b.Add(&ops[i], store.Hash(ops[i].Tenant, ops[i].Name), false /* coalesce */)
	}
	return s.submitBatch(b)
}

// submitBatch returns the result of the first operation. For a call, Value is the number at the start of the reply.
func (s *Store) submitBatch(b *store.Batch) store.Result {
	done := make(chan struct{})
	s.Shards()[s.ShardOf(b.Records[0].Op.Tenant)].Submit(b, func(*store.Batch) { close(done) })
	<-done
	result := b.Result(store.OpRef{}, b.Records[0].Op.Value.Floor())
	if b.Records[0].Op.Kind == store.OpCall && result.Code == quipu.CodeOK {
		var n int64
		fmt.Sscan(b.Results[0].Reply, &n)
		result.Value = quipu.Int(n)
	}
	return result
}

// addOp returns an operation that increments the test counter of a shard.
func (s *Store) addOp(shard int) store.Op {
	return store.Op{Kind: store.OpAdd, Tenant: s.tenantOf(shard), Name: "n", Value: quipu.Int(1)}
}

func (s *Store) get(shard int) (int64, error) {
	results := make([]store.Result, 1)
	err := s.Shards()[shard].Read(context.Background(),
		[]store.Op{{Kind: store.OpGet, Tenant: s.tenantOf(shard), Name: "n"}}, results)
	return results[0].Value.Floor(), errors.Join(err, results[0].Err())
}

func (n *node) wantAdd(shard int, want int64) {
	n.cluster.Helper()
	if r := n.submit(n.addOp(shard)); r.Code != quipu.CodeOK || r.Value != quipu.Int(want) {
		n.cluster.Errorf("add to shard %d through %s = %d (%s), want %d", shard, n.self.Node, r.Value.Floor(), r.Code, want)
	}
}

// wantAdds adds to all shards concurrently.
func (n *node) wantAdds(want int64) {
	n.cluster.Helper()
	var wg sync.WaitGroup
	for shard := range testShards {
		wg.Go(func() { n.wantAdd(shard, want) })
	}
	wg.Wait()
}

func (n *node) wantAddFails(shard int, want quipu.Code) {
	n.cluster.Helper()
	if r := n.submit(n.addOp(shard)); r.Code != want {
		n.cluster.Errorf("add to shard %d through %s = %s, want %s", shard, n.self.Node, r.Code, want)
	}
}

func (n *node) wantCount(shard int, want int64) {
	n.cluster.Helper()
	if got, err := n.get(shard); got != want || err != nil {
		n.cluster.Errorf("count of shard %d through %s = %d (%v), want %d", shard, n.self.Node, got, err, want)
	}
}

// load adds to every shard until stop is called, which checks the counts and returns the longest latency. Every add
// must succeed.
func (n *node) load() (stop func() time.Duration) {
	var stopped atomic.Bool
	var wg sync.WaitGroup
	longest := make([]time.Duration, testShards)
	for shard := range testShards {
		wg.Go(func() {
			count, _ := n.get(shard)
			for !stopped.Load() && !n.cluster.Failed() {
				start := time.Now()
				count++
				n.wantAdd(shard, count)
				longest[shard] = max(longest[shard], time.Since(start))
				time.Sleep(40 * time.Millisecond)
			}
			n.wantCount(shard, count)
		})
	}
	time.Sleep(100 * time.Millisecond)
	return func() time.Duration {
		stopped.Store(true)
		wg.Wait()
		return slices.Max(longest)
	}
}

func (n *node) stateOf(name string) NodeState {
	for _, other := range n.Nodes() {
		if other.Name == name {
			return other.State
		}
	}
	return ""
}

func (n *node) wantState(name string, want NodeState) {
	n.cluster.Helper()
	if got := n.stateOf(name); got != want {
		n.cluster.Errorf("node %s sees %s as %q, want %q", n.self.Node, name, got, want)
	}
}

// leases implements Leases with a function of the observer's and the holder's names.
type leases struct {
	observer string
	ended    *hook[func(observer, holder string) bool]
}

func (l leases) Ended(node, _ string) bool { return l.ended.get()(l.observer, node) }

// useLeases gives new nodes a lease service in which no lease has ended, and returns a function that replaces it.
func (c *cluster) useLeases() (setEnded func(func(observer, holder string) bool)) {
	ended := new(hook[func(observer, holder string) bool])
	ended.set(func(_, _ string) bool { return false })
	c.configure = func(cfg *Config) { cfg.Leases = leases{cfg.Node, ended} }
	return ended.set
}
