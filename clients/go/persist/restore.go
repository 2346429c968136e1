package persist

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/clients/go/transport"
)

// restoration relates the values of this process to its node's totals in Quipu, as of one moment. It is immutable.
type restoration struct {
	totals map[string]*total   // by description.key
	byName map[string][]*total // in the order of Quipu's response
	// included holds the values of this process that are part of the totals.
	included map[*series]sample
}

// total is what Quipu has counted in one series of a node, in all runs.
type total struct {
	labels  []quipu.Label // without job and instance
	sum     quipu.Decimal // of a counter, its value
	count   uint64
	buckets []bucket // sorted
}

type bucket struct {
	bound      float64
	cumulative uint64
}

// restore reads the node's totals. Quipu must have acknowledged exactly the given points of this
// process, and no other export may be in progress.
func (e *Exporter) restore(ctx context.Context, exported []point) error {
	var text transport.Text
	err := e.config.Client.Transport().Do(ctx, transport.Request{
		Method:    http.MethodGet,
		Path:      "/v1/tenants/" + strings.ReplaceAll(url.PathEscape(e.identity.Tenant), ".", "%2E") + "/metrics",
		Query:     url.Values{"label": {jobLabel + "=" + e.identity.Service, instanceLabel + "=" + e.identity.Node}},
		MediaType: "text/plain",
		OnFailure: e.status.reportPersisting(ctx, restoreFailure),
	}, nil, &text)
	if err != nil {
		return fmt.Errorf("read the node's totals: %w", err)
	}
	r, err := parseTotals(string(text))
	if err != nil {
		return err
	}
	var missing error
	for _, p := range exported {
		r.included[p.series] = p.sample(p.Kind)
		if p.series.restorable && r.totals[p.key()] == nil {
			missing = fmt.Errorf("the series %s starts from 0, because Quipu has rejected it, or keeps it with "+
				"fewer labels: see the labels and the limits in Quipu's OTLP reference", p.key())
		}
	}
	e.restoration.Store(r)
	e.status.hidden.Store(false)
	return missing
}

// parseTotals parses a scrape of one node. Prometheus's parser would round the values to floating point.
func parseTotals(text string) (*restoration, error) {
	r := &restoration{
		totals: make(map[string]*total), byName: make(map[string][]*total), included: make(map[*series]sample),
	}
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		if strings.HasPrefix(line, "quipu_set_items{") {
			continue // no export causes a set
		}
		space := max(strings.LastIndexByte(line, ' '), 0)
		metric, labels, ok := quipu.ParseSeries(storedName(line[:space]))
		value, err := quipu.ParseDecimal(strings.TrimSpace(line[space:]))
		if !ok || err != nil {
			return nil, fmt.Errorf("the node's totals contain %.100q, which is not a series and a value", line)
		}
		r.add(metric, labels, value)
	}
	for _, t := range r.totals {
		slices.SortFunc(t.buckets, func(a, b bucket) int { return cmp.Compare(a.bound, b.bound) })
	}
	return r, nil
}

// storedName returns the name of the counter behind a series of a scrape. If the name is reserved, as those that start
// with "quipu_" are, the scrape has it in a label: quipu_counter{name="quipu_jobs_total{job=\"shop\"}"}.
func storedName(series string) string {
	label, ok := strings.CutPrefix(series, `quipu_counter{name="`)
	if !ok {
		return series
	}
	return labelUnescaper.Replace(strings.TrimSuffix(label, `"}`))
}

// A stored name has no line breaks, so these are its only escapes.
var labelUnescaper = strings.NewReplacer(`\\`, `\`, `\"`, `"`)

// add adds one line of a scrape to its total. It ignores a line that no export can have caused.
func (r *restoration) add(metric string, labels []quipu.Label, value quipu.Decimal) {
	labels = slices.DeleteFunc(labels, func(l quipu.Label) bool { return l.Name == jobLabel || l.Name == instanceLabel })
	whole := uint64(max(value.Floor(), 0))
	if strings.HasSuffix(metric, "_total") {
		r.totalOf(metric, labels).sum = value
	} else if name, ok := strings.CutSuffix(metric, "_sum"); ok {
		r.totalOf(name, labels).sum = value
	} else if name, ok := strings.CutSuffix(metric, "_count"); ok {
		r.totalOf(name, labels).count = whole
	} else if name, ok := strings.CutSuffix(metric, "_bucket"); ok {
		le := slices.IndexFunc(labels, func(l quipu.Label) bool { return l.Name == "le" })
		if le < 0 {
			return
		}
		if bound, err := strconv.ParseFloat(labels[le].Value, 64); err == nil && !math.IsNaN(bound) {
			t := r.totalOf(name, slices.Delete(labels, le, le+1))
			t.buckets = append(t.buckets, bucket{bound, whole})
		}
	}
}

// totalOf returns the total of a series, which it creates if necessary.
func (r *restoration) totalOf(name string, labels []quipu.Label) *total {
	key := (&description{Name: name, Labels: labels}).key()
	if r.totals[key] == nil {
		r.totals[key] = &total{labels: labels}
		r.byName[name] = append(r.byName[name], r.totals[key])
	}
	return r.totals[key]
}

// sample returns t with the given bounds. If an earlier release had other bounds, a new bucket has
// the observations of the next lower one. Quipu starts a new bucket in the same way.
func (t *total) sample(bounds []float64) sample {
	s := sample{sum: t.sum.Float64(), cumulative: make([]uint64, 0, len(bounds)+1)}
	var below uint64
	rest := t.buckets
	for _, bound := range bounds {
		for ; len(rest) > 0 && rest[0].bound <= bound; rest = rest[1:] {
			below = rest[0].cumulative
		}
		s.cumulative = append(s.cumulative, below)
	}
	s.cumulative = append(s.cumulative, t.count)
	return s
}

// plus returns t with the growth of a series from included to current. included is the zero sample for a new series.
func (t *total) plus(bounds []float64, included, current sample) sample {
	s := t.sample(bounds)
	for i, n := range current.cumulative {
		s.cumulative[i] += n
	}
	for i, n := range included.cumulative {
		s.cumulative[i] -= n
	}
	s.sum = addGrowth(t.sum, included.sum, current.sum)
	return s
}

// addGrowth returns total + (to - from), with Quipu's arithmetic. In floating point, the result could
// be slightly above what Quipu computes, and the value would then fall at the next restart.
func addGrowth(total quipu.Decimal, from, to float64) float64 {
	exactFrom, fromErr := quipu.RoundFloat(from)
	exactTo, toErr := quipu.RoundFloat(to)
	growth, growthOK := exactTo.Sub(exactFrom)
	sum, sumOK := total.Add(growth)
	if fromErr != nil || toErr != nil || !growthOK || !sumOK {
		return total.Float64() + (to - from) // Quipu does not count such a value, and reports it
	}
	return sum.Float64()
}
