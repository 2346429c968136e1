package usage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// Recorder records events. It is safe for concurrent use.
type Recorder struct {
	backend metering.Backend
	cfg     *metering.Config
	cache   *cache
}

// NewRecorder returns a recorder for all tenants of a backend.
func NewRecorder(b metering.Backend, cfg *metering.Config) *Recorder {
	return &Recorder{backend: b, cfg: cfg, cache: newCache()}
}

// Record applies events in order, and returns the status of each. The batch as a whole is not atomic.
//
// An error has the outcome "unknown" if some of the events may have been accepted. Repeating the call is always safe.
// A repeated call skips the accepted events, so a batch can take several calls if ctx is too short for it.
func (rec *Recorder) Record(ctx context.Context, tenant string, events []Event) ([]Status, error) {
	return rec.newRequest(tenant, events).finish(ctx)
}

// Backfill is like Record, but has the age limit [metering.Config.MaxBackfillAge]. Every event must have a time.
//
// It counts no event twice, however late it is repeated. Every day that ever had events of a metric has a deadline,
// which never changes and which their records outlast. A backfill obeys that deadline like any other request.
func (rec *Recorder) Backfill(ctx context.Context, tenant string, events []Event) ([]Status, error) {
	if i := slices.IndexFunc(events, func(e Event) bool { return e.Time == nil }); i >= 0 {
		err := quipu.Invalid("time", "is required in a backfill")
		err.Field, err.Message = fmt.Sprintf("events/%d/time", i), fmt.Sprintf("event %d: %s", i, err.Message)
		return nil, err
	}
	r := rec.newRequest(tenant, events)
	r.isBackfill = true
	return r.finish(ctx)
}

// finish decides the remaining events, and returns the results of Record.
func (r *request) finish(ctx context.Context) ([]Status, error) {
	if err := r.run(ctx); err != nil {
		if slices.Contains(r.statuses, Accepted) {
			const message = "some of the events were accepted, and it is safe to send all of them again; the next part failed"
			err = &quipu.Error{Code: quipu.CodeUnknown, Message: message, Cause: err}
		}
		return nil, err
	}
	return r.statuses, nil
}

// request holds the state of one call to Record or Backfill. Its methods identify events by index.
type request struct {
	*Recorder
	view
	tenant   string
	events   []Event
	statuses []Status

	isBackfill bool
}

func (rec *Recorder) newRequest(tenant string, events []Event) *request {
	return &request{Recorder: rec, tenant: tenant, events: events, statuses: make([]Status, len(events))}
}

// view is the stored state from which one attempt builds its groups.
type view struct {
	calendar *metering.Calendar
	ids      idList
	// months is read only if an event is dated before the current month. Such events are rare, except in a backfill.
	months    []metering.StoredMonth
	hasMonths bool
	deadlines map[metricDay]deadline
	erasures  map[string]erasure // the result of readErasures; nil if the view is from the cache
	// cachedUntil is 0 unless the view is from the cache. It is the log time, in Unix milliseconds, at
	// which it is too old.
	cachedUntil int64
}

// run decides the events that have no status yet.
func (r *request) run(ctx context.Context) error {
	all := r.undecidedOf(r.allEvents())
	if r.loadFromCache() {
		if err := r.commitAll(ctx, all); !errors.Is(err, errOutdated) {
			return err
		}
	}
	commit := r.commitAll
	return retryIfOutdated(func() error {
		pending := r.undecidedOf(all)
		if err := r.load(ctx, pending); err != nil {
			return err
		}
		if err := r.check(ctx, pending); err != nil {
			return err
		}
		err := commit(ctx, r.undecidedOf(pending))
		if r.calendar.HasErasures {
			// Further erasures could keep failing a shared group, and with it other subjects' events.
			commit = r.commitEach
		}
		return err
	})
}

