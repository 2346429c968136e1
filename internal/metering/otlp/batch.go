package otlp

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// groupBytes is the space for points in an atomic group. The rest is for watches and the tenant's own records.
const groupBytes = limit.ShardBatchBytes - 8<<10

var withOptions = store.MaxEncodedOpSize(&store.Op{Options: new(store.Options)})

// maxStateOpBytes bounds the encoded size of an operation on a stream or a delta point.
func maxStateOpBytes(tenant string) int {
	const nameAndItemBytes = 66
	return withOptions + len(tenant) + nameAndItemBytes
}

// maxEncodedBytes bounds the encoded size that the last of points adds to an atomic group.
func maxEncodedBytes(tenant string, points []point) int {
	const longerName = 36 // the extra length of an overflow series' name, or of a rollup's name
	p, previous := &points[len(points)-1], &point{metric: &metric{}}
	if len(points) > 1 {
		previous = &points[len(points)-2]
	}
	size, stateOps := 0, 1
	for i := range p.outputs {
		opBytes := withOptions + len(tenant) + len(p.outputs[i].name) + longerName
		size += opBytes
		if hasHistory(i) {
			size += p.metric.hiddenOpsPerSeries() * (opBytes + longerName)
		}
	}
	if p.hasBuckets() { // see useUnion
		size += len(tenant) + len(p.samples[countSample].name) + longerName
		if p.metric != previous.metric {
			stateOps += 2
		}
	}
	if !p.metric.isDelta {
		stateOps += len(p.samples)
	}
	switch { // see senderOps
	case p.metric.isDelta || p.start == 0:
	case p.metric.resource != previous.metric.resource || previous.metric.isDelta || previous.start == 0:
		stateOps += 3
	case p.start != previous.start:
		stateOps++
	}
	return size + stateOps*maxStateOpBytes(tenant)
}

// batch commits points as one atomic group. An attempt reads the state, plans the operations and commits them. It is
// repeated if a concurrent write has changed the state. It may drop points from the end, which need another batch.
type batch struct {
	*Receiver
	tenant  string
	request *Request
	points  []point
	// full holds the series whose rollups would overflow. Only a failed commit reveals them.
	full map[string]bool
	// readHashes is false at first, because duplicates are rare and the commit detects them.
	readHashes bool
	attempt
}

// attempt holds the state that a batch has read, with the effects of the points that it has planned so far.
type attempt struct {
	calendar                     *metering.Calendar
	now                          int64
	horizon, mark, sweepPosition store.Result
	streamCount                  int64
	senders                      map[string]*sender // by ID
	unions                       map[string]*union  // by metric name
	counted                      map[string]bool    // for delta points, by point.id
	seriesTable
	capacity      capacity
	allowanceFull bool // a point did not get an overflow series of its service

	newStreams  int64
	firstPoints []*point // those that start a stream after the horizon, and count in full
	tally       *metering.Tally
	ops         []store.Op
	watches     []store.Watch

	slice     int64 // the start of the time slice that sliceName is for
	sliceName string
	changes   []change // a buffer for one point
}

// maxAttempts bounds the retries of a batch. Each failed attempt means that another write has succeeded.
const maxAttempts = 64

var errRetry = errors.New("the state has changed")

func (b *batch) run(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, b.cfg.Deadline)
	defer cancel()
	for range maxAttempts {
		err := b.try(ctx)
		if err == nil {
			b.logFailure("check for shared start times", b.warnOfSharedStarts(ctx))
			b.logFailure("delete expired state", b.sweep(ctx))
			return nil
		}
		if !errors.Is(err, errRetry) && !errors.Is(err, quipu.ErrPrecondition) {
			return err
		}
		b.readHashes = true
	}
	return &quipu.Error{
		Code: quipu.CodeBusy, Message: "too many concurrent requests write the same streams; nothing was applied",
	}
}

