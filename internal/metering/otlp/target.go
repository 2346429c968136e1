package otlp

// A target is a resource that a Collector scrapes. From store.ScrapeVersion on, Quipu stores the census of its latest
// complete scrape (census.go). A request then takes three steps:
//
//  1. It advances the census, in which the new streams become pending. The proof that they are new is thus durable
//     before they count. It serves a retry and a later scrape alike, and a stream that has counted cannot be renamed
//     unnoticed.
//  2. It commits its points. The first point of a pending stream counts in full.
//  3. It settles those streams. If that fails, the next scrape does it.
//
// Most scrapes have no new stream, and need only the read of step 1.

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// ownMetricsAttribute is true for a resource whose series all start from 0. A scrape cannot show that: the series of a
// database's exporter appears with the database's lifetime total. Request metrics need no such promise.
const ownMetricsAttribute = "quipu.own_metrics"

// targetSuffix ends the name of a census. It is among the names of the streams, so that it counts toward their limit,
// and the cleanup deletes it.
const targetSuffix = "/target"

// target holds what one request has about a target.
type target struct {
	name    string   // of its census
	scrapes []census // the complete ones
	// pending holds those streams of the scrapes that are pending, and absentAt is as in a census.
	pending  []streamHash
	absentAt int64
}

// targets holds the targets of a request, by resource.identity.
type targets map[string]*target

// findTargets returns the targets that have a complete scrape in md.
func findTargets(md pmetric.Metrics, version uint64) targets {
	if version < store.ScrapeVersion {
		return nil
	}
	found := make(targets)
	c := converter{version: version, report: newReport(), ignored: make(map[string]int64)} // Export reports the points
	for _, message := range md.ResourceMetrics().All() {
		if !isScraped(message.Resource()) {
			continue
		}
		scrape, ok := completeScrape(message)
		if !ok {
			continue
		}
		r := c.resource(message, sortAttributes(nil, message.Resource().Attributes()))
		if scrape.settled = c.streamsOf(r); len(scrape.settled) > limit.OTLPTargetStreams {
			continue
		}
		t := found[string(r.identity)]
		if t == nil {
			t = &target{name: timePrefix + hex.EncodeToString(r.identity[:senderIDLength/2]) + targetSuffix}
			found[string(r.identity)] = t
		}
		t.scrapes = append(t.scrapes, scrape)
	}
	return found
}

// streamsOf returns the sorted streams of r. It includes those with a start time and the deltas, which vanish if a
// Collector begins to send the same series without a start time.
func (c *converter) streamsOf(r *resource) (streams []streamHash) {
	for m, data := range c.metrics(r) {
		for i := range pointCount(data) {
			if h := headerAt(data, i); !h.flags.NoRecordedValue() {
				id := c.streamID(m, h)
				streams = append(streams, binary.BigEndian.Uint32(id[:]))
			}
		}
	}
	slices.Sort(streams)
	return slices.Compact(streams)
}

// absentAt returns the time of an earlier scrape since which the stream of p has counted from 0, or 0 if none is known.
func (ts targets) absentAt(p *point) int64 {
	m := p.metric
	t := ts[string(m.resource.identity)]
	if t == nil || p.start != 0 || m.isDelta || m.convention == nil && !m.resource.hasOwnMetrics {
		return 0
	}
	const hashDigits = 8
	hash, _ := strconv.ParseUint(p.id[:hashDigits], 16, 32) // the ID is hexadecimal
	if !contains(t.pending, streamHash(hash)) || t.absentAt >= p.time {
		return 0
	}
	return t.absentAt
}

// advanceTargets adds the scrapes of a request to the stored censuses, and finds their pending streams.
func (r *Receiver) advanceTargets(ctx context.Context, tenant string, ts targets) error {
	return r.updateCensuses(ctx, tenant, ts, func(t *target, c census, now int64) census {
		var streams []streamHash
		for _, scrape := range t.scrapes {
			if scrape.time-now <= int64(limit.MaxClockSkew) { // a later one would keep the census from advancing
				c, streams = c.advance(scrape), append(streams, scrape.settled...)
			}
		}
		slices.Sort(streams)
		t.pending, t.absentAt = intersect(c.pending, slices.Compact(streams)), c.absentAt
		return c
	})
}

// settleTargets settles the pending streams of a request whose points are committed. It modifies ts.
func (r *Receiver) settleTargets(ctx context.Context, tenant string, ts targets) error {
	maps.DeleteFunc(ts, func(_ string, t *target) bool { return len(t.pending) == 0 })
	return r.updateCensuses(ctx, tenant, ts, func(t *target, c census, _ int64) census { return c.settle(t.pending) })
}

// A censusUpdate returns the next census of a target. now is log time. After a conflict, it is called again.
type censusUpdate func(t *target, stored census, now int64) census

// updateCensuses applies update to each target, in as many atomic groups as necessary.
func (r *Receiver) updateCensuses(ctx context.Context, tenant string, ts targets, update censusUpdate) error {
	var sorted []*target
	for _, t := range inKeyOrder(ts) {
		sorted = append(sorted, t)
	}
	for group := range slices.Chunk(sorted, groupBytes/(maxStateOpBytes(tenant)+store.MaxPackedBytes)) {
		err := r.untilCommitted(ctx, func(ctx context.Context) error { return r.tryUpdate(ctx, tenant, group, update) })
		if err != nil {
			return err
		}
	}
	return nil
}

// tryUpdate reads the censuses of a group of targets, and commits those that update changes.
func (r *Receiver) tryUpdate(ctx context.Context, tenant string, group []*target, update censusUpdate) error {
	reads := []store.Op{{Kind: store.OpStat, Tenant: tenant, Name: streamsName}}
	for _, t := range group {
		reads = append(reads, store.Op{Kind: store.OpGetPacked, Tenant: tenant, Name: t.name})
	}
	results, err := metering.ReadAll(ctx, r.cfg.Backend, reads...)
	if err != nil {
		return err
	}
	room, now := r.maxStreams(tenant)-results[0].Value.Floor(), results[0].Now*int64(time.Millisecond)
	var ops []store.Op
	var created int64
	for i, t := range group {
		read := &results[1+i]
		if !read.Existed && created >= room {
			t.pending = nil // an earlier attempt may have set it
			continue
		}
		stored := unpackCensus(read.Reply)
		next := update(t, stored, now).pack()
		if next == stored.pack() {
			continue
		}
		if !read.Existed {
			created++
		}
		options := &store.Options{If: unchanged(read), Payload: next}
		ops = append(ops, store.Op{Kind: store.OpSetPacked, Tenant: tenant, Name: t.name, Options: options})
	}
	if len(ops) == 0 {
		return nil
	}
	if created > 0 {
		ops = append(ops, r.addStreams(tenant, created))
	}
	if _, err = metering.Commit(ctx, r.cfg.Backend, ops); errors.Is(err, quipu.ErrOutOfBounds) {
		return errRetry // another request has taken the room
	}
	return err
}
