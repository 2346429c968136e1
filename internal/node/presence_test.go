package node

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/lease/leasetest"
)

// service is a lease service in memory that can be silent.
type service struct {
	*leasetest.Memory
	silence time.Duration
}

func (s *service) Silence() time.Duration { return s.silence }
func (s *service) Close() error           { return nil }

// TestPresence: a node holds a lease for each life that its store begins, shows those of
// all, and is not ready once a later start of it has its lease.
func TestPresence(t *testing.T) {
	s := &service{Memory: leasetest.NewMemory()}
	var epoch atomic.Uint64 // 0 until the life has begun
	lives := []string{"", "first", "second"}
	p := &presence{service: s, node: "a", logger: slog.New(slog.DiscardHandler), seen: make(map[string]string),
		life: func() (string, uint64) { return lives[epoch.Load()], epoch.Load() }}
	n := &Node{presence: p}
	n.serving.Store(true)
	changes := make(chan lease.Change, 10)
	go s.Watch(t.Context(), func(c lease.Change) { changes <- c })
	expect := func(want lease.Change) {
		t.Helper()
		select {
		case got := <-changes:
			if got != want {
				t.Fatalf("told %+v, want %+v", got, want)
			}
		case <-time.After(time.Minute):
			t.Fatalf("%+v is not told", want)
		}
	}
	first, second, later := lease.Holder{Node: "a", Incarnation: "first"}, lease.Holder{Node: "a", Incarnation: "second"}, lease.Holder{Node: "a", Incarnation: "later"}

	p.start()
	if state := p.of("a"); state != leaseUnknown {
		t.Errorf("a lease that nobody has taken is %s", state)
	}
	epoch.Store(1)
	expect(lease.Change{Holder: first, Held: true})
	epoch.Store(2)
	expect(lease.Change{Holder: first})
	expect(lease.Change{Holder: second, Held: true})
	await(t, func() bool { return p.of("a") == leaseHeld })
	s.silence = time.Second
	if state := p.of("a"); state != leaseUnknown {
		t.Errorf("while the service does not answer the lease is %s", state)
	}
	if _, err := s.Take(t.Context(), later, 3); err != nil {
		t.Fatal(err)
	}
	await(t, p.refused.Load)
	if err := n.Ready(); err == nil {
		t.Error("the node is ready though a later start of it holds its lease")
	}
	expect(lease.Change{Holder: second})
	expect(lease.Change{Holder: later, Held: true})
	p.close()
	select {
	case c := <-changes:
		t.Errorf("a node that was refused tells %+v when it stops", c)
	default:
	}
}

// await polls for what comes by itself.
func await(t *testing.T, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("it does not come within a minute")
		}
	}
}