// logFailure logs the error of a task that follows the commit. The sender has no use for that error,
// because its points are counted. A conflict with a concurrent write is not a failure.
func (b *batch) logFailure(task string, err error) {
	if err == nil || errors.Is(err, quipu.ErrPrecondition) {
		return
	}
	if b.logLimiter.Allow(b.cfg.Now(), b.tenant, task) {
		b.cfg.Logger.Warn("OTLP maintenance failed", "tenant", b.tenant, "task", task, "error", err)
	}
}

func (b *batch) try(ctx context.Context) (err error) {
	b.attempt = attempt{}
	if b.calendar, err = metering.ReadCalendar(ctx, b.cfg.Backend, &b.cfg.Metering, b.tenant); err != nil {
		return err
	}
	if err := b.read(ctx); err != nil {
		return err
	}
	if ops := b.horizonOps(); ops != nil {
		return b.prepare(ctx, ops)
	}
	if !b.calendar.Fixed && slices.ContainsFunc(b.points, func(p point) bool { return b.checkTime(&p) == Accepted }) {
		if b.calendar, err = metering.FixCalendar(ctx, b.cfg.Backend, &b.cfg.Metering, b.tenant); err != nil {
			return err
		}
	}
	for _, read := range []func(context.Context) error{b.readSenders, b.fillBuckets, b.readCapacity} {
		if err := read(ctx); err != nil {
			return err
		}
	}
	b.tally = metering.NewTally(b.calendar, &b.cfg.Metering)
	counters := len(b.series)
	for i := range b.points {
		counters += b.points[i].maxRollups()
	}
	b.tally.Reserve(counters)
	for i := range b.points {
		p := &b.points[i]
		if i > len(b.points)/2 && p.stream != nil && !p.stream.known && p.mayBeNew() && !p.joinsRunningProcess() {
			b.points = b.points[:i] // the next batch may have the streams that continue
			break
		}
		p.outcome = b.plan(p)
		p.warnings[AnonymousDuplicate] = p.outcome == Duplicate && !p.metric.resource.hasInstanceID &&
			p.samples[countSample].value.Sign() > 0
		if p.metric.isDelta && p.outcome >= SeriesLimit && !b.readHashes {
			return errRetry // the point may be a duplicate, which is not a rejection
		}
	}
	if b.allowanceFull && b.reclaims.Allow(b.cfg.Now(), b.tenant, "") {
		return b.reclaimAllowance(ctx)
	}
	if ops := b.unionOps(); ops != nil {
		return b.prepare(ctx, ops)
	}
	return b.commit(ctx)
}

// prepare commits operations that must precede the batch. If it succeeds, it returns errRetry.
func (b *batch) prepare(ctx context.Context, ops []store.Op) error {
	_, err := metering.Commit(ctx, b.cfg.Backend, ops)
	if err != nil {
		return err
	}
	return errRetry
}

// maxOps estimates the number of operations in the read, and in the commit.
func (b *batch) maxOps() int {
	n := 8
	for i := range b.points {
		p := &b.points[i]
		n += 1 + len(p.samples) + p.maxRollups()
		if !p.metric.isDelta {
			n += len(p.samples)
		}
	}
	return n
}

