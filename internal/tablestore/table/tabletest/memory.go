// Package tabletest provides an in-memory database with fault injection, and the conformance suite for
// implementations of table.Table.
package tabletest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/tablestore/table"
)

// Memory is an in-memory database. It is safe for concurrent use. It panics if a caller exceeds the limits
// of package table.
type Memory struct {
	// Clock is the database's clock. It must be set before the first call, if at all.
	Clock func() time.Time

	layout table.Layout

	mu           sync.Mutex
	heads        []table.Head
	unreplicated map[int]table.Head // see ShowUnreplicated
	rings        []map[int][]byte
	blobs        map[table.BlobID][]byte
	deleted      map[table.BlobID]bool
	heartbeats   map[string]table.Heartbeat // by heartbeatKey
}

// NewMemory returns an initialized, empty database. Zero fields of the layout get their defaults.
func NewMemory(layout table.Layout) *Memory {
	layout.Shards = cmp.Or(layout.Shards, table.DefaultShards)
	m := &Memory{
		Clock:        time.Now,
		layout:       layout,
		heads:        make([]table.Head, layout.Shards),
		unreplicated: make(map[int]table.Head),
		blobs:        make(map[table.BlobID][]byte),
		deleted:      make(map[table.BlobID]bool),
		heartbeats:   make(map[string]table.Heartbeat),
	}
	for range layout.Shards {
		m.rings = append(m.rings, make(map[int][]byte))
	}
	return m
}

// Clone returns an independent copy of the database.
func (m *Memory) Clone() *Memory {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := NewMemory(m.layout)
	c.Clock, c.heads = m.Clock, slices.Clone(m.heads)
	c.blobs, c.deleted, c.heartbeats = maps.Clone(m.blobs), maps.Clone(m.deleted), maps.Clone(m.heartbeats)
	for i, ring := range m.rings {
		c.rings[i] = maps.Clone(ring)
	}
	return c
}

// Call describes a call of a method of table.Table.
type Call struct {
	Method string // such as "Update" or "PutBlob"
	Shard  int    // of the head or the blob
	Blob   table.BlobID
	Bytes  int // written, or requested by ReadBlob
}

// IsWrite reports whether the call can change the database.
func (c Call) IsWrite() bool {
	writes := []string{"Acquire", "Update", "PutBlob", "DeleteBlob", "PutHeartbeat", "DeleteHeartbeat"}
	return slices.Contains(writes, c.Method)
}

// Interceptor injects faults into a connection. It is called concurrently, once for each call, and
// execute performs that call on the database. To return the call's result, the interceptor runs execute
// and returns nil. It can also:
//
//   - return an error without running execute, to lose the request;
//   - run execute and return an error, to lose the reply;
//   - return an error and run execute later, to delay the request;
//   - run execute twice, like a driver that retries;
//   - block before or after execute, to pause the caller.
type Interceptor func(ctx context.Context, call Call, execute func()) error

// ErrInjected is an error for interceptors to return.
var ErrInjected = errors.New("injected database fault")

// Connect returns a connection to the database. intercept may be nil.
func (m *Memory) Connect(intercept Interceptor) table.Table {
	if intercept == nil {
		intercept = func(_ context.Context, _ Call, execute func()) error {
			execute()
			return nil
		}
	}
	return &connection{m, intercept}
}

// Blobs returns the stored blobs. The caller must not modify their contents.
func (m *Memory) Blobs() map[table.BlobID][]byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.blobs)
}

// SetBlob overwrites a blob, or loses it if data is nil.
func (m *Memory) SetBlob(id table.BlobID, data []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if data == nil {
		delete(m.blobs, id)
	} else {
		m.blobs[id] = bytes.Clone(data)
	}
}

// SetHead overwrites a head, to simulate a database that has lost acknowledged writes.
func (m *Memory) SetHead(shard int, head table.Head) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.heads[shard] = head
}

// ShowUnreplicated makes ReadHead return a head that is not durable, until FailOver.
func (m *Memory) ShowUnreplicated(shard int, head table.Head) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.unreplicated[shard] = head
}

// FailOver loses the heads of ShowUnreplicated.
func (m *Memory) FailOver() {
	m.mu.Lock()
	defer m.mu.Unlock()
	clear(m.unreplicated)
}

// connection implements table.Table. Each method copies its arguments first, because the interceptor may
// execute the call after the method has returned.
type connection struct {
	db        *Memory
	intercept Interceptor
}

// run passes a call to the interceptor. do runs with the database locked.
func run[T any](ctx context.Context, c *connection, call Call, do func() T) (zero T, err error) {
	if err := ctx.Err(); err != nil {
		return zero, err
	}
	var result T
	err = c.intercept(ctx, call, func() {
		c.db.mu.Lock()
		defer c.db.mu.Unlock()
		result = do()
	})
	if err != nil {
		return zero, err
	}
	return result, nil
}

// write is like run, for a call without a result.
func (c *connection) write(ctx context.Context, call Call, do func()) error {
	_, err := run(ctx, c, call, func() struct{} {
		do()
		return struct{}{}
	})
	return err
}

func blobCall(method string, id table.BlobID, size int) Call {
	return Call{Method: method, Shard: int(id.Shard), Blob: id, Bytes: size}
}

func checkLimit(name string, n, low, high int) {
	if n < low || n > high {
		panic(fmt.Sprintf("tabletest: %s is %d, must be from %d to %d", name, n, low, high))
	}
}

func (c *connection) Layout() table.Layout { return c.db.layout }

func (c *connection) Close() error { return nil }

