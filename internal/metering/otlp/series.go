package otlp

import (
	"context"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// series is the state of a name that holds a total.
type series struct {
	name  string
	kind  store.NameType
	value quipu.Decimal
	guard store.Precondition // holds while the stored series is unchanged
}

// seriesTable holds the series that a batch may write.
type seriesTable struct {
	series map[string]*series
	unread []*series

	// Buffers for one point.
	targets    []*series
	increments []quipu.Decimal
}

// lookup returns the named series, and schedules a read if it is not in the table.
func (t *seriesTable) lookup(name string) *series {
	s := t.series[name]
	if s == nil {
		s = &series{name: name}
		t.series[name], t.unread = s, append(t.unread, s)
	}
	return s
}

// missingSeries returns the number of series in the table that do not exist.
func (t *seriesTable) missingSeries() (missing int64) {
	for _, s := range t.series {
		if s.kind == store.TypeNone {
			missing++
		}
	}
	return missing
}

// resolve sets t.targets to the series of each output of p at a destination. The element of an output
// that must not be written is nil. It returns the number of series that do not exist.
func (t *seriesTable) resolve(p *point, d destination) (missing int64) {
	t.targets = t.targets[:0]
	for i := range p.outputsAt(d) {
		var s *series
		if output := &p.outputs[i]; p.has(i) {
			if s = t.lookup(p.seriesName(output, d)); output.filled && s.kind != store.TypeCounter {
				s = nil
			} else if s.kind == store.TypeNone {
				missing++
			}
		}
		t.targets = append(t.targets, s)
	}
	return missing
}

// readWithSeries reads the unread series together with ops, and returns the results of ops.
func (b *batch) readWithSeries(ctx context.Context, ops []store.Op) ([]store.Result, error) {
	first := len(ops)
	for _, s := range b.unread {
		ops = append(ops, store.Op{Kind: store.OpStat, Tenant: b.tenant, Name: s.name})
	}
	if len(ops) == 0 {
		return nil, nil
	}
	results := make([]store.Result, len(ops))
	if err := b.cfg.Backend.Read(ctx, ops, results); err != nil {
		return nil, err
	}
	for i := range results {
		if err := results[i].Err(); err != nil {
			return nil, err
		}
	}
	for i, s := range b.unread {
		result := &results[first+i]
		s.kind, s.value, s.guard = result.Type, result.Value, unchanged(result)
	}
	b.unread = nil
	return results[:first], nil
}

// readSet collects reads, each with the place for its result.
type readSet struct {
	ops     []store.Op
	targets []*store.Result
}

func (r *readSet) add(op store.Op, target *store.Result) {
	r.ops, r.targets = append(r.ops, op), append(r.targets, target)
}

func (r *readSet) stat(name string, target *store.Result) {
	r.add(store.Op{Kind: store.OpStat, Name: name}, target)
}

// run does the reads for the tenant of b, together with ops, and returns the results of ops.
func (r *readSet) run(ctx context.Context, b *batch, ops ...store.Op) ([]store.Result, error) {
	for i := range r.ops {
		r.ops[i].Tenant = b.tenant
	}
	results, err := b.readWithSeries(ctx, append(ops, r.ops...))
	if err != nil {
		return nil, err
	}
	for i, target := range r.targets {
		*target = results[len(ops)+i]
	}
	return results[:len(ops)], nil
}

// hasFullRollup reports whether a commit has failed because a rollup of s would exceed 64 bits.
func (b *batch) hasFullRollup(s *series) bool {
	return len(b.full) > 0 && (b.full[s.name] || b.full[metering.MinuteSeries(s.name)])
}

// maxRateSkew is how far a point's time may be from log time without a warning. The current rates of
// the Services page cover five minutes, so a larger skew can hide an outage from them.
const maxRateSkew = 3 * time.Minute

// addIncrements adds b.changes to the series of p, or else to its overflow series. It returns Accepted, or a
// rejection after changing nothing.
func (b *batch) addIncrements(p *point) Outcome {
	destination, missing, found := b.chooseDestination(p)
	if !found {
		return SeriesLimit
	}
	b.increments = b.increments[:0]
	var below int64 // the value of the highest existing bucket so far
	for i, s := range b.targets {
		var increment quipu.Decimal
		if source := p.outputs[i].source; source != noSource {
			increment = b.changes[source].increment
		}
		ok := s == nil || !b.hasFullRollup(s) && (s.kind == store.TypeNone || s.kind == store.TypeCounter)
		if s != nil && ok && i >= firstBucketSample {
			if i == len(b.targets)-1 {
				below = b.targets[countSample].value.Floor()
			}
			if s.kind == store.TypeNone { // a new bucket starts with the observations that are certain to be in it
				increment, ok = increment.Add(quipu.Int(below))
			} else {
				below = s.value.Floor()
			}
		}
		if s != nil && ok {
			_, ok = s.value.Add(increment)
		}
		if !ok {
			return Conflict
		}
		b.increments = append(b.increments, increment)
	}
	b.useCapacity(destination)
	p.warnings[Overflow] = destination != ownSeries
	if len(b.targets) > firstBucketSample {
		b.useUnion(p, missing > 0)
	}
	if missing == 0 && !hasIncrement(b.changes) {
		return Accepted
	}
	at := time.Unix(0, p.time)
	if p.metric.convention != nil && hasIncrement(b.changes) {
		p.warnings[ClockSkew] = time.Duration(b.now-p.time).Abs() > maxRateSkew
	}
	// A sender cannot correct a rejected point, so it counts in the first open hour.
	if at.Before(b.calendar.ClosedBefore) {
		at = b.calendar.ClosedBefore
	}
	// All series of a histogram are written, even with 0, so that they appear and become idle together.
	for i, s := range b.targets {
		if s == nil {
			continue
		}
		increment := b.increments[i]
		s.kind = store.TypeCounter
		s.value, _ = s.value.Add(increment)
		b.tally.Add(s.name, increment)
		if hasHistory(i) && increment.Sign() != 0 {
			b.tally.AddHistory(s.name, at, increment)
		}
	}
	return Accepted
}
