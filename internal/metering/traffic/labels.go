package traffic

import (
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/metering/usage"
)

// This file parses the labels of rollups.

// seriesVisitor receives a rollup of a selected series.
type seriesVisitor func(start time.Time, series *metering.Requests, value quipu.Decimal) error

// describing returns a visitor that passes on the rollups of a job, or of all jobs if it is nil.
func (b *builder) describing(m *metering.RequestMetric, job *string, visit seriesVisitor) usage.Visitor {
	return parsing(job, func(labels []quipu.Label) (*metering.Requests, bool) {
		r := m.Describe(labels)
		return &r, job == nil || r.Job == *job
	}, func(start time.Time, r *metering.Requests, value quipu.Decimal) error {
		return visit(start.In(b.Location), r, value)
	})
}

// maxCachedBytes bounds the results that parsing keeps. A report reserves it once.
const maxCachedBytes = 4 << 20

// parsing returns a visitor that passes on the rollups for whose labels parse returns true. Those cannot belong to
// another job than the given one, unless it is nil.
//
// The series recur in each period, and parsing their labels would take most of the time. They recur in the same order,
// so a full cache evicts nothing: it would then never have a hit.
func parsing[T any](
	job *string, parse func([]quipu.Label) (T, bool), visit func(time.Time, T, quipu.Decimal) error,
) usage.Visitor {
	type result struct {
		value T
		ok    bool
	}
	cache, cachedBytes, required := make(map[string]result), 0, ""
	if job != nil {
		required = jobLabel(*job)
	}
	return func(start time.Time, text string, value quipu.Decimal) error {
		if !strings.Contains(text, required) {
			return nil
		}
		r, isCached := cache[text]
		if !isCached {
			series := "m" + text // a copy, so that the result does not keep a page in memory
			_, labels, _ := quipu.ParseSeries(series)
			r.value, r.ok = parse(labels)
			if cachedBytes += 2 * (entryBytes + len(text)); cachedBytes <= maxCachedBytes {
				cache[series[1:]] = r
			}
		}
		if !r.ok {
			return nil
		}
		return visit(start, r.value, value)
	}
}

// jobLabel returns text that the canonical labels of every series of a job contain.
func jobLabel(job string) string { return strings.Trim(metering.Service(job), "{}") }