// load sets r.view from the store. It writes nothing if all of the events are rejected for their time.
func (r *request) load(ctx context.Context, events []int) error {
	calendar, err := metering.ReadCalendar(ctx, r.backend, r.cfg, r.tenant)
	if err != nil {
		return err
	}
	readAt := r.cache.now()
	r.view = view{calendar: calendar, deadlines: make(map[metricDay]deadline)}
	if r.hasMonths = r.needsMonths(); r.hasMonths {
		if r.months, err = metering.ReadMonths(ctx, r.backend, calendar); err != nil {
			return err
		}
	}
	for _, i := range events {
		if e := &r.events[i]; r.checkTime(e) == undecided {
			r.deadlines[r.dayOf(e)] = deadline{}
		}
	}
	if err := r.loadDeadlinesAndIDs(ctx); err != nil {
		return err
	}
	switch {
	case len(r.deadlines) == 0:
		return nil
	case !calendar.IsWritable():
		_, err = metering.FixCalendar(ctx, r.backend, r.cfg, r.tenant)
	case r.ids.needsRotation(calendar.Now, r.cfg.MaxEventAge()):
		err = r.ids.rotate(ctx, r.backend, calendar)
	default:
		if err := r.createDeadlines(ctx, r.deadlines, unusedDeadlineTTL); err != nil {
			return err
		}
		r.saveToCache(readAt)
		return nil
	}
	if err != nil {
		return err
	}
	return errOutdated
}

// loadDeadlinesAndIDs sets the values of r.deadlines, and r.ids, with one read.
func (r *request) loadDeadlinesAndIDs(ctx context.Context) error {
	days := slices.Collect(maps.Keys(r.deadlines))
	reads := make([]store.Op, len(days))
	for i, key := range days {
		reads[i] = key.readOp(r.tenant)
	}
	results, err := metering.ReadAll(ctx, r.backend, append(reads, idListReads(r.calendar)...)...)
	if err != nil {
		return err
	}
	for i, key := range days {
		r.deadlines[key] = deadlineOf(&results[i])
	}
	r.ids = parseIDList(results[len(days):])
	return nil
}

// A commitStage says what commitAll has done about duplicates before it commits a group.
type commitStage int

const (
	beforeLookup commitStage = iota // no records have been looked up
	secondTry                       // the previous group was rejected, and its duplicates have been removed
	afterLookup                     // the records of all events were looked up once, before an earlier group
)

// commitAll decides the pending events, one group at a time.
//
// The usual cause of a rejected group is a duplicate. So it looks up the records, and tries a second group without the
// duplicates. If that fails too, or if there is another cause, each event gets its own group. The lookup only saves
// work: the preconditions of a group prevent double counting.
//
// If a retry spent a commit on each group of duplicates, it would time out at the same place as the attempt before it.
// So the first lookup covers all remaining events.
func (r *request) commitAll(ctx context.Context, pending []int) error {
	stage := beforeLookup
	for len(pending) > 0 {
		g := r.newGroup(pending)
		results, failure := metering.Commit(ctx, r.backend, g.ops, g.watches...)
		_, err := r.decide(g, results)
		if err != nil {
			return err
		}
		switch {
		case stage == secondTry:
			stage = afterLookup
			err = r.commitEach(ctx, r.undecidedOf(g.events))
		case !errors.Is(failure, quipu.ErrPrecondition):
			err = r.commitEach(ctx, r.undecidedOf(g.events))
		case stage == beforeLookup:
			stage = secondTry
			err = r.decideRetries(ctx, r.undecidedOf(pending))
		default:
			stage = secondTry
			err = r.decideRetries(ctx, r.undecidedOf(g.events))
		}
		if err != nil {
			return err
		}
		pending = r.undecidedOf(pending)
	}
	return nil
}

// check decides those of the events that must not be committed because of their time, and sets r.erasures.
func (r *request) check(ctx context.Context, events []int) error {
	rejected := make(map[int]Status) // by event
	var subjects []string
	for _, i := range events {
		e := &r.events[i]
		status := r.checkTime(e)
		if status != undecided {
			rejected[i] = status
		}
		if status == undecided || status == Closed {
			subjects = append(subjects, e.Subject)
		}
	}
	erasures, err := readErasures(ctx, r.backend, r.calendar, subjects)
	if err != nil {
		return err
	}
	r.erasures = erasures
	for _, i := range events {
		switch e := &r.events[i]; {
		case rejected[i] != undecided && rejected[i] != Closed:
		case erasures[e.Subject].covers(r.timeOf(e)): // the advice for Closed would bring the subject back
			rejected[i] = Erased
		case rejected[i] == undecided && r.deadlines[r.dayOf(e)].hasPassed(r.calendar.Now):
			rejected[i] = PastDeadline
		}
	}
	return r.rejectUnlessRetries(ctx, rejected)
}

