package node

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/lease/leasetest"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// fakeLeaseService is an in-memory lease service that reports a configurable outage.
type fakeLeaseService struct {
	*leasetest.Memory
	outage time.Duration
}

func (s *fakeLeaseService) UnavailableFor() time.Duration { return s.outage }
func (s *fakeLeaseService) Close() error                  { return nil }

// TestLeaseManager checks that a node holds a lease for each of its incarnations, reports lease
// states, and stops being ready once it is superseded.
func TestLeaseManager(t *testing.T) {
	s := &fakeLeaseService{Memory: leasetest.NewMemory()}
	var epoch atomic.Uint64 // 0 until the first incarnation starts
	incarnations := []string{"", "first", "second"}
	m := &leaseManager{service: s, node: "a", logger: slog.New(slog.DiscardHandler), latest: make(map[string]lease.Change),
		incarnation: func() (string, uint64) { return incarnations[epoch.Load()], epoch.Load() }}
	n := &Node{leases: m}
	n.serving.Store(true)
	changes := make(chan lease.Change, 10)
	go s.Watch(t.Context(), func(c lease.Change) { changes <- c })
	expect := func(want lease.Change) {
		t.Helper()
		select {
		case got := <-changes:
			if got != want {
				t.Fatalf("got %+v, want %+v", got, want)
			}
		case <-time.After(time.Minute):
			t.Fatalf("timed out waiting for %+v", want)
		}
	}
	first := lease.Holder{Node: "a", Incarnation: "first"}
	second := lease.Holder{Node: "a", Incarnation: "second"}
	successor := lease.Holder{Node: "a", Incarnation: "successor"}

	m.start()
	if state := m.state("a"); state != leaseUnknown {
		t.Errorf("before any lease: got state %s, want %s", state, leaseUnknown)
	}

	epoch.Store(1)
	expect(lease.Change{Holder: first, Held: true})
	epoch.Store(2)
	expect(lease.Change{Holder: first, Held: false})
	expect(lease.Change{Holder: second, Held: true})
	poll.Until(t, "the lease to be held", func() bool { return m.state("a") == leaseHeld })

	s.outage = time.Second
	if state := m.state("a"); state != leaseUnknown {
		t.Errorf("during an outage: got state %s, want %s", state, leaseUnknown)
	}

	// Another process with the same node name takes the lease over.
	if _, err := s.Acquire(t.Context(), successor, 3); err != nil {
		t.Fatal(err)
	}
	poll.Until(t, "the node to be superseded", m.superseded.Load)
	if err := n.Ready(); err == nil {
		t.Error("a superseded node is ready, want an error")
	}
	expect(lease.Change{Holder: second, Held: false})
	expect(lease.Change{Holder: successor, Held: true})

	m.close()
	select {
	case c := <-changes:
		t.Errorf("got %+v after closing the superseded node, want no change", c)
	default:
	}
}

// TestLeasesOfIncarnations checks that the table store never gets the lease state of another incarnation, or a
// state that an outage may have made obsolete.
func TestLeasesOfIncarnations(t *testing.T) {
	s := &fakeLeaseService{Memory: leasetest.NewMemory()}
	m := &leaseManager{service: s, latest: make(map[string]lease.Change)}
	check := func(incarnation string, want bool) {
		t.Helper()
		if got := m.Ended("a", incarnation); got != want {
			t.Errorf("Ended(a, %s) = %t, want %t", incarnation, got, want)
		}
	}
	first := lease.Holder{Node: "a", Incarnation: "first"}
	check("first", false)
	m.onChange(lease.Change{Holder: first, Held: true})
	check("first", false)
	m.onChange(lease.Change{Holder: first, Held: false})
	check("first", true)
	check("second", false)
	s.outage = time.Second
	check("first", false)
}
