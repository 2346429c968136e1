package usage

import (
	"fmt"
	"math/big"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/naming"
	"github.com/quipudb/quipu/internal/store"
)

// These checks run only if invariants.Enabled. They look at the finished operations, and not at how those were built.

// checkGroup checks a group that is about to be committed. If it is applied, it accepts the events.
func (r *request) checkGroup(g *group, events []int) {
	events = slices.DeleteFunc(slices.Clone(events), func(i int) bool {
		_, isRepeat := g.repeats[i]
		return isRepeat
	})
	r.checkRecordsRequired(g, len(events))
	r.checkTimes(g, events)
	r.checkAmounts(g, events)
}

// checkRecordsRequired checks that g requires a record for each of its n events to be absent from every ID hash.
func (r *request) checkRecordsRequired(g *group, n int) {
	required := make(map[string]int)
	for i := range g.ops {
		switch op := &g.ops[i]; {
		case op.Kind == store.OpInsertFields, op.Kind == store.OpRequireAbsent:
			required[op.Name] += g.records.Len()
		case op.Options == ifFieldAbsent:
			required[op.Name]++
		}
	}
	for _, name := range r.ids.names() {
		if required[name] != n {
			panic(fmt.Sprintf("metering: invariant 1: a group of %d events requires %d records to be absent from %q",
				n, required[name], name))
		}
	}
}

// checkTimes compares the events' deadlines with the guard and with the expiry of their records, and their times with
// the closing time.
func (r *request) checkTimes(g *group, events []int) {
	guardedUntil := g.ops[0].Options.Expiry.Ms
	var keptUntil int64
	for i := range g.ops {
		if op := &g.ops[i]; op.Kind == store.OpExpire && op.Name == idHashName(r.ids.newest) {
			keptUntil = op.Options.Expiry.Ms
		}
	}
	watchesCalendar := slices.Contains(g.watches, r.calendar.Watch())
	for _, i := range events {
		e := &r.events[i]
		switch deadline := r.deadlines[r.dayOf(e)].value; {
		case guardedUntil > deadline:
			panic(fmt.Sprintf("metering: invariant 2: event %q has the deadline %d, but may be committed until %d",
				e.ID, deadline, guardedUntil))
		case keptUntil <= deadline:
			panic(fmt.Sprintf("metering: invariant 3: event %q has the deadline %d, but its record expires at %d",
				e.ID, deadline, keptUntil))
		case !watchesCalendar || r.timeOf(e).Before(r.calendar.ClosedBefore):
			panic(fmt.Sprintf("metering: invariant 6: event %q is dated %v, and usage is closed before %v (watched: %t)",
				e.ID, r.timeOf(e), r.calendar.ClosedBefore, watchesCalendar))
		}
	}
}

// checkAmounts checks that g adds the values of the events to their totals, hours and days, and to no others.
func (r *request) checkAmounts(g *group, events []int) {
	type counter struct {
		series string
		step   metering.Step // 0 for the total
		start  time.Time
	}
	missing := make(map[counter]*big.Rat) // a sum can exceed the range of a decimal
	add := func(c counter, value quipu.Decimal, sign int64) {
		if missing[c] == nil {
			missing[c] = new(big.Rat)
		}
		exact, _ := new(big.Rat).SetString(value.String())
		missing[c].Add(missing[c], exact.Mul(exact, big.NewRat(sign, 1)))
	}
	steps := metering.RollupSteps(store.TypeCounter)
	for _, i := range events {
		e := &r.events[i]
		if e.Item != "" {
			continue
		}
		add(counter{series: e.Series}, e.Value, 1)
		for _, step := range steps {
			start, _ := step.Period(r.timeOf(e), r.calendar.Location)
			add(counter{e.Series, step, start.UTC()}, e.Value, 1)
		}
	}
	for i := range g.ops {
		op := &g.ops[i]
		switch rollup, isRollup := metering.ParseRollup(op.Name); {
		case op.Kind != store.OpAdd:
		case !naming.IsHidden(op.Name):
			add(counter{series: op.Name}, op.Value, -1)
		case isRollup && !rollup.OfService && slices.Contains(steps, rollup.Step):
			add(counter{rollup.Metric + rollup.Labels, rollup.Step, rollup.Start}, op.Value, -1)
		}
	}
	for c, amount := range missing {
		if amount.Sign() != 0 {
			panic(fmt.Sprintf("metering: invariant 5: the events and the adds of %q differ by %s (step %d, start %v)",
				c.series, amount.RatString(), c.step, c.start))
		}
	}
}