// read loads the state of the tenant, the points and their series, as of one point in time.
func (b *batch) read(ctx context.Context) error {
	ops := make([]store.Op, 0, b.maxOps())
	b.ops = ops // the commit reuses the memory
	stat := func(name string) { ops = append(ops, store.Op{Kind: store.OpStat, Tenant: b.tenant, Name: name}) }
	var reads readSet
	var streamCount store.Result
	reads.stat(horizonName, &b.horizon)
	reads.stat(markName, &b.mark)
	reads.stat(sweepName, &b.sweepPosition)
	reads.stat(streamsName, &streamCount)
	b.counted = make(map[string]bool, len(b.points))
	b.series = make(map[string]*series, len(b.points)*len(b.points[0].samples))
	b.senders, b.unions = make(map[string]*sender), make(map[string]*union)
	var streams []*stream
	byID := make(map[string]*stream, len(b.points))
	for i := range b.points {
		p := &b.points[i]
		p.outputs = p.samples
		for _, w := range []Warning{BoundLimit, UnverifiedStart, Overflow, ClockSkew} {
			p.warnings[w] = false // an earlier attempt may have set it
		}
		b.resolve(p, p.preferred)
		if name := p.metric.name; p.hasBuckets() && b.unions[name] == nil {
			u := &union{name: unionPrefix + strconv.FormatUint(xxhash.Sum64String(name), 16)}
			b.unions[name] = u
			reads.stat(u.name, &u.header)
		}
		if p.metric.isDelta {
			continue
		}
		s := byID[p.id]
		if s == nil {
			s = b.newStream(p, &reads)
			byID[p.id], streams = s, append(streams, s)
		}
		p.stream = s
		for j := len(s.values); j < len(p.samples); j++ { // the points of a stream can have different bounds
			s.values = append(s.values, streamValue{name: valueName(p.id, j)})
		}
	}
	for _, s := range streams {
		stat(s.timeName)
		for j := range s.values {
			stat(s.values[j].name)
		}
	}
	for i := range b.points {
		if p := &b.points[i]; p.metric.isDelta && b.readHashes {
			ops = append(ops, store.Op{Kind: store.OpHasItem, Tenant: b.tenant, Name: b.sliceOf(p.time), Member: p.id})
		}
	}
	results, err := reads.run(ctx, b, ops...)
	if err != nil {
		return err
	}

	b.streamCount = streamCount.Value.Floor()
	if b.now = b.horizon.Now * int64(time.Millisecond); !b.horizon.Existed {
		b.horizon.Value = quipu.Int(max(b.now-int64(b.cfg.Metering.OTLP.Retention), 1))
	}
	next := 0
	for _, s := range streams {
		s.guard, s.known, s.time = unchanged(&results[next]), results[next].Existed, results[next].Value.Floor()
		s.layout = parseLayout(results[next].Value.Fraction())
		for j := range s.values {
			next++
			s.values[j].value, s.values[j].stored = results[next].Value, results[next].Existed
		}
		next++
	}
	for ; next < len(ops); next++ {
		if results[next].MemberExisted {
			b.counted[ops[next].Member] = true
		}
	}
	return nil
}

// newStream returns the stream of p, without its state. It schedules the read of the sender's record.
func (b *batch) newStream(p *point, reads *readSet) *stream {
	s := &stream{values: make([]streamValue, 0, len(p.samples))}
	if p.start == 0 {
		s.timeName = timePrefix + p.id
		return s
	}
	id := p.metric.resource.senderID
	if b.senders[id] == nil {
		b.senders[id] = &sender{id: id, newStarts: make(map[int64]int64)}
		reads.stat(timePrefix+id, &b.senders[id].record)
	}
	s.sender = b.senders[id]
	s.timeName = timePrefix + p.id + id + string(strconv.AppendInt(make([]byte, 0, 16), p.start, startBase))
	return s
}

// sliceOf returns the name of the set that records the delta points of time t.
func (b *batch) sliceOf(t int64) string {
	if start := t - t%sliceLength; start != b.slice || b.sliceName == "" {
		b.slice, b.sliceName = start, sliceName(start)
	}
	return b.sliceName
}

// checkTime returns Accepted, TooOld or TooNew.
func (b *batch) checkTime(p *point) Outcome {
	switch {
	case p.time < b.horizon.Value.Floor():
		return TooOld
	case p.time-b.now > int64(limit.MaxClockSkew):
		return TooNew
	}
	return Accepted
}

var ifItemAbsent = &store.Options{If: store.Precondition{Kind: store.IfItemAbsent}}

