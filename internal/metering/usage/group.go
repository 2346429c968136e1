package usage

import (
	"math"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// group is the atomic group that applies some events. Its operations are, in order:
//
//   - the guard;
//   - for each event, one operation per ID hash, and one that extends the expiry of its deadline if that is new;
//   - the expiry of the newest ID hash;
//   - the updates of totals and rollups.
type group struct {
	events []int
	// records has the position of each event's first operation. Events with the same metric and ID share their operations.
	records   []int
	idHashes  []string // see idList.names
	deadlines map[metricDay]deadline
	ops       []store.Op
	watches   []store.Watch
	bytes     int
}

// guardOps is the length of the guard, which makes a group fail from a given log time on. It sets a counter that expires
// at that time, and then requires the counter to exist.
const guardOps = 2

var ifFieldAbsent = &store.Options{If: store.Precondition{Kind: store.IfItemAbsent}}

// newGroup returns a group for the first events. It ends after limit.BatchBytes, so that it fits in every store and
// does not delay other tenants.
func (r *request) newGroup(events []int) *group {
	// These estimates only save allocations.
	const eventsPerGroup, countersPerEvent, sharedOps = 400, 3, 4
	expected := min(len(events), eventsPerGroup)
	g := &group{idHashes: r.ids.names(), deadlines: make(map[metricDay]deadline)}
	g.ops = make([]store.Op, guardOps, expected*(len(g.idHashes)+countersPerEvent)+2*sharedOps)
	tally := metering.NewTally(r.calendar, r.cfg)
	tally.Reserve(expected*countersPerEvent + sharedOps)
	positions := make(map[string]int, expected) // by field

	g.watch(r.calendar.Watch())
	for _, i := range events {
		e := &r.events[i]
		field := e.recordField()
		position, repeated := positions[field]
		if !repeated {
			position = len(g.ops)
			positions[field] = position
			r.addRecord(g, field, e.checksum())
			r.useDeadline(g, r.dayOf(e))
			if r.cachedUntil != 0 && r.calendar.HasErasures && e.Subject != "" {
				g.watch(watchAbsent(r.tenant, tombstoneName(e.Subject)))
			}
			e.addTo(tally, r.timeOf(e))
		}
		g.records = append(g.records, position)
		if g.bytes+tally.Bytes() >= limit.BatchBytes {
			break
		}
	}
	r.setGuard(g)
	r.addExpiry(g)
	g.events = events[:len(g.records)]
	g.ops = append(g.ops, tally.Ops()...)
	g.bytes += tally.Bytes()
	return g
}

func (g *group) add(op store.Op) {
	g.ops = append(g.ops, op)
	g.bytes += store.MaxEncodedOpSize(&op)
}

func (g *group) watch(w store.Watch) {
	g.watches = append(g.watches, w)
	g.bytes += store.MaxEncodedGroupSize(&store.Group{Watches: []store.Watch{w}})
}

// addRecord makes g create a record, which must be absent from all ID hashes.
func (r *request) addRecord(g *group, field string, content int64) {
	g.add(store.Op{
		Kind: store.KindSetField, Tenant: r.tenant, Name: g.idHashes[0], Member: field, Value: quipu.Int(content),
		Options: ifFieldAbsent,
	})
	for _, older := range g.idHashes[1:] {
		g.add(store.Op{Kind: store.KindGetField, Tenant: r.tenant, Name: older, Member: field, Options: ifFieldAbsent})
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

// setGuard makes g fail once one of its deadlines has passed or can have expired, or the cached log time is too old.
func (r *request) setGuard(g *group) {
	until := int64(math.MaxInt64)
	if r.cachedUntil != 0 {
		until = r.cachedUntil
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
	return store.Op{Kind: store.KindSet, Tenant: r.tenant, Name: guardName, Options: options}
}

func (r *request) expireOp(name string, expiry store.Expiry) store.Op {
	return store.Op{Kind: store.KindExpire, Tenant: r.tenant, Name: name, Options: &store.Options{Expiry: expiry}}
}

func expireAt(ms int64) store.Expiry {
	return store.Expiry{Mode: store.ExpirySet, Absolute: true, Ms: ms}
}
