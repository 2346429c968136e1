package chaos

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// Scene is all that can be seen at one moment.
type Scene struct {
	// At is the time since the show began, Load that since the load did; Length is how
	// long there will be load.
	At, Load, Length time.Duration
	Phase            Phase
	Leader           string
	Nodes            []Node
	Tenants          []Tenant
	Figures          Figures
	// Rates are the writes answered in each second of the load.
	Rates []int
	// Events are the last ones, Told is how many there were in all.
	Events []Event
	Told   int
}

// Phase is a part of the show.
type Phase string

// The phases.
const (
	Starting Phase = "the nodes start"
	Loaded   Phase = "load"
	Checking Phase = "the counts are checked"
	Stopping Phase = "the nodes stop"
)

// Node is a node of the cluster.
type Node struct {
	Name, Role, State string
	PID, Restarts     int
	// Harm is what the show has done to it, empty while it is well.
	Harm string
}

// Tenant is what the cluster says that it has counted for a tenant.
type Tenant struct {
	Name            string
	Counters, Items int64
}

// Event is something that happened.
type Event struct {
	At   time.Duration
	Kind EventKind
	Text string
}

// EventKind tells harm from its end.
type EventKind int

// The kinds of events.
const (
	Note EventKind = iota
	Harm
	Back
)

// mostEvents and mostRates bound what a scene remembers.
const (
	mostEvents = 200
	mostRates  = 200
	scenePause = 200 * time.Millisecond
)

// stage is where all parts of the show put what can be seen, and wait for it.
type stage struct {
	began time.Time

	mu      sync.Mutex
	scene   Scene
	loaded  time.Time     // when the load began
	changed chan struct{} // closed at the next change
}

func newStage(length time.Duration) *stage {
	return &stage{began: time.Now(), scene: Scene{Phase: Starting, Length: length}, changed: make(chan struct{})}
}

// change changes the scene.
func (s *stage) change(how func(*Scene)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	how(&s.scene)
	close(s.changed)
	s.changed = make(chan struct{})
}

func (s *stage) enter(p Phase) {
	s.change(func(now *Scene) {
		now.Phase = p
		if p == Loaded {
			s.loaded = time.Now()
		}
	})
}

func (s *stage) tell(kind EventKind, format string, args ...any) {
	s.change(func(now *Scene) {
		now.Events = append(now.Events, Event{At: time.Since(s.began), Kind: kind, Text: fmt.Sprintf(format, args...)})
		now.Events = now.Events[max(0, len(now.Events)-mostEvents):]
		now.Told++
	})
}

// look returns the present scene, and what is closed when it changes.
func (s *stage) look() (Scene, <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.scene
	now.At = time.Since(s.began)
	if !s.loaded.IsZero() {
		now.Load = time.Since(s.loaded)
	}
	now.Nodes, now.Tenants = slices.Clone(now.Nodes), slices.Clone(now.Tenants)
	now.Rates, now.Events = slices.Clone(now.Rates), slices.Clone(now.Events)
	return now, s.changed
}

// await returns when something holds, or with an error when ctx ends.
func (s *stage) await(ctx context.Context, holds func(*Scene) bool) error {
	for {
		now, changed := s.look()
		if holds(&now) {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// play shows the scenes to who watches: after each change, and a few times a second.
// The last one is that in which ctx has ended.
func (s *stage) play(ctx context.Context, watch func(Scene)) {
	tick := time.NewTicker(scenePause)
	defer tick.Stop()
	for {
		ended := ctx.Err() != nil
		now, changed := s.look()
		watch(now)
		if ended {
			return
		}
		select {
		case <-changed:
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

func (s *Scene) node(name string) *Node {
	for i := range s.Nodes {
		if s.Nodes[i].Name == name {
			return &s.Nodes[i]
		}
	}
	return new(Node) // of none: nothing is kept
}
