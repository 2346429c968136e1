package node

import (
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/lease/leasetest"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// TestLeaseManager checks that a node holds a lease for each of its incarnations, reports lease
// states, and stops being ready once it is superseded.
func TestLeaseManager(t *testing.T) {
	s := leasetest.NewMemory()
	var epoch atomic.Uint64 // 0 until the first incarnation starts
	incarnations := []string{"", "first", "second"}
	m := &leaseManager{service: s, node: "a", logger: slog.New(slog.DiscardHandler),
		pollPeriod: time.Millisecond, lastHolders: make(map[string]string),
		incarnation: func() (string, uint64) { return incarnations[epoch.Load()], epoch.Load() }}
	n := &Node{leases: m}
	n.serving.Store(true)
	expectHolder := func(want string) {
		t.Helper()
		poll.Until(t, want+" to hold the lease", func() bool {
			holders, _ := s.List(t.Context())
			return holders["a"] == want
		})
	}
	successor := lease.Holder{Node: "a", Incarnation: "successor"}

	m.start()
	if state := m.state("a"); state != leaseUnknown {
		t.Errorf("before any lease: got state %s, want %s", state, leaseUnknown)
	}

	epoch.Store(1)
	expectHolder("first")
	epoch.Store(2)
	expectHolder("second")
	poll.Until(t, "the lease to be held", func() bool { return m.state("a") == leaseHeld })

	s.SetPartitioned(true)
	if state := m.state("a"); state != leaseUnknown {
		t.Errorf("during an outage: got state %s, want %s", state, leaseUnknown)
	}
	s.SetPartitioned(false)

	// Another process with the same node name takes the lease over.
	if _, err := s.Acquire(t.Context(), successor, 3); err != nil {
		t.Fatal(err)
	}
	poll.Until(t, "the node to be superseded", m.superseded.Load)
	if err := n.Ready(); err == nil {
		t.Error("a superseded node is ready, want an error")
	}

	m.close()
	expectHolder("successor")
}

// TestLeasesOfIncarnations checks that the table store never gets the lease state of another incarnation, or a
// state that an outage may have made obsolete.
func TestLeasesOfIncarnations(t *testing.T) {
	s := leasetest.NewMemory()
	m := &leaseManager{service: s, lastHolders: make(map[string]string)}
	check := func(incarnation string, want bool) {
		t.Helper()
		if got := m.Ended("a", incarnation); got != want {
			t.Errorf("Ended(a, %s) = %t, want %t", incarnation, got, want)
		}
	}
	first := lease.Holder{Node: "a", Incarnation: "first"}
	check("first", false)
	if _, err := s.Acquire(t.Context(), first, 1); err != nil {
		t.Fatal(err)
	}
	m.poll(t.Context())
	check("first", false)
	s.SetPartitioned(true)
	m.poll(t.Context()) // a failed poll ends no lease
	s.SetPartitioned(false)
	check("first", false)
	s.Expire(first)
	m.poll(t.Context())
	check("first", true)
	check("second", false)
	s.SetPartitioned(true)
	check("first", false)
}

// TestLeaseOfNodeOnCopy lets a node on a copy of a table store's database take the lease of the original's node.
func TestLeaseOfNodeOnCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := leasetest.NewMemory()
		m := &leaseManager{service: s, node: "a", logger: slog.New(slog.DiscardHandler), outlastsNewer: true,
			pollPeriod: time.Second, lastHolders: make(map[string]string),
			incarnation: func() (string, uint64) { return "original", 1 }}
		m.start()
		defer m.close()
		time.Sleep(time.Minute)
		drill, err := s.Acquire(t.Context(), lease.Holder{Node: "a", Incarnation: "copy"}, 2)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if m.superseded.Load() || m.Ended("a", "original") {
			t.Error("the original's node is superseded or dead")
		}
		drill.Release(t.Context())
		time.Sleep(time.Minute)
		if holders, _ := s.List(t.Context()); holders["a"] != "original" {
			t.Errorf("got holders %v after the drill, want the original's node", holders)
		}
	})
}
