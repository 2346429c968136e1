package raftstore

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/pool"
)

func getC(read func(context.Context, []quipu.Op, []quipu.Result) error, ctx context.Context) (int64, error) {
	r := make([]quipu.Result, 1)
	err := read(ctx, []quipu.Op{{Kind: quipu.KindGet, Tenant: quipu.DefaultTenant, Name: "c"}}, r)
	return r[0].Value, err
}

// cutOff has nothing come to the member any more, or go from it: what was on its way
// has arrived when it returns.
func (m *member) cutOff(cut bool) {
	m.port.net.mu.Lock()
	m.port.cut = cut
	m.port.net.mu.Unlock()
	arrived := make(chan struct{})
	m.port.inbox <- func() { close(arrived) }
	<-arrived
}

// TestStaleReads: a member that is cut off refuses linearizable reads and answers
// stale ones, whose age is no less than the time since; also the leader, and a
// member that was started anew and has heard nobody.
func TestStaleReads(t *testing.T) {
	ms := founded(t, newNetwork(), 3)
	defer func() {
		for _, m := range ms {
			m.stop()
		}
	}()
	stale := func(m *member) (int64, time.Duration) {
		reader, age := m.pool.Stale()
		v, err := getC(reader.Read, t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return v, age
	}
	value := int64(0)
	for _, leads := range []bool{true, false} {
		var cut int
		eventually(t, "a leader", func() bool { cut = leaderOf(ms); return cut >= 0 })
		if !leads {
			cut = (cut + 1) % 3
		}
		victim, other := ms[cut], ms[(cut+1)%3]
		value = do(t, victim.pool, add("c", 1, quipu.RequestID{}))[0].Value
		if v, _ := stale(victim); v != value {
			t.Fatalf("a stale read after an add through the same node: %d, want %d", v, value)
		}
		eventually(t, "the news are fresh", func() bool { _, age := stale(victim); return age < time.Minute })

		victim.cutOff(true)
		added := time.Now()
		value = do(t, other.pool, add("c", 1, quipu.RequestID{}))[0].Value
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		_, err := getC(victim.pool.Read, ctx)
		cancel()
		if !errors.Is(err, quipu.ErrNoMajority) {
			t.Fatalf("a read through a member that is cut off: %v", err)
		}
		since := time.Since(added)
		if v, age := stale(victim); v != value-1 || age < since {
			t.Fatalf("a stale read: %d, %v old; want %d, at least %v", v, age, value-1, since)
		}

		victim.cutOff(false)
		if v, err := getC(victim.pool.Read, t.Context()); err != nil || v != value {
			t.Fatalf("a read after the return: %d, %v; want %d", v, err, value)
		}
		if v, _ := stale(victim); v != value {
			t.Fatalf("a stale read after it: %d, want %d", v, value)
		}
	}

	// Alone after a restart.
	last := ms[2]
	last.cutOff(true)
	last.stop()
	last.cfg.Background = nil
	last.Store = open(t, last.cfg)
	last.pool = newPool(t, last.Store)
	if v, age := stale(last); v != value || age > time.Hour {
		t.Fatalf("a stale read after a restart: %d, %v old; want %d", v, age, value)
	}
}

// TestCutOffQueue: who waits behind a batch that finds no leader is told so before his
// deadline, also if nobody comes after him.
func TestCutOffQueue(t *testing.T) {
	ms := founded(t, newNetwork(), 3, func(c *Config) { c.Near, c.Deadline = time.Minute, time.Second })
	var at int
	eventually(t, "a leader", func() bool { at = leaderOf(ms); return at >= 0 })
	m := ms[at]
	do(t, m.pool, add("c", 1, quipu.RequestID{})) // from now on one batch is under way at a time
	m.cutOff(true)
	answers := make(chan quipu.Code, 4)
	submit := func() {
		m.pool.Submit(&pool.Submission{
			Ops:  []quipu.Op{add("c", 1, quipu.RequestID{})},
			Done: func(s *pool.Submission) { answers <- s.Results[0].Code },
		})
	}
	submit()
	eventually(t, "a batch is under way, or comes too late to be", func() bool { return m.pool.Stats().InFlight == 1 || len(answers) == 1 })
	for range 3 {
		submit()
	}
	for range 3 {
		if code := <-answers; code != quipu.CodeNoMajority {
			t.Errorf("one in the queue is answered %v", code)
		}
	}
	m.cutOff(false)
	<-answers
	for _, m := range ms {
		m.stop()
	}
}
