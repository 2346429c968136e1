package supervisor

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/wire"
)

// TestObserveLease checks the events for a sequence of entries in the node list.
func TestObserveLease(t *testing.T) {
	s := New(Config{Nodes: []Program{{Name: "n"}}})
	var got EventType
	var err error
	if s.journal, err = newJournal(t.TempDir(), func(e Event) { got = e.Type }, s.initialStatus()); err != nil {
		t.Fatal(err)
	}
	c := s.children[0]
	c.wasReady.Store(true)
	for i, step := range []struct {
		restart                   bool
		incarnation, state, lease string
		want                      EventType
	}{
		{incarnation: "1", state: "dead"}, // it has not held a lease yet
		{incarnation: "1", state: "alive"},
		{incarnation: "1", state: "unknown"},
		{incarnation: "1", state: "dead", want: EventSuspected},
		{incarnation: "1", state: "dead"},
		{incarnation: "1", state: "alive", lease: "unknown"},
		{incarnation: "1", state: "dead", lease: "held", want: EventAlive},
		{incarnation: "1", state: "dead", lease: "unknown"},
		{incarnation: "1", state: "alive", lease: "ended", want: EventSuspected},
		{incarnation: "1", state: "alive", want: EventAlive},
		{restart: true, incarnation: "1", state: "alive"}, // the lease of the previous process
		{incarnation: "1", state: "dead"},
		{incarnation: "2", state: "alive"},
		{incarnation: "2", state: "stopped", want: EventSuspected},
		{incarnation: "3", state: "alive", want: EventAlive},
		{want: EventSuspected}, // removed from the list
	} {
		if got = ""; step.restart {
			c.leaseState.Store(leaseUnknown)
		}
		c.observeLease(wire.Node{Incarnation: step.incarnation, State: step.state, Lease: step.lease})
		if got != step.want {
			t.Errorf("step %d, %+v: got event %q", i, step, got)
		}
	}
}

// TestFetch checks that Fetch skips nodes that fail or have no leader, and that the next call tries
// the leader first.
func TestFetch(t *testing.T) {
	var requests []string
	serve := func(name string, body func() string) string {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			requests = append(requests, name)
			w.Write([]byte(body()))
		}))
		t.Cleanup(s.Close)
		return strings.TrimPrefix(s.URL, "http://")
	}
	broken := serve("broken", func() string { return "<html>" })
	leaderless := serve("leaderless", func() string { return `{"leader":"","nodes":[]}` })
	var leader string
	healthyBody := func() string { return `{"leader":"l","nodes":[{"name":"l","http":"` + leader + `","state":"alive"}]}` }
	follower := serve("follower", healthyBody)
	leader = serve("leader", healthyBody)

	m := NewMemberClient(time.Minute, []string{broken, leaderless, follower, leader})
	for range 2 {
		if membership, err := m.Fetch(t.Context()); err != nil || membership.Leader != "l" {
			t.Fatalf("got %+v, %v; want leader l", membership, err)
		}
	}
	if want := []string{"broken", "leaderless", "follower", "leader"}; !slices.Equal(requests, want) {
		t.Errorf("got requests to %q, want %q", requests, want)
	}

	// A table store node never has a leader, and must not be skipped.
	tableStoreNode := serve("table store", func() string {
		return `{"leader":"","nodes":[{"name":"e","role":"member","state":"alive"}]}`
	})
	membership, err := NewMemberClient(time.Minute, []string{leaderless, tableStoreNode}).Fetch(t.Context())
	if err != nil || membership.Nodes[0].Name != "e" {
		t.Errorf("table store: got %+v, %v; want node e", membership, err)
	}

	_, err = NewMemberClient(time.Minute, []string{broken, leaderless}).Fetch(t.Context())
	if err == nil || !strings.Contains(err.Error(), "no known leader") || !strings.Contains(err.Error(), broken) {
		t.Errorf("got %v, want an error with the cause for each node", err)
	}
}
