package otlp

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// groupBytes is the space for points in an atomic group. The rest is for watches and the tenant's own records.
const groupBytes = limit.ShardBatchBytes - 8<<10

var withOptions = store.MaxEncodedOpSize(&quipu.Op{Options: new(quipu.Options)})

// maxStateOpBytes bounds the encoded size of an operation on a stream or a delta point.
func maxStateOpBytes(tenant string) int {
	const nameAndItemBytes = 64
	return withOptions + len(tenant) + nameAndItemBytes
}

// maxEncodedBytes bounds the encoded size of the operations that count p.
func (p *point) maxEncodedBytes(tenant string) int {
	const longerName = 48 // the extra length of an overflow series' name, and of a bucket's name
	size := maxStateOpBytes(tenant)
	for i := range p.samples {
		add := withOptions + len(tenant) + len(p.samples[i].name) + longerName
		if size += add; p.metric.isSum {
			size += 2 * add // the hourly and daily buckets
		}
		if !p.metric.isDelta {
			size += maxStateOpBytes(tenant)
		}
	}
	return size
}

// batch commits points as one atomic group. An attempt reads the state, plans the operations and commits them. It is
// repeated if a concurrent write has changed the state.
type batch struct {
	*Receiver
	tenant string
	points []point
	// full holds the series whose history buckets would overflow. Only a failed commit reveals them.
	full map[string]bool
	// readHashes is false at first, because duplicates are rare and the commit detects them.
	readHashes bool
	attempt
}

// attempt holds the state that a batch has read, with the effects of the points that it has planned so far.
type attempt struct {
	calendar                     *metering.Calendar
	now                          int64
	horizon, mark, sweepPosition quipu.Result
	streamCount                  int64
	streams                      map[string]*stream // by point.id
	counted                      map[string]bool    // for delta points, by point.id
	seriesTable

	newStreams int64
	tally      *metering.Tally
	ops        []quipu.Op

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
		if err == nil && b.sweepPosition.Existed {
			_ = b.sweep(ctx) // the points are committed, so the sender has no use for this error
		}
		if !errors.Is(err, errRetry) && !errors.Is(err, quipu.ErrPrecondition) {
			return err
		}
		b.readHashes = true
	}
	return &quipu.Error{Code: quipu.CodeBusy, Message: "too many concurrent requests write the same streams; nothing was applied"}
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
		if _, err := metering.Commit(ctx, b.cfg.Backend, ops); err != nil {
			return err
		}
		return errRetry
	}
	if !b.calendar.Fixed && slices.ContainsFunc(b.points, func(p point) bool { return p.metric.isSum && b.checkTime(&p) == Accepted }) {
		if b.calendar, err = metering.FixCalendar(ctx, b.cfg.Backend, &b.cfg.Metering, b.tenant); err != nil {
			return err
		}
	}
	if err := b.readCapacity(ctx); err != nil {
		return err
	}
	b.tally = metering.NewTally(b.calendar, &b.cfg.Metering)
	b.ops = make([]quipu.Op, 0, b.maxOps())
	for i := range b.points {
		p := &b.points[i]
		p.overflowed = false
		p.outcome = b.plan(p)
		if p.metric.isDelta && p.outcome >= SeriesLimit && !b.readHashes {
			return errRetry // the point may be a duplicate, which is not a rejection
		}
	}
	return b.commit(ctx)
}

// maxOps bounds the number of operations in the read, and in the commit.
func (b *batch) maxOps() int {
	n := 4
	for i := range b.points {
		p := &b.points[i]
		if n += 1 + len(p.samples); p.metric.isSum {
			n += 2
		}
		if !p.metric.isDelta {
			n += len(p.samples)
		}
	}
	return n
}