func (c *connection) Now(ctx context.Context) (time.Time, error) {
	return run(ctx, c, Call{Method: "Now"}, c.db.Clock)
}

func (c *connection) ReadHead(ctx context.Context, shard int) (table.Head, error) {
	return c.readHead(ctx, "ReadHead", shard)
}

func (c *connection) ReadHeadSerial(ctx context.Context, shard int) (table.Head, error) {
	return c.readHead(ctx, "ReadHeadSerial", shard)
}

func (c *connection) readHead(ctx context.Context, method string, shard int) (table.Head, error) {
	return run(ctx, c, Call{Method: method, Shard: shard}, func() table.Head {
		head, ok := c.db.unreplicated[shard]
		if !ok || method == "ReadHeadSerial" {
			head = c.db.heads[shard]
		}
		head.Owner, head.State = bytes.Clone(head.Owner), bytes.Clone(head.State)
		return head
	})
}

func (c *connection) ReadSlots(ctx context.Context, shard, from, to int) ([][]byte, error) {
	checkLimit("the end of the slot range", to, from, table.RingSlots)
	return run(ctx, c, Call{Method: "ReadSlots", Shard: shard}, func() (slots [][]byte) {
		for i := from; i < to; i++ {
			slots = append(slots, bytes.Clone(c.db.rings[shard][i]))
		}
		return slots
	})
}

func (c *connection) Acquire(
	ctx context.Context, shard int, epoch uint64, token table.Token, owner []byte,
) (bool, error) {
	owner = bytes.Clone(owner)
	return run(ctx, c, Call{Method: "Acquire", Shard: shard, Bytes: len(owner)}, func() bool {
		head := &c.db.heads[shard]
		if head.Epoch != epoch {
			return false
		}
		head.Fence, head.Owner = table.Fence{Epoch: epoch + 1, Token: token}, owner
		return true
	})
}

func (c *connection) Update(ctx context.Context, shard int, fence table.Fence, u table.Update) (bool, error) {
	checkLimit("the number of slots", len(u.Slots), 0, table.MaxUpdateSlots)
	u.State, u.Slots = bytes.Clone(u.State), slices.Clone(u.Slots)
	size := len(u.State)
	for i, slot := range u.Slots {
		size += len(slot.Data)
		checkLimit("a slot's index", slot.Index, 0, table.RingSlots-1)
		checkLimit("a slot's size", len(slot.Data), 1, table.SlotBytes)
		u.Slots[i].Data = bytes.Clone(slot.Data)
	}
	return run(ctx, c, Call{Method: "Update", Shard: shard, Bytes: size}, func() bool {
		head := &c.db.heads[shard]
		if head.Fence != fence {
			return false
		}
		head.Version++
		head.State = u.State
		if u.Release {
			head.Owner = nil
		}
		for _, slot := range u.Slots {
			c.db.rings[shard][slot.Index] = slot.Data
		}
		return true
	})
}

func (c *connection) PutBlob(ctx context.Context, id table.BlobID, data []byte) error {
	checkLimit("a blob's size", len(data), 1, math.MaxInt)
	data = bytes.Clone(data)
	return c.write(ctx, blobCall("PutBlob", id, len(data)), func() {
		if !c.db.deleted[id] {
			c.db.blobs[id] = data
		}
	})
}

func (c *connection) ReadBlob(ctx context.Context, id table.BlobID, from, to int) ([]byte, error) {
	checkLimit("the start of the chunk range", from, 0, to)
	start, end := from*table.ChunkBytes, to*table.ChunkBytes
	data, err := run(ctx, c, blobCall("ReadBlob", id, end-start), func() []byte { return c.db.blobs[id] })
	if err != nil || from == to {
		return nil, err
	}
	if len(data) <= end-table.ChunkBytes {
		return nil, fmt.Errorf("read blob %s: %w", id, table.ErrMissingChunk)
	}
	return bytes.Clone(data[start:min(end, len(data))]), nil
}

func (c *connection) DeleteBlob(ctx context.Context, id table.BlobID) error {
	return c.write(ctx, blobCall("DeleteBlob", id, 0), func() {
		delete(c.db.blobs, id)
		c.db.deleted[id] = true
	})
}

func heartbeatKey(node, process string) string { return node + "\x00" + process }

func (c *connection) PutHeartbeat(ctx context.Context, h table.Heartbeat) error {
	h.Value = bytes.Clone(h.Value)
	return c.write(ctx, Call{Method: "PutHeartbeat", Bytes: len(h.Value)}, func() {
		if key := heartbeatKey(h.Node, h.Process); h.Timestamp > c.db.heartbeats[key].Timestamp {
			c.db.heartbeats[key] = h
		}
	})
}

func (c *connection) ReadHeartbeats(ctx context.Context) ([]table.Heartbeat, error) {
	return run(ctx, c, Call{Method: "ReadHeartbeats"}, func() (all []table.Heartbeat) {
		for _, key := range slices.Sorted(maps.Keys(c.db.heartbeats)) {
			h := c.db.heartbeats[key]
			h.Value = bytes.Clone(h.Value)
			all = append(all, h)
		}
		return all[:min(len(all), table.MaxHeartbeats)]
	})
}

func (c *connection) DeleteHeartbeat(ctx context.Context, node, process string, timestamp int64) error {
	return c.write(ctx, Call{Method: "DeleteHeartbeat"}, func() {
		if key := heartbeatKey(node, process); c.db.heartbeats[key].Timestamp <= timestamp {
			delete(c.db.heartbeats, key)
		}
	})
}
