package memberlease

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/lease"
	"github.com/quipudb/quipu/internal/lease/leasetest"
)

// cluster serves GET /v1/nodes as its nodes would.
type cluster struct {
	mu      sync.Mutex
	members map[string]Member
	cut     bool
	asked   chan struct{} // each question while cut
}

func (c *cluster) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	// A node without a leader still answers, and takes the others for dead.
	told := Membership{Leader: "a"}
	if c.cut {
		told.Leader = ""
	}
	for _, m := range c.members {
		if c.cut {
			m.State = dead
		}
		told.Nodes = append(told.Nodes, m)
	}
	json.NewEncoder(w).Encode(told)
	if c.cut {
		select {
		case c.asked <- struct{}{}:
		default:
		}
	}
}

func (c *cluster) set(m Member) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.members[m.Name] = m
}

func TestConformance(t *testing.T) {
	leasetest.Watcher(t, func(t *testing.T) leasetest.Service {
		c := &cluster{members: map[string]Member{}}
		server := httptest.NewServer(c)
		t.Cleanup(server.Close)
		members := NewMembers(server.Client(), strings.TrimPrefix(server.URL, "http://"))
		return leasetest.Service{
			Watcher: &Watcher{Ask: members.Ask, Period: time.Millisecond},
			Live:    func(h lease.Holder) { c.set(Member{Name: h.Node, Incarnation: h.Incarnation, State: alive}) },
			Kill:    func(h lease.Holder) { c.set(Member{Name: h.Node, Incarnation: h.Incarnation, State: dead}) },
			Cut: func(cut bool) {
				asked := make(chan struct{}, 2)
				c.mu.Lock()
				c.cut, c.asked = cut, asked
				c.mu.Unlock()
				if cut { // the second question comes when the first answer was judged
					<-asked
					<-asked
				}
			},
		}
	})
}

// TestUnknown: of a member that nobody knows of, the last word holds; one that was
// removed has ended.
func TestUnknown(t *testing.T) {
	var seen lease.Tracker
	var told []lease.Change
	look := func(members ...Member) []lease.Change {
		told = nil
		seen.Look(held(&Membership{Nodes: members}, &seen), func(c lease.Change) { told = append(told, c) })
		return told
	}
	a, b := lease.Holder{Node: "a", Incarnation: "1"}, lease.Holder{Node: "b", Incarnation: "1"}
	if got, want := look(Member{Name: "a", Incarnation: "1", State: alive}, Member{Name: "b", Incarnation: "1", State: "unknown"}),
		[]lease.Change{{Holder: a, Held: true}}; !slices.Equal(got, want) {
		t.Errorf("told %+v, want %+v", got, want)
	}
	look(Member{Name: "a", Incarnation: "1", State: alive}, Member{Name: "b", Incarnation: "1", State: alive})
	if got := look(Member{Name: "a", State: "unknown"}, Member{Name: "b", State: "unknown"}); len(got) > 0 {
		t.Errorf("told %+v of members that nobody knows of", got)
	}
	if got, want := look(Member{Name: "a", State: "unknown"}), []lease.Change{{Holder: b}}; !slices.Equal(got, want) {
		t.Errorf("told %+v, want %+v", got, want)
	}
}

// TestAsk: a node that does not answer, or hears no leader, is passed over, and the
// leader is asked first next time.
func TestAsk(t *testing.T) {
	var asked []string
	serve := func(name string, answer func() string) string {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			asked = append(asked, name)
			w.Write([]byte(answer()))
		}))
		t.Cleanup(s.Close)
		return strings.TrimPrefix(s.URL, "http://")
	}
	broken := serve("broken", func() string { return "<html>" })
	alone := serve("alone", func() string { return `{"leader":"","nodes":[]}` })
	var leader string
	tell := func() string { return `{"leader":"l","nodes":[{"name":"l","http":"` + leader + `","state":"alive"}]}` }
	follower := serve("follower", tell)
	leader = serve("leader", tell)

	m := NewMembers(http.DefaultClient, broken, alone, follower, leader)
	for range 2 {
		if told, err := m.Ask(t.Context()); err != nil || told.Leader != "l" {
			t.Fatalf("told %+v, %v", told, err)
		}
	}
	if want := []string{"broken", "alone", "follower", "leader"}; !slices.Equal(asked, want) {
		t.Errorf("asked %q, want %q", asked, want)
	}
	inDatabase := serve("equal", func() string { return `{"leader":"","nodes":[{"name":"e","role":"equal","state":"alive"}]}` })
	if told, err := NewMembers(http.DefaultClient, alone, inDatabase).Ask(t.Context()); err != nil || told.Nodes[0].Name != "e" {
		t.Errorf("nodes without a leader, which count in a database, told %+v, %v", told, err)
	}
	_, err := NewMembers(http.DefaultClient, broken, alone).Ask(t.Context())
	if err == nil || !strings.Contains(err.Error(), "it hears no leader") || !strings.Contains(err.Error(), broken) {
		t.Errorf("the error is %v; it should say of each node why", err)
	}
}
