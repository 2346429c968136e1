package chaos

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"
)

// snapshot is everything that is displayed at one moment.
type snapshot struct {
	Elapsed      time.Duration // since the simulation started
	LoadElapsed  time.Duration // since the load started
	LoadDuration time.Duration // planned duration of the load
	Phase        phase
	Leader       string // empty if unknown
	Nodes        []nodeStatus
	Tenants      []tenantTotals
	Metrics      loadMetrics
	Rates        []int   // writes acknowledged in each of the last maxRates seconds
	Events       []event // the last maxEvents events
	TotalEvents  int     // including those no longer in Events
}

// phase is a step of the simulation. Its value is displayed in the title.
type phase string

const (
	phaseStarting  phase = "starting nodes"
	phaseLoad      phase = "load"
	phaseVerifying phase = "verifying counts"
	phaseStopping  phase = "stopping nodes"
)

// nodeStatus is a row of the node table.
type nodeStatus struct {
	Name     string
	Role     string // Raft role
	State    string // process state according to the supervisor
	PID      int    // 0 if not running
	Restarts int
	Fault    string // label of the injected fault, if any
}

// tenantTotals summarizes a tenant's data as read from the cluster.
type tenantTotals struct {
	Name     string
	Counters int64 // sum of all counters
	Items    int64 // size of the item set
}

// event is a line of the event log.
type event struct {
	Elapsed time.Duration // since the simulation started
	Kind    eventKind
	Text    string
}

// eventKind selects the color of an event.
type eventKind int

const (
	eventInfo eventKind = iota
	eventFault
	eventRecovery
)

const (
	maxEvents      = 200
	maxRates       = 200
	renderInterval = 200 * time.Millisecond
)

// sharedState holds the current snapshot. Observers update it, while the renderer and the fault
// injector wait for changes. It is safe for concurrent use.
type sharedState struct {
	start time.Time

	mu        sync.Mutex // guards the fields below
	current   snapshot
	loadStart time.Time
	changed   chan struct{} // closed and replaced by update
}

func newSharedState(loadDuration time.Duration) *sharedState {
	return &sharedState{
		start:   time.Now(),
		current: snapshot{Phase: phaseStarting, LoadDuration: loadDuration},
		changed: make(chan struct{}),
	}
}

// update calls modify with s.mu held, and then wakes all waiters.
func (s *sharedState) update(modify func(*snapshot)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	modify(&s.current)
	close(s.changed)
	s.changed = make(chan struct{})
}

func (s *sharedState) setPhase(p phase) {
	s.update(func(snap *snapshot) {
		snap.Phase = p
		if p == phaseLoad {
			s.loadStart = time.Now()
		}
	})
}

// logf appends an event to the event log.
func (s *sharedState) logf(kind eventKind, format string, args ...any) {
	s.update(func(snap *snapshot) {
		snap.Events = append(snap.Events, event{Elapsed: time.Since(s.start), Kind: kind, Text: fmt.Sprintf(format, args...)})
		snap.Events = lastN(snap.Events, maxEvents)
		snap.TotalEvents++
	})
}

// get returns a deep copy of the snapshot, and a channel that is closed by the next update.
func (s *sharedState) get() (snapshot, <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	snap := s.current
	snap.Elapsed = time.Since(s.start)
	if !s.loadStart.IsZero() {
		snap.LoadElapsed = time.Since(s.loadStart)
	}
	snap.Nodes, snap.Tenants = slices.Clone(snap.Nodes), slices.Clone(snap.Tenants)
	snap.Rates, snap.Events = slices.Clone(snap.Rates), slices.Clone(snap.Events)
	return snap, s.changed
}

// waitFor blocks until condition returns true or ctx is done.
func (s *sharedState) waitFor(ctx context.Context, condition func(*snapshot) bool) error {
	for {
		snap, changed := s.get()
		if condition(&snap) {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// renderLoop calls render after updates, and at least every renderInterval. When ctx is done, it
// renders one final snapshot and returns.
func (s *sharedState) renderLoop(ctx context.Context, render func(snapshot)) {
	tick := time.NewTicker(renderInterval)
	defer tick.Stop()
	for {
		isLast := ctx.Err() != nil
		snap, changed := s.get()
		render(snap)
		if isLast {
			return
		}
		select {
		case <-changed:
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

// node returns the named node. For an unknown name, it returns a zero value that is not part of s.
func (s *snapshot) node(name string) *nodeStatus {
	for i := range s.Nodes {
		if s.Nodes[i].Name == name {
			return &s.Nodes[i]
		}
	}
	return new(nodeStatus)
}

// isHealthy reports whether there is a leader and all nodes are ready voters without a fault.
func (s *snapshot) isHealthy() bool {
	for _, n := range s.Nodes {
		if n.State != "ready" || n.Fault != "" || n.Role != "leader" && n.Role != "voter" {
			return false
		}
	}
	return len(s.Nodes) == clusterSize && s.Leader != ""
}

// lastN returns the last n elements of s, or all of s if it is shorter.
func lastN[T any](s []T, n int) []T { return s[max(0, len(s)-n):] }
