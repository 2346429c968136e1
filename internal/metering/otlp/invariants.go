package otlp

import (
	"fmt"
	"slices"
	"strings"

	"github.com/quipudb/quipu/internal/store"
)

// These checks run only if invariants.Enabled. They look at the finished operations, and not at how those were built.

// checkGroup checks b.ops, which are about to be committed with the watches.
func (b *batch) checkGroup(watches []store.Watch) {
	type record struct{ name, item string }
	guarded := make(map[record]bool)
	for i := range b.ops {
		op := &b.ops[i]
		if op.Options == nil || !strings.HasPrefix(op.Name, timePrefix) && !strings.HasPrefix(op.Name, slicePrefix) {
			continue
		}
		guarded[record{op.Name, op.Member}] = op.Options.If.Kind != store.IfAlways
		if op.Options.Expiry != (store.Expiry{}) {
			panic(fmt.Sprintf("metering: invariant 3: %q could expire before the horizon has passed it", op.Name))
		}
	}
	horizon, watchesHorizon := b.horizon.Value.Floor(), slices.Contains(watches, b.watchHorizon())
	for i := range b.points {
		p := &b.points[i]
		if p.outcome != Accepted && p.outcome != Baseline {
			continue
		}
		r := record{sliceName(p.time - p.time%sliceLength), p.id}
		if !p.metric.isDelta {
			r = record{name: p.stream.name}
		}
		if !guarded[r] {
			panic(fmt.Sprintf("metering: invariant 1: a point of %q is counted without a precondition on %q", p.metric.name, r))
		}
		if !watchesHorizon || p.time < horizon {
			panic(fmt.Sprintf("metering: invariant 2: a point of %q has the time %d, and the horizon is %d (watched: %t)",
				p.metric.name, p.time, horizon, watchesHorizon))
		}
	}
}

// checkSweep checks that ops delete a stream's or a sender's state only if it is as the sweep has found it, and a set
// of delta points only if all of its time slice is behind the horizon.
func (b *batch) checkSweep(ops []store.Op) {
	lastExpired := sliceName(b.horizon.Value.Floor() - sliceLength)
	for i := range ops {
		switch op := &ops[i]; {
		case op.Kind != store.OpDelete:
		case strings.HasPrefix(op.Name, slicePrefix) && op.Name > lastExpired,
			strings.HasPrefix(op.Name, timePrefix) && (op.Options == nil || op.Options.If.Kind != store.IfRevision):
			panic(fmt.Sprintf("metering: invariant 3: %q is deleted, but may be ahead of the horizon %v",
				op.Name, b.horizon.Value))
		}
	}
}
