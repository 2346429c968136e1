package raftstore

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// readCounter reads the counter "c" with the given function.
func readCounter(ctx context.Context, read func(context.Context, []store.Op, []store.Result) error) (int64, error) {
	r := make([]store.Result, 1)
	err := read(ctx, []store.Op{{Kind: store.OpGet, Tenant: quipu.DefaultTenant, Name: "c"}}, r)
	return r[0].Value.Floor(), err
}

// setPartitionedAndDrain disconnects or reconnects the member, and waits until its queued messages
// have been delivered.
func (m *member) setPartitionedAndDrain(partitioned bool) {
	m.endpoint.setPartitioned(partitioned)
	arrived := make(chan struct{})
	m.endpoint.inbox <- func() { close(arrived) }
	<-arrived
}

// TestStaleReads checks that a partitioned member rejects linearizable reads, serves stale reads, and
// does not understate their staleness. It covers a leader, a follower and a member that restarts while
// partitioned.
func TestStaleReads(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 3)
	defer func() {
		for _, m := range nodes {
			m.stop()
		}
	}()
	staleRead := func(m *member) (int64, time.Duration) {
		reader, staleness := m.pool.Stale()
		v, err := readCounter(t.Context(), reader.Read)
		if err != nil {
			t.Fatal(err)
		}
		return v, staleness
	}
	value := int64(0)
	for _, isLeader := range []bool{true, false} {
		var victimIndex int
		poll.Until(t, "a leader", func() bool { victimIndex = leaderIndex(nodes); return victimIndex >= 0 })
		if !isLeader {
			victimIndex = (victimIndex + 1) % 3
		}
		victim, other := nodes[victimIndex], nodes[(victimIndex+1)%3]
		value = do(t, victim.pool, add("c", 1, store.RequestID{}))[0].Value.Floor()
		if v, _ := staleRead(victim); v != value {
			t.Fatalf("stale read after a local add: got %d, want %d", v, value)
		}
		poll.Until(t, "low staleness", func() bool { _, staleness := staleRead(victim); return staleness < time.Minute })

		victim.setPartitionedAndDrain(true)
		added := time.Now()
		value = do(t, other.pool, add("c", 1, store.RequestID{}))[0].Value.Floor()
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		_, err := readCounter(ctx, victim.pool.Read)
		cancel()
		if !errors.Is(err, quipu.ErrNoMajority) {
			t.Fatalf("read while partitioned: got %v, want ErrNoMajority", err)
		}
		since := time.Since(added)
		if v, staleness := staleRead(victim); v != value-1 || staleness < since {
			t.Fatalf("stale read: got %d with staleness %v, want %d with at least %v", v, staleness, value-1, since)
		}

		victim.setPartitionedAndDrain(false)
		if v, err := readCounter(t.Context(), victim.pool.Read); err != nil || v != value {
			t.Fatalf("read after reconnecting: got %d, %v; want %d", v, err, value)
		}
		if v, _ := staleRead(victim); v != value {
			t.Fatalf("stale read after reconnecting: got %d, want %d", v, value)
		}
	}

	// Restart a member while it is partitioned.
	last := nodes[2]
	last.setPartitionedAndDrain(true)
	last.stop()
	// Its wall clock is behind, which must not hide the time that passes after the restart.
	var skipped atomic.Int64
	last.cfg.Now = func() time.Time { return time.Now().Add(time.Duration(skipped.Load()) - 48*time.Hour) }
	last.cfg.Background = nil
	last.Store = open(t, last.cfg)
	last.pool = newPool(t, last.Store)
	skipped.Store(int64(time.Minute))
	if v, staleness := staleRead(last); v != value || staleness < time.Minute || staleness > time.Hour {
		t.Fatalf("stale read after a restart: got %d with staleness %v, want %d with 1m to 1h", v, staleness, value)
	}
}

// TestPartitionRejectsQueuedWrites checks that writes queued behind a stalled batch are rejected
// before their deadline, even if no further write arrives.
func TestPartitionRejectsQueuedWrites(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, newNetwork(), 3, func(c *Config) {
		c.LowLatencyThreshold, c.Deadline = time.Minute, time.Second
	})
	var leader int
	poll.Until(t, "a leader", func() bool { leader = leaderIndex(nodes); return leader >= 0 })
	m := nodes[leader]
	do(t, m.pool, add("c", 1, store.RequestID{})) // switches to one batch in flight at a time
	poll.Until(t, "the batch to leave the pool", func() bool { return m.pool.Stats().InFlight == 0 })
	m.setPartitionedAndDrain(true)
	codes := make(chan quipu.Code, 4)
	submit := func() {
		m.pool.Submit(&pool.Submission{
			Ops:  []store.Op{add("c", 1, store.RequestID{})},
			Done: func(s *pool.Submission) { codes <- s.Results[0].Code },
		})
	}
	submit()
	poll.Until(t, "the batch to be in flight or rejected", func() bool {
		return m.pool.Stats().InFlight == 1 || len(codes) == 1
	})
	for range 3 {
		submit()
	}
	for range 3 {
		if code := <-codes; code != quipu.CodeNoMajority {
			t.Errorf("queued write: got %v, want %v", code, quipu.CodeNoMajority)
		}
	}
	m.setPartitionedAndDrain(false)
	<-codes
	for _, m := range nodes {
		m.stop()
	}
}
