package usage

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
)

// Minute rollups exist only for some metrics, labels and times; see metering.Convention. The same holds for all
// rollups of buckets. A query for anything else would find no rollups. It must fail, because an empty report means 0.

// checkMinutes returns an error unless minute rollups have the metric and the labels of q.
func (q *Query) checkMinutes() error {
	convention := metering.ConventionOf(q.metric, store.LatestVersion)
	if convention == nil || q.typ == store.TypeSet {
		return quipu.Invalid("step", "must be hour or longer: minutes are kept only for "+
			"request metrics, such as http_server_request_duration_seconds_count")
	}
	kept := convention.Labels()
	if err := q.checkLabels(kept, "minutes are kept only by "+strings.Join(kept, ", ")+"; use step=hour"); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(q.filters)) {
		for _, value := range q.filters[name] {
			if stored := convention.ReduceValue(quipu.Label{Name: name, Value: value}); stored != value {
				return quipu.Invalid("label", "cannot select %s=%.64q: minutes are kept only with %q "+
					"in place of that value; use step=hour", name, value, stored)
			}
		}
	}
	return nil
}

// checkBuckets returns an error unless the rollups of a request metric's buckets have the step and the labels of q.
func (q *Query) checkBuckets() error {
	if q.step > metering.Hour {
		return quipu.Invalid("step", "must be minute or hour: buckets are not kept for longer periods")
	}
	kept := []string{metering.JobLabel, metering.BoundLabel, metering.AboveLabel}
	return q.checkLabels(kept, "buckets are kept only by "+strings.Join(kept, ", "))
}

// checkVersion returns an error if q needs minutes or buckets that only a higher ledger version keeps.
func (q *Query) checkVersion(version uint64) error {
	switch {
	case q.readsBuckets(version):
		return nil
	case q.readsBuckets(store.LatestVersion), q.step == metering.Minute && metering.ConventionOf(q.metric, version) == nil:
		return quipu.ErrUpgradeUnfinished
	}
	return nil
}

// readsBuckets reports whether q is for the buckets of a request metric at a ledger version.
func (q *Query) readsBuckets(version uint64) bool {
	return q.typ != store.TypeSet && metering.IsRequestBuckets(q.metric, version)
}

// checkLabels returns an error with the given reason if q uses a subject, or a label that is not in kept.
func (q *Query) checkLabels(kept []string, reason string) error {
	notKept := func(field, name string) error { return quipu.Invalid(field, "cannot use %.64q: %s", name, reason) }
	if q.subject != "" {
		return notKept("subject", q.subject)
	}
	for _, entry := range q.By {
		if !slices.Contains(kept, strings.TrimPrefix(entry, labelPrefix)) {
			return notKept("by", entry)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(q.filters)) {
		if !slices.Contains(kept, name) {
			return notKept("label", name)
		}
	}
	return nil
}

// minuteRange is timeRange for the step Minute.
func (h *history) minuteRange(q *Query) (from, to time.Time, err error) {
	oldest, _ := metering.Minute.Period(h.Now.Add(-limit.MinuteRetention), h.Location)
	from, to = q.from.in(h.Location), q.to.in(h.Location)
	if from.IsZero() {
		from = oldest
		if !to.IsZero() && !to.After(from) {
			return from, to, minutesExpired("to", oldest)
		}
	}
	if to.IsZero() { // a sender's clock can be ahead
		_, to = metering.Minute.Period(later(from, h.Now).Add(limit.MaxClockSkew), h.Location)
	}
	if !to.After(from) {
		return from, to, errEmptyRange()
	}
	if later(from, q.cursor.Start).Before(oldest) { // earlier pages may have expired by now
		return from, to, minutesExpired("from", oldest)
	}
	const reason = "the step is a minute"
	if err := checkAligned("from", from, metering.Minute, reason); err != nil {
		return from, to, err
	}
	return from, to, checkAligned("to", to, metering.Minute, reason)
}

func minutesExpired(field string, oldest time.Time) error {
	return quipu.Invalid(field, "is too early: minutes are kept only for %.0f hours, and those "+
		"before %s have expired; use step=hour", limit.MinuteRetention.Hours(), formatTime(oldest))
}