func (r *request) allEvents() []int {
	all := make([]int, len(r.events))
	for i := range all {
		all[i] = i
	}
	return all
}

func (r *request) undecidedOf(events []int) (rest []int) {
	for _, i := range events {
		if r.statuses[i] == undecided {
			rest = append(rest, i)
		}
	}
	return rest
}

func (r *request) timeOf(e *Event) time.Time {
	if e.Time == nil {
		return r.calendar.Now
	}
	return *e.Time
}

func (r *request) dayOf(e *Event) metricDay {
	return metricDay{e.metric(), r.timeOf(e).Truncate(day).UnixMilli()}
}

func (r *request) checkTime(e *Event) Status {
	switch t, now := r.timeOf(e), r.calendar.Now; {
	case !r.isBackfill && t.Before(now.Add(-r.cfg.MaxEventAge())):
		return TooOld
	case r.isBackfill && t.Before(now.Add(-r.cfg.MaxBackfillAge())):
		return TooOldToBackfill
	case t.After(now.Add(limit.EventFuture)):
		return TooNew
	case t.Before(r.calendar.ClosedBefore):
		return Closed
	case r.hasExpired(t):
		return Expired
	}
	return undecided
}

// needsMonths reports whether an event's month has ended, and so can have expired.
func (r *request) needsMonths() bool {
	start, _ := metering.Month.Period(r.calendar.Now, r.calendar.Location)
	return slices.ContainsFunc(r.events, func(e Event) bool { return r.timeOf(&e).Before(start) })
}

func (r *request) hasExpired(t time.Time) bool {
	return slices.ContainsFunc(r.months, func(m metering.StoredMonth) bool {
		return m.Expired(metering.Day, r.calendar.Now) && !t.Before(m.Start) && t.Before(m.End)
	})
}

// rejectUnlessRetries gives each event its status from rejected, unless it has a record.
func (r *request) rejectUnlessRetries(ctx context.Context, rejected map[int]Status) error {
	events := slices.Collect(maps.Keys(rejected))
	if err := r.decideRetries(ctx, events); err != nil {
		return err
	}
	var unproven []int
	for _, i := range r.undecidedOf(events) {
		r.statuses[i] = rejected[i]
		if rejected[i] == Closed || rejected[i] == Erased {
			unproven = append(unproven, i)
		}
	}
	err := r.checkNeverCounted(ctx, unproven)
	if err != nil { // a Sharer passes statuses on even after an error
		for _, i := range unproven {
			r.statuses[i] = undecided
		}
	}
	return err
}

// checkNeverCounted gives the status PastDeadline to each event whose record may have expired.
//
// Closed and Erased tell the sender that the event was never counted, so it may send it with another
// time. A missing record proves that only until the deadline. The sender may also have acted on an
// earlier such rejection, so those have a deadline too.
func (r *request) checkNeverCounted(ctx context.Context, events []int) error {
	var reads []store.Op
	for _, i := range events {
		key := r.dayOf(&r.events[i])
		reads = append(reads, key.readOp(r.tenant), key.ofRejections().readOp(r.tenant))
	}
	results, err := metering.ReadAll(ctx, r.backend, reads...)
	if err != nil {
		return err
	}
	hasPassed := func(d *store.Result) bool { return d.Existed && deadlineOf(d).hasPassed(time.UnixMilli(d.Now)) }
	needed := make(map[metricDay]deadline)
	for j, i := range events {
		ofMetric, ofRejections := &results[2*j], &results[2*j+1]
		if hasPassed(ofMetric) || hasPassed(ofRejections) {
			r.statuses[i] = PastDeadline
		} else {
			needed[r.dayOf(&r.events[i]).ofRejections()] = deadlineOf(ofRejections)
		}
	}
	return r.createDeadlines(ctx, needed, limit.MaxEventAge+2*day)
}