// read loads the state of the tenant, the points and their series, as of one point in time.
func (b *batch) read(ctx context.Context) error {
	ops := make([]quipu.Op, 0, b.maxOps())
	stat := func(name string) { ops = append(ops, quipu.Op{Kind: quipu.KindStat, Tenant: b.tenant, Name: name}) }
	for _, name := range []string{horizonName, markName, sweepName, streamsName} {
		stat(name)
	}
	b.streams, b.counted = make(map[string]*stream, len(b.points)), make(map[string]bool, len(b.points))
	b.series = make(map[string]*series, len(b.points))
	var streams []*stream
	for i := range b.points {
		p := &b.points[i]
		b.resolve(p, false)
		if p.metric.isDelta {
			continue
		}
		s := b.streams[p.id]
		if s == nil {
			s = &stream{timeName: timePrefix + p.id, values: make([]streamValue, 0, len(p.samples))}
			b.streams[p.id], streams = s, append(streams, s)
		}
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
			ops = append(ops, quipu.Op{Kind: quipu.KindHasItem, Tenant: b.tenant, Name: b.sliceOf(p), Item: p.id})
		}
	}
	results, err := b.readWithSeries(ctx, ops)
	if err != nil {
		return err
	}

	b.horizon, b.mark, b.sweepPosition, b.streamCount = results[0], results[1], results[2], results[3].Value
	if b.now = b.horizon.Now * int64(time.Millisecond); !b.horizon.Existed {
		b.horizon.Value = max(b.now-int64(b.cfg.Metering.OTLP.Retention), 1)
	}
	next := 4
	for _, s := range streams {
		s.guard, s.known, s.time = unchanged(&results[next]), results[next].Existed, results[next].Value
		s.layout = parseLayout(results[next].Fraction)
		for j := range s.values {
			next++
			s.values[j].value, s.values[j].stored = results[next].Decimal(), results[next].Existed
		}
		next++
	}
	for ; next < len(ops); next++ {
		if results[next].Changed {
			b.counted[ops[next].Item] = true
		}
	}
	return nil
}

// sliceOf returns the name of the set that records a delta point.
func (b *batch) sliceOf(p *point) string {
	if start := p.time - p.time%sliceLength; start != b.slice || b.sliceName == "" {
		b.slice, b.sliceName = start, sliceName(start)
	}
	return b.sliceName
}

// checkTime returns Accepted, TooOld or TooNew.
func (b *batch) checkTime(p *point) Outcome {
	switch {
	case p.time < b.horizon.Value:
		return TooOld
	case p.time-b.now > int64(limit.MaxClockSkew):
		return TooNew
	}
	return Accepted
}

var ifItemAbsent = &quipu.Options{If: quipu.Precondition{Kind: quipu.IfItemAbsent}}

// plan adds the operations for one point. If it rejects the point, it changes nothing.
func (b *batch) plan(p *point) Outcome {
	if outcome := b.checkTime(p); outcome != Accepted {
		return outcome
	}
	b.changes = slices.Grow(b.changes[:0], len(p.samples))[:len(p.samples)]
	if p.metric.isDelta {
		return b.planDelta(p)
	}
	s := b.streams[p.id]
	if !s.known && b.streamCount+b.newStreams >= b.maxStreams() {
		return StreamLimit
	}
	outcome := s.diff(p, p.start >= b.horizon.Value && p.start-b.now <= int64(limit.MaxClockSkew), b.changes)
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
		b.ops = append(b.ops, quipu.Op{Kind: quipu.KindAddItem, Tenant: b.tenant, Name: b.sliceOf(p), Item: p.id, Options: ifItemAbsent})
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
	if len(b.ops) == 0 {
		return nil
	}
	if b.newStreams > 0 { // a bound enforces the limit without a conflict between writers
		bound := &quipu.Options{Upper: b.maxStreams(), HasUpper: true}
		b.ops = append(b.ops, quipu.Op{Kind: quipu.KindAdd, Tenant: b.tenant, Name: streamsName, Value: b.newStreams, Options: bound})
	}
	b.ops = append(b.ops, b.tally.Ops()...)
	watches := []store.Watch{b.watchHorizon()}
	if b.calendar.Fixed {
		watches = append(watches, b.calendar.Watch())
	}
	results, err := metering.Commit(ctx, b.cfg.Backend, b.ops, watches...)
	for i := 0; err != nil && i < len(results); i++ {
		switch results[i].Code {
		case quipu.CodeOverflow, quipu.CodeWrongKind, quipu.CodeOutOfBounds, quipu.CodeTooManyNames:
			if bucket, ok := metering.ParseBucket(b.ops[i].Name); ok {
				b.full[bucket.Metric+bucket.Labels] = true
			}
			return errRetry
		}
	}
	return err
}
