package usage

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/invariants"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
)

// Attachment is events that commit together with a quota request. Either all of them are counted, or none.
//
// For each attempt, the sender calls Prepare, and commits the operations in an atomic group after the request's own. If
// that group is not applied, it calls Explain. An Attachment is not safe for concurrent use.
type Attachment struct {
	*request
	group    *group
	starts   []int // for each event, the position of its first operation in group
	outdated int   // the number of groups that were outdated
}

// Rejection is the error for an event of an Attachment that cannot be counted, or was counted earlier. It matches
// quipu.ErrEventRejected.
type Rejection struct {
	Index  int
	Series string
	Status Status
}

func (r *Rejection) Error() string { return r.Unwrap().Error() }

// Unwrap returns a *quipu.Error whose Field names the event.
func (r *Rejection) Unwrap() error {
	return &quipu.Error{
		Code: quipu.CodeEventRejected, Field: fmt.Sprint("events/", r.Index),
		Message: fmt.Sprintf("event %d was rejected (%v), so nothing was applied", r.Index, r.Status),
	}
}

// ValidateAttached returns a *quipu.Error that names the invalid field, unless valid events can form an Attachment.
func ValidateAttached(events []Event) error {
	if len(events) > limit.EventsPerQuotaRequest {
		return quipu.Invalid("events", "has %d entries: the limit is %d", len(events), limit.EventsPerQuotaRequest)
	}
	for i := range events {
		isSame := func(e Event) bool { return e.ID == events[i].ID && e.metric() == events[i].metric() }
		if first := slices.IndexFunc(events, isSame); first < i {
			return quipu.Invalid(fmt.Sprintf("events/%d/id", i),
				"is also that of event %d, which has the same name; give each its own ID", first)
		}
	}
	return nil
}

// Hash identifies a list of events with their contents. It is 0 only if there are none. Hashes are stored, so the
// result must never change.
func Hash(events []Event) uint64 {
	if len(events) == 0 {
		return 0
	}
	data := make([]byte, 0, 128)
	for i := range events {
		field := events[i].recordField()
		data = append(data, field[:]...)
		data = binary.BigEndian.AppendUint64(data, uint64(events[i].checksum()))
	}
	return cmp.Or(xxhash.Sum64(data), 1)
}

// Attach returns an attachment for one or more events that have passed ValidateAttached.
func (rec *Recorder) Attach(tenant string, events []Event) *Attachment {
	return &Attachment{request: rec.newRequest(tenant, events)}
}

// Prepare returns the operations and the watches for one attempt. The error is a *Rejection if one is certain without
// a commit. ctx can have a deadline from pool.WithDeadline.
func (a *Attachment) Prepare(ctx context.Context) ([]store.Op, []store.Watch, error) {
	if err := a.rejection(); err != nil {
		return nil, nil, err
	}
	if a.outdated > 0 || !a.loadFromCache() {
		if err := a.loadAndCheck(ctx); err != nil {
			return nil, nil, err
		}
	}
	a.buildGroup()
	return a.group.ops, a.group.watches, nil
}

func (a *Attachment) loadAndCheck(ctx context.Context) error {
	ctx, cancel := pool.WithTimer(ctx)
	defer cancel()
	all := a.allEvents()
	if err := retryIfOutdated(func() error { return a.load(ctx, all) }); err != nil {
		return err
	}
	if err := a.check(ctx, all); err != nil {
		return err
	}
	if rest := a.undecidedOf(all); len(rest) < len(all) {
		// No group will be sent that could find a duplicate among the other events.
		if err := a.decideRetries(ctx, rest); err != nil {
			return err
		}
	}
	return a.rejection()
}

// buildGroup is like newGroup, but the events share no operations. A rejected operation thus identifies its event.
func (a *Attachment) buildGroup() {
	g := a.emptyGroup()
	for i := range a.events {
		a.useDeadline(g, a.dayOf(&a.events[i]))
		a.guardSubject(g, a.events[i].Subject)
	}
	// The quotas count at the time of the commit. An event without a time must not be billed in an earlier period.
	_, hourEnd := metering.Hour.Period(a.calendar.Now, a.calendar.Location)
	a.endChecks(g, hourEnd.UnixMilli())

	a.group, a.starts = g, a.starts[:0]
	for i := range a.events {
		e, tally := &a.events[i], a.newTally()
		a.starts = append(a.starts, len(g.ops))
		a.addSingleRecord(g, e)
		e.addTo(tally, a.timeOf(e))
		g.addTally(tally)
	}
	a.addExpiry(g)
	if invariants.Enabled {
		a.checkGroup(g, a.allEvents())
	}
}

// Explain takes the results of the operations from Prepare, after the store has rejected their group. If the group was
// only outdated, the sender must try again. Otherwise the error is a *Rejection, another failure of the operations, or
// nil if the events were not at fault.
func (a *Attachment) Explain(results []store.Result) (tryAgain bool, err error) {
	if a.group.isOutdated(results) {
		if a.outdated++; a.outdated == maxAttempts {
			return false, errBusy
		}
		return true, nil
	}
	failed := slices.IndexFunc(results, func(r store.Result) bool { return r.Code != quipu.CodeAborted })
	for i, start := range a.starts {
		isOwn := failed >= start && (i == len(a.starts)-1 || failed < a.starts[i+1])
		if isOwn {
			a.statuses[i] = rejections[results[failed].Code]
		}
		a.decideRetry(i, results[start:][:len(a.group.idHashes)]) // even an aborted operation reports its record
	}
	if err := a.rejection(); err != nil {
		return false, err
	}
	return false, metering.Failure(results)
}

// rejection returns a *Rejection if any event has a status. It prefers a duplicate, which shows that the request may
// have been applied before.
func (a *Attachment) rejection() error {
	i := slices.Index(a.statuses, Duplicate)
	if i < 0 {
		i = slices.IndexFunc(a.statuses, func(s Status) bool { return s != undecided })
	}
	if i < 0 {
		return nil
	}
	return &Rejection{Index: i, Series: a.events[i].Series, Status: a.statuses[i]}
}