// decideRetries reads the records of events, and decides each event that has one.
func (r *request) decideRetries(ctx context.Context, events []int) error {
	hashes := r.ids.names()
	reads := make([]store.Op, 0, len(events)*len(hashes))
	for _, i := range events {
		field := r.events[i].recordField()
		for _, name := range hashes {
			reads = append(reads, store.Op{Kind: store.OpGetField, Tenant: r.tenant, Name: name, Member: string(field[:])})
		}
	}
	results, err := metering.ReadAll(ctx, r.backend, reads...)
	if err != nil {
		return err
	}
	for j, i := range events {
		r.decideRetry(i, results[j*len(hashes):][:len(hashes)])
	}
	return nil
}

// decideRetry decides an event if it has a record. results are those of operations on its field in the ID hashes.
func (r *request) decideRetry(event int, results []store.Result) {
	for i := range results {
		if checksum := results[i].Value.Floor(); checksum != 0 {
			r.statuses[event] = r.events[event].retryStatus(checksum)
		}
	}
}

// errOutdated means that what was read must be read again, for example because a watch or the guard has failed.
var errOutdated = errors.New("outdated")

// maxAttempts limits how often a request can be outdated. It then fails with errBusy.
const maxAttempts = 10

var errBusy = &quipu.Error{
	Code: quipu.CodeBusy, Message: "other requests kept closing periods or erasing subjects; retry this one",
}

// retryIfOutdated calls attempt again, a few times, while it returns errOutdated.
func retryIfOutdated(attempt func() error) error {
	for range maxAttempts {
		if err := attempt(); !errors.Is(err, errOutdated) {
			return err
		}
	}
	return errBusy
}

// commitEach decides events with one group each. It continues after an outdated group.
func (r *request) commitEach(ctx context.Context, events []int) error {
	var outdated error
	for len(events) > 0 {
		var built []*group
		var groups []store.Group
		var ops []store.Op
		for bytes := 0; len(built) < len(events) && bytes < limit.BatchBytes; {
			g := r.newGroup(events[len(built):][:1])
			groups = append(groups, store.Group{First: len(ops), Count: len(g.ops), AllOrNothing: true, Watches: g.watches})
			built = append(built, g)
			ops = append(ops, g.ops...)
			bytes += g.bytes
		}
		results := make([]store.Result, len(ops))
		r.backend.Do(ctx, ops, groups, results)

		var failure error
		for i, g := range built { // continues after an error, because Record must see every accepted event
			rejection, err := r.decide(g, results[groups[i].First:][:len(g.ops)])
			if event := g.events[0]; r.statuses[event] == undecided {
				r.statuses[event] = rejection
			}
			if errors.Is(err, errOutdated) {
				outdated = err
			} else if failure == nil || errors.Is(err, quipu.ErrUnknown) {
				failure = err
			}
		}
		if failure != nil {
			return failure
		}
		events = events[len(built):]
	}
	return outdated
}

// decide sets the statuses that follow from the results of g. If one of the events made the group fail, it returns
// the status that this event gets unless it is a duplicate. An error concerns the whole request.
func (r *request) decide(g *group, results []store.Result) (rejection Status, err error) {
	var failure *quipu.Error
	if !errors.As(metering.Failure(results), &failure) {
		for _, i := range g.events {
			r.statuses[i] = Accepted
		}
		for i, first := range g.repeats {
			r.statuses[i] = r.events[i].retryStatus(r.events[first].checksum())
		}
		return undecided, nil
	}
	if g.isOutdated(results) {
		return undecided, errOutdated
	}
	rejection, ok := rejections[failure.Code]
	if !ok {
		return undecided, failure
	}
	if len(g.events) == 1 {
		r.decideRetry(g.events[0], results[g.firstIDOp:][:len(g.idHashes)])
	}
	return rejection, nil
}
