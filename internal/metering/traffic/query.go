package traffic

import (
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/wire"
)

// Query selects a report.
type Query struct {
	params url.Values // for the bounds, which depend on the tenant's calendar
	step   metering.Step

	hasState bool      // the range follows from at
	at       time.Time // zero for the present

	job             *string // nil for all
	protocol        string  // empty for both
	byRoute, byNode bool
	route           string // whose periods are listed
}

// IsQuery reports whether the parameters ask for a report.
func IsQuery(params url.Values) bool {
	return slices.ContainsFunc([]string{"at", "step", "from", "to", "job", "protocol", "by", "route"}, params.Has)
}

// ParseQuery parses the parameters of a report. An error has the code quipu.CodeInvalid.
func ParseQuery(params url.Values) (Query, error) {
	q := Query{params: params, protocol: params.Get("protocol"), route: params.Get("route")}
	if params.Has("job") {
		q.job = new(params.Get("job"))
	}
	if params.Has("protocol") && q.protocol != metering.HTTP.Name && q.protocol != metering.GRPC.Name {
		return q, quipu.Invalid("protocol", "must be http or grpc, not %.64q", q.protocol)
	}
	if err := q.parseTime(); err != nil {
		return q, err
	}
	return q, q.parseBy()
}

func (q *Query) parseTime() (err error) {
	if q.hasState = q.params.Has("at"); !q.hasState {
		q.step, _ = metering.ParseStep(q.params.Get("step"))
		if !q.params.Has("step") {
			return quipu.Invalid("step", "is required for figures, unless you pass at; use minute, hour or day")
		} else if stepLengths[q.step] == 0 {
			return quipu.Invalid("step", "must be minute, hour or day, not %.64q", q.params.Get("step"))
		}
		return nil
	}
	for _, name := range []string{"step", "from", "to"} {
		if q.params.Has(name) {
			return quipu.Invalid(name, "cannot be combined with at, which selects its own range")
		}
	}
	if text := q.params.Get("at"); text != "now" {
		if q.at, err = wire.ParseQueryTime(text); err != nil || q.at.Unix() < 0 {
			return quipu.Invalid("at", "must be now, or an RFC 3339 time since 1970 such as 2026-03-01T09:30:00Z, not %.64q",
				text)
		}
	}
	return nil
}

func (q *Query) parseBy() error {
	for entry := range strings.SplitSeq(q.params.Get("by"), ",") {
		switch {
		case entry == "route":
			q.byRoute = true
		case entry == "node":
			q.byNode = true
		case q.params.Has("by"):
			return quipu.Invalid("by", "must be route, node or both, separated by a comma, but contains %.64q", entry)
		}
	}
	switch {
	case q.params.Has("by") && q.job == nil:
		return quipu.Invalid("job", "is required with by")
	case q.params.Has("route") && !q.byRoute:
		return quipu.Invalid("route", "requires by=route")
	}
	return nil
}

func (q *Query) selects(key serviceKey) bool {
	return (q.job == nil || *q.job == key.job) && (q.protocol == "" || q.protocol == key.protocol.Name)
}
