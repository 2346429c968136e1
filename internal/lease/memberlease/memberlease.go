// Package memberlease implements lease.Watcher by the cluster's own membership: an
// incarnation holds its lease by being a member that the others hear, and nothing
// has to be taken. It needs no other service than the nodes themselves, and knows
// nothing while none of them hears a leader.
package memberlease

import (
	"context"
	"time"

	"github.com/quipudb/quipu/internal/lease"
)

// DefaultPeriod is the time between two looks.
const DefaultPeriod = time.Second

// Watcher watches the members of a cluster.
type Watcher struct {
	// Ask returns the membership, or an error if nobody can tell it; it is
	// (*Members).Ask where nodes are asked over HTTP.
	Ask func(context.Context) (*Membership, error)
	// Period is the time between two looks, DefaultPeriod if 0.
	Period time.Duration
}

var _ lease.Watcher = (*Watcher)(nil)

// Watch implements lease.Watcher.
func (w *Watcher) Watch(ctx context.Context, tell func(lease.Change)) error {
	period := w.Period
	if period <= 0 {
		period = DefaultPeriod
	}
	ticker := time.NewTicker(period)
	defer ticker.Stop()
	var seen lease.Tracker
	for {
		if told, err := w.Ask(ctx); err == nil {
			seen.Look(held(told, &seen), tell)
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// held are the members that live. Of whom nobody knows, what was known holds.
func held(told *Membership, seen *lease.Tracker) []lease.Holder {
	var all []lease.Holder
	for _, n := range told.Nodes {
		switch n.State {
		case alive:
			all = append(all, lease.Holder{Node: n.Name, Incarnation: n.Incarnation})
		case dead:
		default:
			if incarnation, ok := seen.Held(n.Name); ok {
				all = append(all, lease.Holder{Node: n.Name, Incarnation: incarnation})
			}
		}
	}
	return all
}
