package chaos

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/background"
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
	renderInterval = 100 * time.Millisecond
)

// sharedState holds the current snapshot. Observers update it, while the renderer and the fault
// injector poll it. It is safe for concurrent use.
type sharedState struct {
	start time.Time

	mu        sync.Mutex // guards the fields below
	current   snapshot
	loadStart time.Time
}

func newSharedState(loadDuration time.Duration) *sharedState {
	return &sharedState{start: time.Now(), current: snapshot{Phase: phaseStarting, LoadDuration: loadDuration}}
}

// update calls modify with s.mu held.
func (s *sharedState) update(modify func(*snapshot)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	modify(&s.current)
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

// get returns a deep copy of the snapshot.
func (s *sharedState) get() snapshot {
	s.mu.Lock()
	defer s.mu.Unlock()
	snap := s.current
	snap.Elapsed = time.Since(s.start)
	if !s.loadStart.IsZero() {
		snap.LoadElapsed = time.Since(s.loadStart)
	}
	snap.Nodes, snap.Tenants = slices.Clone(snap.Nodes), slices.Clone(snap.Tenants)
	snap.Rates, snap.Events = slices.Clone(snap.Rates), slices.Clone(snap.Events)
	return snap
}

// waitFor reports whether condition becomes true before recoveryTimeout has passed or ctx is done.
func (s *sharedState) waitFor(ctx context.Context, condition func(*snapshot) bool) bool {
	ctx, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()
	for range background.Every(ctx, renderInterval) {
		if snap := s.get(); condition(&snap) {
			return true
		}
	}
	return false
}

// renderLoop calls render every renderInterval, and once more when ctx is done.
func (s *sharedState) renderLoop(ctx context.Context, render func(snapshot)) {
	for range background.Every(ctx, renderInterval) {
		render(s.get())
	}
	render(s.get())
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
