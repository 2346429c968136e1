package persist

// With Config.Node, /metrics shows each series' total in Quipu, plus its growth since that total was read.
//
// The totals are read at the first scrape. Until then, a previous process with the same name may still be counting and
// be scraped. They are also read once after Start, but only to create the stored series in their vectors, from which
// the service can then delete them.
//
// Memory must not grow with the series that a service has ever had. So the totals of a large metric are not kept, and
// nothing is kept of a freed series. A new series of such a metric has its total read on its own.

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/persist/stream"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/clients/go/transport"
)

const (
	// maxShownUnused is the most stored series that a metric can have without being large.
	maxShownUnused = 1000
	// namesPerRead keeps even the longest names within the limit for an atomic batch on a table store.
	namesPerRead = 500
)

// restoration is the result of reading all totals of the node. It is immutable.
type restoration struct {
	totals    totals          // without the large metrics
	isLarge   map[string]bool // by Quipu's name
	forScrape bool            // it was read after the first scrape began
}

// restore reads the totals that are still needed. Quipu must have acknowledged exactly the given points of this
// process, and no other export may be in progress.
func (e *Exporter) restore(ctx context.Context, exported []point, isScraped bool) error {
	exported = slices.DeleteFunc(exported, func(p point) bool { return !p.series.restorable })
	if e.store.isRestored() {
		exported = slices.DeleteFunc(exported, func(p point) bool { return e.store.baseOf(p.series) != nil })
		found, err := e.readTotalsOf(ctx, exported)
		if err != nil {
			return err
		}
		return e.store.setBases(exported, found)
	}
	if !isScraped && e.store.restoration.Load() != nil {
		return nil
	}

	all, err := e.readAllTotals(ctx)
	if err != nil {
		return err
	}
	var missing error
	if isScraped {
		missing = e.store.setBases(exported, all)
		e.status.hidden.Store(false)
	}
	r := &restoration{totals: all, isLarge: make(map[string]bool), forScrape: isScraped}
	for name := range all {
		if len(all[name]) > maxShownUnused {
			r.isLarge[name] = true
			delete(all, name)
		}
	}
	e.store.restoration.Store(r)
	e.store.populate()
	return missing
}

func (e *Exporter) readAllTotals(ctx context.Context) (totals, error) {
	labels := []string{stream.JobLabel + "=" + e.identity.Service, stream.InstanceLabel + "=" + e.identity.Node}
	var text transport.Text
	err := e.config.Client.Transport().Do(ctx, transport.Request{
		Method:    http.MethodGet,
		Path:      "/v1/tenants/" + strings.ReplaceAll(url.PathEscape(e.identity.Tenant), ".", "%2E") + "/metrics",
		Query:     url.Values{"label": labels},
		MediaType: "text/plain",
		OnFailure: stream.ReportPersisting(ctx, e.status, stream.RestoreFailure),
	}, nil, &text)
	if err != nil {
		return nil, fmt.Errorf("read the node's totals: %w", err)
	}
	return parseTotals(string(text))
}

func (e *Exporter) readTotalsOf(ctx context.Context, points []point) (totals, error) {
	var reads []client.Op
	for _, p := range points {
		for _, name := range counterNames(p.description, e.identity) {
			reads = append(reads, client.Op{Kind: client.KindGet, Name: name})
		}
	}
	found := make(totals)
	for chunk := range slices.Chunk(reads, namesPerRead) {
		results, err := e.config.Client.Atomic(ctx, chunk) // unlike Batch, it is never a stale read
		if err != nil {
			return nil, fmt.Errorf("read the totals of new series: %w", err)
		}
		for i, result := range results {
			if metric, labels, ok := quipu.ParseSeries(chunk[i].Name); ok && result.Existed {
				found.add(metric, labels, result.Value)
			}
		}
	}
	return found, nil
}

// isRestored reports whether the totals have been read for a scrape.
func (st *store) isRestored() bool {
	r := st.restoration.Load()
	return r != nil && r.forScrape
}

// setBases records that the totals include the points. It returns an error if Quipu lacks any.
func (st *store) setBases(points []point, ts totals) (missing error) {
	for _, p := range points {
		b := &base{total: ts.find(p.description), included: p.sample(p.Kind)}
		if b.total == nil {
			b = &base{total: new(total)}
			missing = fmt.Errorf("the series %s starts from 0, because Quipu has rejected it, or keeps it with "+
				"fewer labels: see the labels and the limits in Quipu's OTLP reference", p.Key())
		}
		p.series.base.Store(b)
	}
	return missing
}

// baseOf returns nil if the total of s has yet to be read.
func (st *store) baseOf(s *series) *base {
	if b := s.base.Load(); b != nil {
		return b
	}
	r := st.restoration.Load()
	if r == nil || !r.forScrape || r.isLarge[s.Name] || st.hasFreed(s.Name) || s.hasPredecessor {
		return nil
	}
	// The series was created after the read, and this process has had no other with its labels.
	b := &base{total: r.totals.find(&s.description)}
	if b.total == nil {
		b.total = new(total)
	}
	s.base.CompareAndSwap(nil, b)
	return s.base.Load()
}

// populate creates the series that earlier runs had in the vectors, and that this run has not used. Without them, a
// rare error would vanish from /metrics until it happens again.
func (st *store) populate() {
	r := st.restoration.Load()
	for _, v := range st.allVectors() {
		vec := v.persistent.Value()
		if vec == nil || v.populated.Swap(r) == r {
			continue
		}
		name, _ := stream.TranslateName(v.name, v.kind)
		if st.hasFreed(name) {
			continue // the service may have deleted any of them
		}
		for _, t := range r.totals[name] {
			if slices.ContainsFunc(t.labels, isAltered) {
				continue // the service would use another series, and both would show the total
			}
			pairs, ok := v.labelsOf(t.labels)
			if !ok || st.find(v.name, pairs) != nil || !v.canSelect(v.variableLabels(pairs)) {
				continue
			}
			if m, err := vec.GetMetricWith(v.variableLabels(pairs)); err == nil {
				st.markDormant(metricOf(m).series)
			}
		}
	}
}

// isAltered reports whether stream.TranslateLabels may have replaced a character of a label's value.
func isAltered(l quipu.Label) bool { return strings.ContainsRune(l.Value, utf8.RuneError) }
