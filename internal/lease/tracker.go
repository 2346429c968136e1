package lease

import (
	"maps"
	"slices"
)

// maxPastIncarnations is how many past incarnations a Tracker remembers per node. A stale snapshot
// that lists an even older incarnation would be mistaken for a restart.
const maxPastIncarnations = 8

// Tracker turns successive snapshots of the held leases into Changes, for watchers that poll. The zero
// Tracker is ready to use. It is not safe for concurrent use.
type Tracker struct {
	holders map[string]string // incarnation by node
	// history lists each node's recent incarnations, oldest first. Only the newest may reacquire the
	// lease.
	history map[string][]string
	// revisions holds each node's Record.Revision from the last call to UpdateRecords.
	revisions map[string]int64
}

// Record is a lease as stored in a lease service.
type Record struct {
	Holder
	// Revision changes each time the lease is acquired.
	Revision int64
}

// Update compares a snapshot of all lease holders with the previous snapshot, and reports the
// differences as Watcher specifies. It ignores an entry for a superseded incarnation as stale.
func (t *Tracker) Update(holders []Holder, notify func(Change)) {
	next := make(map[string]string, len(holders))
	for _, h := range holders {
		history := t.history[h.Node]
		if i := slices.Index(history, h.Incarnation); i >= 0 && i < len(history)-1 {
			// A newer incarnation has been seen, so keep the node's previous state.
			if current, ok := t.holders[h.Node]; ok {
				next[h.Node] = current
			}
			continue
		}
		next[h.Node] = h.Incarnation
	}
	prev := t.holders
	t.holders = next

	// Report ended leases before acquired leases.
	for _, node := range slices.Sorted(maps.Keys(prev)) {
		if incarnation, ok := next[node]; !ok || incarnation != prev[node] {
			notify(Change{Holder: Holder{node, prev[node]}, Held: false})
		}
	}
	for _, node := range slices.Sorted(maps.Keys(next)) {
		if incarnation, ok := prev[node]; !ok || incarnation != next[node] {
			t.addToHistory(node, next[node])
			notify(Change{Holder: Holder{node, next[node]}, Held: true})
		}
	}
}

// UpdateRecords is like Update, but uses revisions to also report a lease that the same incarnation
// has lost and reacquired since the previous snapshot.
func (t *Tracker) UpdateRecords(records []Record, notify func(Change)) {
	revisions := make(map[string]int64, len(records))
	all, unchanged := make([]Holder, 0, len(records)), make([]Holder, 0, len(records))
	for _, record := range records {
		revisions[record.Node] = record.Revision
		all = append(all, record.Holder)
		if revision, ok := t.revisions[record.Node]; ok && revision == record.Revision {
			unchanged = append(unchanged, record.Holder)
		}
	}
	t.revisions = revisions
	// A lease whose revision changed is reported as ended by the first call, and as acquired by the second.
	t.Update(unchanged, notify)
	t.Update(all, notify)
}

func (t *Tracker) addToHistory(node, incarnation string) {
	history := t.history[node]
	if slices.Contains(history, incarnation) {
		return
	}
	if t.history == nil {
		t.history = make(map[string][]string)
	}
	recent := history[max(0, len(history)-maxPastIncarnations):]
	t.history[node] = append(recent, incarnation)
}

// Held returns the incarnation of the node that holds a lease, if one does.
func (t *Tracker) Held(node string) (incarnation string, ok bool) {
	incarnation, ok = t.holders[node]
	return incarnation, ok
}
