package tablestore

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/tablestore/shard"
	"github.com/quipudb/quipu/internal/tablestore/table"
)

// Node describes the current process of a node, as seen by this node.
type Node struct {
	Name string
	// Incarnation and Epoch are the results of the node's Store.Incarnation.
	Incarnation               string
	Epoch                     uint64
	Peer, HTTP, RESP, Version string
	State                     NodeState
	ReadOnly                  bool
	// MaxLedgerVersion is the highest ledger version that the node supports.
	MaxLedgerVersion uint64
	// Accepting is false if the node is down, is stepping down or has a wrong clock.
	Accepting bool
	// LastSeen is when this node last saw a new heartbeat, or zero if it has seen none.
	LastSeen time.Time
	// Shards lists the shards whose heads name the node, in ascending order.
	Shards []int
}

// Nodes returns all nodes, sorted by name. It does not access the database, and may lag by about a second.
func (s *Store) Nodes() (nodes []Node) {
	for _, e := range s.members.view().members {
		if e.deleted && e.state.down() {
			continue
		}
		n := Node{
			Name: e.Node, Incarnation: incarnationOf(e.Endpoint), Epoch: e.Epoch, Peer: e.Addr, HTTP: e.HTTP, RESP: e.RESP,
			Version: e.Version, State: e.state, Accepting: e.Accepting && !e.state.down(), LastSeen: e.lastSeen,
			ReadOnly: e.ReadOnly, MaxLedgerVersion: e.LedgerVersion,
		}
		if e.ID == s.self.ID {
			n.LastSeen = time.Now()
		}
		for _, o := range s.owners {
			if o.route.head.Load().owner.ID == e.ID {
				n.Shards = append(n.Shards, o.index)
			}
		}
		switch last := len(nodes) - 1; {
		case last < 0 || nodes[last].Name != n.Name:
			nodes = append(nodes, n)
		case n.State == NodeAlive: // an older process has outlived a newer one
			nodes[last] = n
		}
	}
	return nodes
}

// Stats is a snapshot of a node's metrics. The counts start at Open.
type Stats struct {
	// Shards has one element per shard.
	Shards []ShardStats
	// Takeovers counts the shards that this node has acquired.
	Takeovers uint64
	// Forwarded counts the batches, reads and other requests that were sent to other nodes, including retries.
	Forwarded uint64
	// ClockOffset is how far this node's wall clock is ahead of the database's clock.
	ClockOffset time.Duration
	// Calls has one element per method of table.Table.
	Calls []CallStats
}

// ShardStats describes one shard.
type ShardStats struct {
	// Owner and Epoch are from the head, as last read by this node. Owner is a node name, or empty.
	Owner string
	Epoch uint64
	// LostWrites is true if this node has found that the database lost acknowledged writes of the shard.
	LostWrites bool
	// Owned is true if this node runs the shard. Otherwise the embedded Stats are zero.
	Owned bool
	shard.Stats
}

// CallStats counts the completed calls of one database method.
type CallStats struct {
	Method        string
	Calls, Errors uint64
	Seconds       float64
}

// Stats returns the current metrics. It does not access the database.
func (s *Store) Stats() Stats {
	stats := Stats{Forwarded: s.forwarded.Load(), ClockOffset: s.clock.offset(), Calls: s.table.stats()}
	for _, o := range s.owners {
		h := o.route.head.Load()
		st := ShardStats{Owner: h.owner.Node, Epoch: h.epoch, LostWrites: o.hasLostWrites()}
		if sh := o.running.Load(); sh != nil {
			st.Owned, st.Stats = true, sh.Stats()
		}
		stats.Shards = append(stats.Shards, st)
		stats.Takeovers += o.takeovers.Load()
	}
	return stats
}

// meteredTable counts the calls of a table.Table.
type meteredTable struct {
	table.Table
	mu    sync.Mutex
	calls []CallStats
}

func newMeteredTable(t table.Table) *meteredTable {
	m := &meteredTable{Table: t}
	methods := []string{
		"acquire", "delete_blob", "delete_heartbeat", "now", "put_blob", "put_heartbeat",
		"read_blob", "read_head", "read_head_serial", "read_heartbeats", "read_slots", "update",
	}
	for _, method := range methods {
		m.calls = append(m.calls, CallStats{Method: method})
	}
	return m
}

func (m *meteredTable) stats() []CallStats {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.calls)
}

// record counts a call. It is meant to be deferred.
func (m *meteredTable) record(method string, start time.Time, err *error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := &m.calls[slices.IndexFunc(m.calls, func(c CallStats) bool { return c.Method == method })]
	c.Calls++
	c.Seconds += time.Since(start).Seconds()
	if *err != nil {
		c.Errors++
	}
}

func (m *meteredTable) Now(ctx context.Context) (_ time.Time, err error) {
	defer m.record("now", time.Now(), &err)
	return m.Table.Now(ctx)
}

func (m *meteredTable) ReadHead(ctx context.Context, shard int) (_ table.Head, err error) {
	defer m.record("read_head", time.Now(), &err)
	return m.Table.ReadHead(ctx, shard)
}

func (m *meteredTable) ReadHeadSerial(ctx context.Context, shard int) (_ table.Head, err error) {
	defer m.record("read_head_serial", time.Now(), &err)
	return m.Table.ReadHeadSerial(ctx, shard)
}

func (m *meteredTable) ReadSlots(ctx context.Context, shard, from, to int) (_ [][]byte, err error) {
	defer m.record("read_slots", time.Now(), &err)
	return m.Table.ReadSlots(ctx, shard, from, to)
}

func (m *meteredTable) Acquire(
	ctx context.Context, shard int, epoch uint64, token table.Token, owner []byte,
) (_ bool, err error) {
	defer m.record("acquire", time.Now(), &err)
	return m.Table.Acquire(ctx, shard, epoch, token, owner)
}

func (m *meteredTable) Update(ctx context.Context, shard int, fence table.Fence, u table.Update) (_ bool, err error) {
	defer m.record("update", time.Now(), &err)
	return m.Table.Update(ctx, shard, fence, u)
}

func (m *meteredTable) PutBlob(ctx context.Context, id table.BlobID, data []byte) (err error) {
	defer m.record("put_blob", time.Now(), &err)
	return m.Table.PutBlob(ctx, id, data)
}

func (m *meteredTable) ReadBlob(ctx context.Context, id table.BlobID, from, to int) (_ []byte, err error) {
	defer m.record("read_blob", time.Now(), &err)
	return m.Table.ReadBlob(ctx, id, from, to)
}

func (m *meteredTable) DeleteBlob(ctx context.Context, id table.BlobID) (err error) {
	defer m.record("delete_blob", time.Now(), &err)
	return m.Table.DeleteBlob(ctx, id)
}

func (m *meteredTable) PutHeartbeat(ctx context.Context, h table.Heartbeat) (err error) {
	defer m.record("put_heartbeat", time.Now(), &err)
	return m.Table.PutHeartbeat(ctx, h)
}

func (m *meteredTable) ReadHeartbeats(ctx context.Context) (_ []table.Heartbeat, err error) {
	defer m.record("read_heartbeats", time.Now(), &err)
	return m.Table.ReadHeartbeats(ctx)
}

func (m *meteredTable) DeleteHeartbeat(ctx context.Context, node, process string, timestamp int64) (err error) {
	defer m.record("delete_heartbeat", time.Now(), &err)
	return m.Table.DeleteHeartbeat(ctx, node, process, timestamp)
}
