package usage

import (
	"errors"
	"math"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/invariants"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// group is the atomic group that applies some events. Its operations are, in order:
//
//   - the guard;
//   - for each new deadline, one that extends its expiry;
//   - if the tenant has erasures, one that requires the subjects' marks to be absent;
//   - one per ID hash;
//   - the expiry of the newest ID hash;
//   - the updates of totals and history.
type group struct {
	events []int
	// repeats maps each event that has the metric and ID of an earlier one to that event.
	repeats   map[int]int
	records   store.FieldList
	marks     store.FieldList
	watched   map[string]bool // the subjects whose tombstones have a watch
	idHashes  []string        // see idList.names
	firstIDOp int             // the position of the operation on idHashes[0]
	deadlines map[metricDay]deadline
	ops       []store.Op
	watches   []store.Watch
	bytes     int
}

// groupBytes is the size after which a group ends, so that it fits in every store and does not delay
// other tenants. It is enough for typicalEvents with subjects, two ID hashes and erasures.
const (
	groupBytes    = limit.BatchBytes * 5 / 4
	typicalEvents = 1000
)

// guardOps is the length of the guard, which makes a group fail from a given log time on. It sets a
// counter that expires at that time, and then requires the counter to exist.
const guardOps = 2

var ifFieldAbsent = &store.Options{If: store.Precondition{Kind: store.IfItemAbsent}}

// newGroup returns a group for the first events.
func (r *request) newGroup(events []int) *group {
	g, tally := r.emptyGroup(), r.newTally()
	firsts := make(map[recordName]int, min(len(events), typicalEvents))
	for n, i := range events {
		g.events = events[:n+1]
		e := &r.events[i]
		field := e.recordField()
		if first, repeated := firsts[field]; repeated {
			g.repeats[i] = first
			continue
		}
		firsts[field] = i
		g.records.Add(field[:], store.Cell{Value: quipu.Int(e.checksum())})
		r.useDeadline(g, r.dayOf(e))
		r.guardSubject(g, e.Subject)
		e.addTo(tally, r.timeOf(e))
		listBytes := len(g.idHashes)*g.records.Size(store.OpInsertFields) + g.marks.Size(store.OpRequireAbsent)
		if g.bytes+listBytes+tally.Bytes() >= groupBytes {
			break
		}
	}
	r.endChecks(g, math.MaxInt64)
	r.addRecords(g)
	r.addExpiry(g)
	g.addTally(tally)
	if invariants.Enabled {
		r.checkGroup(g, g.events)
	}
	return g
}

func (r *request) emptyGroup() *group {
	const typicalOps = 12 // only saves allocations
	g := &group{
		idHashes: r.ids.names(), ops: make([]store.Op, guardOps, typicalOps),
		repeats: make(map[int]int), watched: make(map[string]bool), deadlines: make(map[metricDay]deadline),
	}
	g.watch(r.calendar.Watch())
	return g
}

func (r *request) newTally() *metering.Tally {
	const typicalOps = 6 // only saves allocations
	tally := metering.NewTally(r.calendar, r.cfg)
	tally.Reserve(typicalOps)
	return tally
}

func (g *group) addTally(tally *metering.Tally) {
	g.ops = append(g.ops, tally.Ops()...)
	g.bytes += tally.Bytes()
}

// endChecks completes the operations that fail if r.view is outdated, or from the log time untilMs on.
func (r *request) endChecks(g *group, untilMs int64) {
	r.setGuard(g, untilMs)
	if g.marks.Len() > 0 {
		g.add(g.marks.Op(store.OpRequireAbsent, r.tenant, marksName))
	}
	g.firstIDOp = len(g.ops)
}

// isOutdated reports whether the results of g show that one of its checks or watches has failed.
func (g *group) isOutdated(results []store.Result) bool {
	return errors.Is(metering.Failure(results[:g.firstIDOp]), quipu.ErrPrecondition)
}

func (g *group) add(op store.Op) {
	g.ops = append(g.ops, op)
	g.bytes += store.MaxEncodedOpSize(&op)
}

func (g *group) watch(w store.Watch) {
	g.watches = append(g.watches, w)
	g.bytes += store.MaxEncodedGroupSize(&store.Group{Watches: []store.Watch{w}})
}

// guardSubject makes g fail if an erasure of the subject has begun that r.view does not know.
func (r *request) guardSubject(g *group, subject string) {
	if subject == "" || !r.calendar.HasErasures { // the first erasure changes the calendar
		return
	}
	erasure, marked := r.erasures[subject]
	if !marked {
		mark := erasureMark(subject)
		g.marks.Add(mark[:], store.Cell{})
	} else if !g.watched[subject] {
		g.watched[subject] = true
		g.watch(erasure.watch(r.tenant, subject))
	}
}

// addRecords makes g create its records, which must be absent from all ID hashes.
func (r *request) addRecords(g *group) {
	if len(g.events) == 1 {
		r.addSingleRecord(g, &r.events[g.events[0]])
		return
	}
	g.add(g.records.Op(store.OpInsertFields, r.tenant, g.idHashes[0]))
	for _, older := range g.idHashes[1:] {
		g.add(g.records.Op(store.OpRequireAbsent, r.tenant, older))
	}
}

// addSingleRecord uses operations that, unlike a list, report the record that rejects them. The results
// of g are then enough to decide its event, whatever other requests do.
func (r *request) addSingleRecord(g *group, e *Event) {
	name := e.recordField()
	field := string(name[:])
	g.add(store.Op{
		Kind: store.OpSetField, Tenant: r.tenant, Name: g.idHashes[0], Member: field, Value: quipu.Int(e.checksum()),
		Options: ifFieldAbsent,
	})
	for _, older := range g.idHashes[1:] {
		g.add(store.Op{Kind: store.OpGetField, Tenant: r.tenant, Name: older, Member: field, Options: ifFieldAbsent})
	}
}

// useDeadline makes g depend on a deadline, and keep it from expiring.
func (r *request) useDeadline(g *group, key metricDay) {
	if _, used := g.deadlines[key]; used {
		return
	}
	d := r.deadlines[key]
	g.deadlines[key] = d
	if d.expireAt < key.keepUntil() {
		g.add(r.expireOp(key.deadlineName(), expireAt(key.keepUntil())))
	}
}

// setGuard makes g fail from the given log time on. It fails earlier if one of its deadlines has passed or can have
// expired, or if the cached log time is too old.
func (r *request) setGuard(g *group, until int64) {
	if r.cachedUntil != 0 {
		until = min(until, r.cachedUntil)
	}
	for _, d := range g.deadlines {
		until = min(until, d.value, d.expireAt)
	}
	g.ops[0] = r.guardOp(store.IfAlways, until)
	// Without the later expiry, each short pause in a tenant's events would cost a commit that removes the counter.
	g.ops[1] = r.guardOp(store.IfExists, until+day.Milliseconds())
	g.bytes += guardOps * store.MaxEncodedOpSize(&g.ops[0])
}

// addExpiry makes the newest ID hash outlast the deadlines. It never lowers the expiry, on which other records depend.
func (r *request) addExpiry(g *group) {
	// A late event is kept as long as a current event, so that its retries are also reported as duplicates. The time is
	// rounded up, so that most groups leave the expiry unchanged.
	retained := r.calendar.Now.Truncate(time.Hour).Add(time.Hour + r.cfg.MaxEventAge() + day).UnixMilli()
	for _, d := range g.deadlines {
		retained = max(retained, d.value)
	}
	expiry := expireAt(retained + recordMargin.Milliseconds())
	for _, expiry.Cond = range []store.ExpiryCond{store.ExpiryIfNone, store.ExpiryIfLater} {
		g.add(r.expireOp(g.idHashes[0], expiry))
	}
}

func (r *request) guardOp(condition store.PreconditionKind, expiryMs int64) store.Op {
	options := &store.Options{If: store.Precondition{Kind: condition}, Expiry: expireAt(expiryMs)}
	return store.Op{Kind: store.OpSet, Tenant: r.tenant, Name: guardName, Options: options}
}

func (r *request) expireOp(name string, expiry store.Expiry) store.Op {
	return store.Op{Kind: store.OpExpire, Tenant: r.tenant, Name: name, Options: &store.Options{Expiry: expiry}}
}

func expireAt(ms int64) store.Expiry {
	return store.Expiry{Mode: store.ExpirySet, Absolute: true, Ms: ms}
}