// plan adds the operations for one point. If it rejects the point, it changes nothing.
func (b *batch) plan(p *point) Outcome {
	if outcome := b.checkTime(p); outcome != Accepted {
		return outcome
	}
	b.changes = slices.Grow(b.changes[:0], len(p.samples))[:len(p.samples)]
	if p.metric.isDelta {
		return b.planDelta(p)
	}
	isNew, s := !p.stream.known, p.stream.sender
	outcome := b.planCumulative(p)
	switch {
	case s == nil || outcome == Duplicate:
	case !outcome.IsRejection():
		s.time, s.flags = max(s.time, p.activeTime()), s.flags|p.flags&unknownStart
		if isNew {
			s.newStarts[p.start]++
		}
	case isNew && p.start < b.horizon.Value.Floor(): // when this stream is accepted, it will not be new
		s.minCutoff = max(s.minCutoff, p.start+1)
	}
	return outcome
}

// countsInFull reports whether p, as the first point of its stream, is not a baseline.
func (b *batch) countsInFull(p *point) bool {
	switch {
	case p.flags&unknownStart != 0, p.start-b.now > int64(limit.MaxClockSkew):
		return false
	case p.start >= b.horizon.Value.Floor():
		return true
	}
	return p.mayBeNew() && p.joinsRunningProcess()
}

func (b *batch) planCumulative(p *point) Outcome {
	s := p.stream
	if !s.known && b.streamCount+b.newStreams >= b.maxStreams() {
		return StreamLimit
	}
	outcome := s.diff(p, b.countsInFull(p), b.changes)
	if outcome != Accepted && outcome != Baseline {
		return outcome
	}
	if !s.known || hasIncrement(b.changes) {
		if rejection := b.addIncrements(p); rejection != Accepted {
			return rejection
		}
	}
	if !s.known {
		b.newStreams++
		if outcome == Accepted && p.start >= b.horizon.Value.Floor() {
			b.firstPoints = append(b.firstPoints, p)
		}
		if outcome == Accepted {
			p.warnOfLostBaseline()
		}
	}
	b.ops = s.update(b.ops, b.tenant, p, b.changes)
	return outcome
}

func (b *batch) planDelta(p *point) Outcome {
	if b.counted[p.id] {
		return Duplicate
	}
	for i := range p.samples {
		b.changes[i] = change{increment: p.samples[i].value}
	}
	outcome := b.addIncrements(p)
	if outcome == Accepted {
		b.counted[p.id] = true
		b.ops = append(b.ops, store.Op{
			Kind: store.OpAddItem, Tenant: b.tenant, Name: b.sliceOf(p.time), Member: p.id, Options: ifItemAbsent,
		})
	}
	return outcome
}

func hasIncrement(changes []change) bool {
	return slices.ContainsFunc(changes, func(c change) bool { return c.increment != quipu.Decimal{} })
}

func (b *batch) maxStreams() int64 {
	return b.cfg.Metering.OTLP.MaxStreams.Or(b.tenant, limit.OTLPStreams)
}

// commit applies the planned operations. It returns errRetry if a new plan can avoid the failure.
func (b *batch) commit(ctx context.Context) error {
	for _, s := range b.senders {
		b.ops = b.senderOps(b.ops, s)
	}
	if len(b.ops) == 0 {
		return nil
	}
	if b.newStreams > 0 { // a bound enforces the limit without a conflict between writers
		bound := &store.Options{Upper: new(quipu.Int(b.maxStreams()))}
		b.ops = append(b.ops, store.Op{
			Kind: store.OpAdd, Tenant: b.tenant, Name: streamsName, Value: quipu.Int(b.newStreams), Options: bound,
		})
	}
	b.ops = append(b.ops, b.tally.Ops()...)
	watches := append(b.watches, b.watchHorizon())
	if b.calendar.Fixed {
		watches = append(watches, b.calendar.Watch())
	}
	results, err := metering.Commit(ctx, b.cfg.Backend, b.ops, watches...)
	for i := 0; err != nil && i < len(results); i++ {
		switch results[i].Code {
		case quipu.CodeOverflow, quipu.CodeWrongKind, quipu.CodeOutOfBounds, quipu.CodeTooManyNames:
			if rollup, ok := metering.ParseRollup(b.ops[i].Name); ok {
				b.full[rollup.Metric+rollup.Labels] = true
			}
			return errRetry
		}
	}
	return err
}
