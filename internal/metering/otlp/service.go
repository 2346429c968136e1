package otlp

// A dead service and an idle one both have no requests. To tell them apart, Quipu records when it last received a point
// of each service, of any metric. Only a request metric with a series of the service creates that record, so the limits
// on series also bound the records.

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// serviceOf returns the label job of sorted labels in canonical form, such as {job="shop"}, or "" if there is none.
func serviceOf(sorted []quipu.Label) string {
	i, found := findLabel(sorted, metering.JobLabel)
	if !found {
		return ""
	}
	// A longer name is in no series, so the service has no record. It only has to differ from those that do.
	service := string(quipu.AppendLabels(nil, sorted[i:i+1]))
	if len(service) > quipu.MaxNameBytes {
		return "{}"
	}
	return service
}

// service is the record of one service. Its times are whole minutes.
type service struct {
	record store.Result // the time of the last point

	// The effects of the planned points.
	lastPoint, lastCatchUp int64
	hasRequests            bool
}

// minuteOf returns the minute of a point's time. A sender's clock can be ahead, but the record must not outlive it.
func minuteOf(t, now int64) int64 {
	t = min(t, now)
	return t - t%int64(time.Minute)
}

// appendOps appends the operations that update the record of the service with the given name.
func (s *service) appendOps(ops []store.Op, tenant, name string) []store.Op {
	if !s.record.Existed && !s.hasRequests {
		return ops
	}
	add := func(prefix string, minute int64, retention time.Duration) {
		op := raise(tenant, prefix+name, minute)
		op.Options.Expiry = store.Expiry{Mode: store.ExpirySet, Ms: retention.Milliseconds()}
		ops = append(ops, op)
	}
	if s.lastPoint > s.record.Value.Floor() {
		add(lastPointPrefix, s.lastPoint, limit.ServiceRetention)
	}
	if s.lastCatchUp != 0 {
		add(lastCatchUpPrefix, s.lastCatchUp, limit.MinuteRetention)
	}
	return ops
}

// noteService updates the service of p, which has been planned and not rejected.
func (b *batch) noteService(p *point) {
	if p.metric.polled && p.metric.convention == nil {
		return // a Collector keeps polling the metrics around a dead service, such as the CPU time of its pod
	}
	s, minute := b.services[p.service], minuteOf(p.time, b.now)
	s.lastPoint = max(s.lastPoint, minute)
	if p.metric.convention == nil || p.outcome == Duplicate {
		return
	}
	missesRequests := p.outcome == Baseline || b.changes[countSample].increment.Sign() > 0
	if p.catchUp && missesRequests {
		s.lastCatchUp = max(s.lastCatchUp, minute)
	}
}

// noteIgnored updates the records of services from the times of their ignored points. An idle service
// with delta temporality exports nothing but gauges.
func (r *Receiver) noteIgnored(ctx context.Context, tenant string, times map[string]int64) error {
	if len(times) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, r.cfg.Deadline)
	defer cancel()
	for names := range slices.Chunk(slices.Sorted(maps.Keys(times)), groupBytes/maxServiceOpBytes(tenant)) {
		records, err := readRecords(ctx, r.cfg.Backend, tenant, lastPointPrefix, names)
		if err != nil {
			return err
		}
		var ops []store.Op
		for i, name := range names {
			s := service{record: records[i], lastPoint: minuteOf(times[name], records[i].Now*int64(time.Millisecond))}
			ops = s.appendOps(ops, tenant, name)
		}
		if len(ops) == 0 {
			continue
		}
		if _, err := metering.Commit(ctx, r.cfg.Backend, ops); err != nil {
			return err
		}
	}
	return nil
}

func maxServiceOpBytes(tenant string) int { return maxStateOpBytes(tenant) + quipu.MaxNameBytes }

func readRecords(ctx context.Context, r store.Reader, tenant, prefix string, names []string) ([]store.Result, error) {
	ops := make([]store.Op, len(names))
	for i, name := range names {
		ops[i] = store.Op{Kind: store.OpGet, Tenant: tenant, Name: prefix + name}
	}
	return metering.ReadAll(ctx, r, ops...)
}

// Service describes when a service has sent metrics. Each time is the start of a minute. It is that of a
// point, or log time if the point's time was later.
type Service struct {
	// Job is the value of the label job. It is empty for the senders without a service name.
	Job string
	// LastPoint is the time of the service's latest point, of any metric.
	LastPoint time.Time
	// LastCatchUp is the time of the latest point whose requests count in no minute. It is zero if
	// there has been none within limit.MinuteRetention.
	LastCatchUp time.Time
}

// ListServices returns up to maxServices of a tenant's services. It has those that have sent a request metric,
// and then a point at least every limit.ServiceRetention. after is empty for the first page. next is the value of after
// for the next page, or empty after the last page.
func ListServices(
	ctx context.Context, r store.Reader, tenant, after string, maxServices int,
) (services []Service, next string, err error) {
	page, err := r.List(ctx, store.ListRequest{
		Target: store.ListHiddenNames, Tenant: tenant, Prefix: lastPointPrefix, After: after, Limit: maxServices,
	})
	if err != nil {
		return nil, "", err
	}
	names := make([]string, len(page.Entries))
	for i, e := range page.Entries {
		names[i] = strings.TrimPrefix(e.Name, lastPointPrefix)
	}
	catchUps, err := readRecords(ctx, r, tenant, lastCatchUpPrefix, names)
	if err != nil {
		return nil, "", err
	}
	services = make([]Service, len(names))
	for i, name := range names {
		s := &services[i]
		s.LastPoint = time.Unix(0, page.Entries[i].Value.Floor()).UTC()
		if catchUps[i].Existed {
			s.LastCatchUp = time.Unix(0, catchUps[i].Value.Floor()).UTC()
		}
		if _, labels, _ := quipu.ParseSeries("m" + name); len(labels) > 0 {
			s.Job = labels[0].Value
		}
	}
	if page.More {
		next = page.After
	}
	return services, next, nil
}
