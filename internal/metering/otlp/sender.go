package otlp

// Is an unknown stream with a start time behind the horizon new, or was it counted and then forgotten?
//
// The Go and Rust SDKs date every series from the creation of its instrument. The first status 500 of a process that
// has run for a week thus has a start time that is a week old. If it is new, it must count in full. If its state was
// deleted, it must be a baseline. Three kinds of records per sender decide that:
//
//   - The cutoff. No stream of the sender that started at or after the cutoff has been deleted or rejected. An unknown
//     stream that started then has therefore never been seen.
//   - The number of streams per start time. If a Collector renames a series, the stream is unknown, but its value has
//     been counted. The export then has no more points with that start time than before.
//   - The tombstone. The cleanup deletes an idle sender's records, and leaves the horizon of that
//     moment in a tombstone. If the sender returns, that becomes its cutoff.
//
// All senders share 4,096 tombstones, and replicas without an instance ID share their records. Sharing can only raise a
// cutoff, so it can cause a baseline, but no double count.

import (
	"context"
	"encoding/hex"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.opentelemetry.io/collector/pdata/pcommon"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// resource holds the properties that the points of one ResourceMetrics message share.
type resource struct {
	labels  []quipu.Label
	service string // see point.service; empty if the resource has no service name
	// identity covers all attributes. processIdentity omits those that a Collector may add, if hasInstanceID is true.
	identity, processIdentity identity
	senderID                  string
	hasInstanceID             bool
	fromSDK, scraped          bool
	hasOwnMetrics             bool // see ownMetricsAttribute
	// continued holds the start times of the streams so far that had an earlier point.
	continued map[int64]bool
	data      pmetric.ResourceMetrics
	starts    map[int64]int64 // see pointsWithStart
}

// pointsWithStart returns the number of the resource's cumulative points that have the given start time.
func (r *resource) pointsWithStart(start int64) int64 {
	if r.starts == nil {
		r.starts = make(map[int64]int64)
		for _, scope := range r.data.ScopeMetrics().All() {
			for _, data := range scope.Metrics().All() {
				if _, temporality := classify(data); temporality == pmetric.AggregationTemporalityCumulative {
					for i := range pointCount(data) {
						r.starts[int64(headerAt(data, i).start)]++
					}
				}
			}
		}
	}
	return r.starts[start]
}

const senderIDLength = 16

func (c *converter) resource(data pmetric.ResourceMetrics, sorted []attribute) *resource {
	r := &resource{
		data:     data,
		scraped:  isScraped(data.Resource()),
		labels:   c.resourceLabels(sorted),
		identity: c.identity[:0].text(data.SchemaUrl()).attributes(sorted).digest(),
	}
	r.service = serviceOf(r.labels)
	process := c.identity[:0].text("process")
	for _, a := range sorted {
		switch a.key {
		case "service.instance.id":
			r.hasInstanceID = labelValue(a.value) != ""
			fallthrough
		case "service.namespace", "service.name", "process.pid": // scraped targets and forks can share an instance ID
			process = process.text(a.key).value(a.value)
		case "telemetry.sdk.name", "telemetry.sdk.language":
			r.fromSDK = true
		case ownMetricsAttribute:
			r.hasOwnMetrics = labelValue(a.value) == "true"
		}
	}
	if r.processIdentity = r.identity; r.hasInstanceID {
		r.processIdentity = process.digest()
	}
	r.senderID, r.continued = hex.EncodeToString(r.processIdentity[:senderIDLength/2]), make(map[int64]bool)
	return r
}

// isScraped reports whether a resource is from the Prometheus receiver. That also copies a target's SDK attributes and
// scopes, so those do not tell.
func isScraped(r pcommon.Resource) bool {
	_, current := r.Attributes().Get("url.scheme")
	_, older := r.Attributes().Get("http.scheme")
	return current || older
}

// isCollectorScope reports whether a scope is that of a Collector's component.
func isCollectorScope(name string) bool {
	return strings.HasPrefix(name, "github.com/open-telemetry/opentelemetry-collector") ||
		strings.HasPrefix(name, "otelcol/")
}

// isPollingScope reports whether a scope is that of a receiver that polls a server, such as
// PostgreSQL. Unlike the Prometheus receiver, it pairs the server's lifetime totals with its own
// start time, and uses one instance ID for many resources.
func isPollingScope(name string) bool {
	return isCollectorScope(name) && strings.Contains(name, "receiver") && !strings.Contains(name, "prometheus")
}

// sender is the state of a process that has streams with start times.
type sender struct {
	id     string
	record store.Result
	// stored is the state in record. Its time is at or after the time of each of the sender's streams. It has
	// the flag unknownStart once a point of the sender has had it.
	stored state
	// lastPoint and resumed are the times of its latest point, and of its latest point after a gap; see catchup.go.
	lastPoint, resumed store.Result
	// cutoff and tombstone are read only if hasOldStart is true.
	cutoff, tombstone store.Result
	hasOldStart       bool

	// The effects of the planned points.
	time, minCutoff int64
	pace            pace
	newStarts       map[int64]int64 // the number of new streams by start time
	flags           streamFlags     // unknownStart, or 0
}

// warnOfLostBaseline warns if p, a first point that counts in full, may follow a baseline that was
// lost. A Collector that marks unknown starts begins every stream at its start time, or a
// millisecond later if it has seen a restart.
//
// Until one such mark has arrived, a lost baseline looks like a new series with a true creation
// time. That is normal, so it has a separate warning, which the alerts exclude.
func (p *point) warnOfLostBaseline() {
	if p.metric.straightFromSDK() || p.time-p.start <= int64(time.Millisecond) ||
		p.samples[countSample].value.Sign() == 0 {
		return
	}
	if s := p.stream.sender; p.metric.collected && (s.stored.flags|s.flags)&unknownStart != 0 {
		p.warnings[MissingBaseline] = true
	} else {
		p.warnings[UnverifiedStart] = true
	}
}

// The names of a sender other than its record end with these suffixes.
const cutoffSuffix, startsSuffix, lastPointSuffix, resumedSuffix = "/cutoff", "/starts", "/last", "/resumed"

var senderSuffixes = []string{cutoffSuffix, startsSuffix, lastPointSuffix, resumedSuffix}

func cutoffName(sender string) string    { return senderPrefix + sender + cutoffSuffix }
func startsName(sender string) string    { return senderPrefix + sender + startsSuffix }
func lastPointName(sender string) string { return senderPrefix + sender + lastPointSuffix }
func resumedName(sender string) string   { return senderPrefix + sender + resumedSuffix }
func tombstoneName(sender string) string { return tombstonePrefix + sender[:3] }

// startBase is the base of start times in names and items.
const startBase = 36

func formatStart(start int64) string { return strconv.FormatInt(start, startBase) }

// readSenders reads the state that decides whether the unknown streams that started before the horizon are new.
// Cutoffs never fall, so this read need not be from the same point in time as that of the streams.
func (b *batch) readSenders(ctx context.Context) error {
	var reads readSet
	for i := range b.points {
		p := &b.points[i]
		s, r := p.stream, p.metric.resource
		switch {
		case s == nil || s.sender == nil:
		case s.known && p.time > s.time:
			r.continued[p.start] = true
		case !s.known && p.start < b.horizon.Value.Floor():
			if !s.sender.hasOldStart {
				s.sender.hasOldStart = true
				reads.stat(cutoffName(r.senderID), &s.sender.cutoff)
				reads.stat(tombstoneName(r.senderID), &s.sender.tombstone)
			}
			reads.add(store.Op{Kind: store.OpGetField, Name: startsName(r.senderID), Member: formatStart(p.start)}, &s.siblings)
		}
	}
	_, err := reads.run(ctx, b)
	return err
}

// mayBeNew reports whether an unknown stream that started before the horizon has never had state.
func (p *point) mayBeNew() bool {
	s := p.stream.sender
	return s != nil && !p.metric.collected && s.cutoff.Existed && p.start >= max(s.cutoff.Value.Floor(), s.minCutoff)
}

// joinsRunningProcess reports whether the process has exported before, and the stream of p does not
// replace another. If a Collector starts to rename a metric or to change its attributes, the number
// of points with that start time does not grow.
func (p *point) joinsRunningProcess() bool {
	r, s := p.metric.resource, p.stream
	if !s.siblings.MemberExisted {
		return len(r.continued) > 0
	}
	return r.continued[p.start] && r.pointsWithStart(p.start) > s.siblings.Value.Floor()+s.sender.newStarts[p.start]
}

// senderOps appends the operations that update the record of s.
func (b *batch) senderOps(ops []store.Op, s *sender) []store.Op {
	if s.time > s.stored.time || s.flags&^s.stored.flags != 0 {
		// The margin spares most exports this write, on which replicas would conflict.
		until := max(s.stored.time, s.time+int64(b.cfg.Metering.OTLP.Retention/8))
		record := state{time: until, flags: s.stored.flags | s.flags}
		ops = append(ops, b.setState(timePrefix+s.id, &record, unchanged(&s.record)))
	}
	if s.pace.last > s.lastPoint.Value.Floor() {
		ops = append(ops, raise(b.tenant, lastPointName(s.id), s.pace.last))
	}
	if s.pace.resumed > s.resumed.Value.Floor() {
		ops = append(ops, raise(b.tenant, resumedName(s.id), s.pace.resumed))
	}
	switch {
	case s.record.Existed && s.cutoff.Existed && s.minCutoff > s.cutoff.Value.Floor():
		ops = append(ops, b.setIfUnchanged(cutoffName(s.id), &s.cutoff, s.minCutoff))
	case s.record.Existed || s.time == 0: // the cutoff stays, or the sender gets no record
	case s.hasOldStart:
		ops = append(ops, b.setIfUnchanged(cutoffName(s.id), &s.cutoff, max(s.tombstone.Value.Floor(), s.minCutoff)))
	default: // all of the new sender's streams started after the horizon
		ops = append(ops, b.setIfUnchanged(cutoffName(s.id), &s.cutoff, b.horizon.Value.Floor()))
	}
	for start, n := range inKeyOrder(s.newStarts) {
		ops = append(ops, store.Op{
			Kind: store.OpAddField, Tenant: b.tenant, Name: startsName(s.id), Member: formatStart(start), Value: quipu.Int(n),
		})
	}
	return ops
}

// forgetSender appends the operations that must accompany the deletion of a sender's record.
func (b *batch) forgetSender(ops []store.Op, id string) []store.Op {
	for _, suffix := range senderSuffixes {
		ops = append(ops, store.Op{Kind: store.OpDelete, Tenant: b.tenant, Name: senderPrefix + id + suffix})
	}
	return append(ops, store.Op{Kind: store.OpSet, Tenant: b.tenant, Name: tombstoneName(id), Value: b.horizon.Value})
}

// warnOfSharedStarts warns of committed first points whose series and start time another sender has used too. They may
// be from a scraped target with a new address, or from a fork that has inherited values. But replicas can also start at
// the same moment, so the points have counted.
//
// The series are recorded in the sets of the delta points, and so are deleted once their start is behind the horizon.
func (b *batch) warnOfSharedStarts(ctx context.Context) error {
	if len(b.firstPoints) == 0 {
		return nil
	}
	ops := make([]store.Op, len(b.firstPoints))
	for i, p := range b.firstPoints {
		key := slices.Clone(p.metric.identity).attributes(sortAttributes(nil, p.attributes))
		series := key.number(uint64(p.start)).digest()
		ops[i] = store.Op{
			Kind:   store.OpAddItem,
			Tenant: b.tenant,
			Name:   b.sliceOf(p.start),
			Member: hex.EncodeToString(series[:hashBytes]),
		}
	}
	results, err := metering.Commit(ctx, b.cfg.Backend, ops)
	if err != nil {
		return err
	}
	for i, p := range b.firstPoints {
		p.warnings[SharedStart] = results[i].MemberExisted && p.samples[countSample].value.Sign() > 0
	}
	return nil
}

// raiseCutoffs returns the operations that move the cutoff of each sender past the given start time of a
// deleted stream. A sender without a record needs none, because its tombstone is after all its streams.
func (b *batch) raiseCutoffs(ctx context.Context, starts map[string]int64) (ops []store.Op, err error) {
	var reads readSet
	cutoffs := make(map[string]*store.Result)
	for id := range starts {
		cutoffs[id] = new(store.Result)
		reads.stat(cutoffName(id), cutoffs[id])
	}
	if _, err := reads.run(ctx, b); err != nil {
		return nil, err
	}
	for id, cutoff := range inKeyOrder(cutoffs) {
		if cutoff.Existed && starts[id] >= cutoff.Value.Floor() {
			ops = append(ops, b.setIfUnchanged(cutoffName(id), cutoff, min(starts[id], b.horizon.Value.Floor())+1))
		}
	}
	return ops, nil
}
