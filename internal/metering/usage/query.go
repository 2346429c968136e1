package usage

import (
	"encoding/base64"
	"encoding/json"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/metering"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/wire"
)

// The entries of the parameter "by" that are not label names. In "by" and "label", labelPrefix may
// precede any label name, and must precede the name "subject".
const (
	bySubject   = "subject"
	byAllLabels = "*"
	labelPrefix = metering.LabelPrefix
)

// total is the step of a report that has one period, which is its range. It is longer than every other step.
const (
	total     = metering.Total
	totalName = "total"
)

// Query selects the rows of a report.
type Query struct {
	// By is the parameter "by", for Columns.
	By []string

	metric   string
	typ      store.NameType // TypeNone to use the type of the metric's history
	step     metering.Step
	from, to bound
	// ofServices selects the rollups of services instead of those of series.
	ofServices bool

	subject string // if not empty, only this subject's events count
	filters metering.LabelFilter

	// Series that differ only in labels that are not kept are combined.
	labels               []string
	allLabels, bySubject bool

	top, limit int // 0 if omitted
	cursor     cursor
	hash       uint64 // the result of queryHash
}

// cursor identifies the first row of a page. It also holds the range, so that an omitted bound is
// the same for all pages.
type cursor struct {
	From, To, Start time.Time
	Subject, Labels string
	Query           uint64 // the result of queryHash
}

// queryHash identifies the parameters that select the rows of a report. With other values, a cursor would skip rows.
func queryHash(params url.Values) uint64 {
	selection := make(url.Values)
	for _, name := range []string{"name", "kind", "step", "from", "to", "subject", "by", "label"} {
		selection[name] = slices.Sorted(slices.Values(params[name]))
	}
	return xxhash.Sum64String(selection.Encode())
}

func (c *cursor) String() string {
	data, _ := json.Marshal(c) // the years have four digits
	return base64.RawURLEncoding.EncodeToString(data)
}

// ParseQuery parses the parameters of a report, except format. An error has the code quipu.CodeInvalid.
func ParseQuery(params url.Values) (q Query, err error) {
	q.metric, q.subject = params.Get("name"), params.Get("subject")
	if err := quipu.ValidateName(q.metric); err != nil {
		return q, err
	}
	if strings.Contains(q.metric, "{") {
		return q, quipu.Invalid("name",
			`must not contain "{": omit the labels, and select them with the parameters "label" and "by"`)
	}
	if params.Has("kind") {
		types := map[string]store.NameType{"counter": store.TypeCounter, "set": store.TypeSet}
		if q.typ = types[params.Get("kind")]; q.typ == store.TypeNone {
			return q, quipu.Invalid("kind", "must be counter or set, not %.64q", params.Get("kind"))
		}
	}
	if params.Has("subject") { // an empty subject must not select everyone's usage
		if err := ValidateSubject(q.subject); err != nil {
			return q, err
		}
	}
	for _, parse := range []func(url.Values) error{q.parseRange, q.parseBy, q.parseFilters, q.parsePage, q.parseStep} {
		if err := parse(params); err != nil {
			return q, err
		}
	}
	return q, nil
}

func (q *Query) parseRange(params url.Values) error {
	var err error
	if text := params.Get("from"); text != "" {
		if q.from, err = parseBound("from", text, wire.ParseQueryTime); err != nil {
			return err
		}
	}
	if text := params.Get("to"); text != "" {
		if q.to, err = parseBound("to", text, wire.ParseQueryTime); err != nil {
			return err
		}
	}
	return nil
}

func (q *Query) parseBy(params url.Values) error {
	if by := params.Get("by"); by != "" {
		q.By = strings.Split(by, ",")
	}
	if len(q.By) > limit.UsageLabels {
		return quipu.Invalid("by", "has %d labels: the limit is %d", len(q.By), limit.UsageLabels)
	}
	for _, entry := range q.By {
		switch name := strings.TrimPrefix(entry, labelPrefix); {
		case entry == bySubject:
			q.bySubject = true
		case entry == byAllLabels:
			q.allLabels = true
		case quipu.IsLabelName(name):
			q.labels = append(q.labels, name)
		default:
			return quipu.Invalid("by", `must be "subject", "*" or label names, separated by commas, but contains %.64q`, entry)
		}
	}
	return nil
}

func (q *Query) parseFilters(params url.Values) (err error) {
	for _, filter := range params["label"] {
		if name, _, _ := strings.Cut(filter, "="); name == bySubject { // it would match no event
			return quipu.Invalid("label",
				"cannot select a subject: use the parameter subject, or label:subject for an attribute of that name")
		}
	}
	q.filters, err = metering.ParseLabelFilter(params["label"])
	return err
}

func (q *Query) parsePage(params url.Values) error {
	var err error
	if q.top, err = parseCount(params, "top", limit.UsageTop); err != nil {
		return err
	}
	if q.limit, err = parseCount(params, "limit", limit.UsageRows); err != nil {
		return err
	}
	q.hash = queryHash(params)
	switch text := params.Get("cursor"); {
	case q.limit > 0 && (q.top > 0 || params.Get("format") == "csv"):
		return quipu.Invalid("limit", "cannot be combined with top or format=csv, which have no pages")
	case text != "" && q.limit == 0:
		return quipu.Invalid("cursor", "requires the parameter limit")
	case text != "":
		data, err := base64.RawURLEncoding.DecodeString(text) // skips line breaks
		if err != nil || strings.ContainsAny(text, "\r\n") || json.Unmarshal(data, &q.cursor) != nil || !q.cursor.isValid() {
			return quipu.Invalid("cursor", "is not the cursor of a report")
		}
		if q.cursor.Query != q.hash {
			return quipu.Invalid("cursor", "belongs to another report: only limit may change between pages")
		}
		q.from, q.to = bound{time: q.cursor.From}, bound{time: q.cursor.To}
	}
	return nil
}

func (c *cursor) isValid() bool {
	return isValidYear(c.From) && isValidYear(c.To) && isValidYear(c.Start) &&
		(c.Subject == "" || ValidateSubject(c.Subject) == nil)
}

// parseCount returns 0 if the parameter is absent.
func parseCount(params url.Values, name string, maxCount int) (int, error) {
	n, err := strconv.Atoi(params.Get(name))
	if params.Has(name) && (err != nil || n < 1 || n > maxCount) {
		return 0, quipu.Invalid(name, "must be an integer from 1 to %d, not %.64q", maxCount, params.Get(name))
	}
	return n, nil
}

func (q *Query) parseStep(params url.Values) error {
	switch name, given := params.Get("step"), params.Has("step"); {
	case name == totalName || !given && q.top > 0:
		q.step = total
	case !given:
		q.step = metering.Day
	default:
		var ok bool
		if q.step, ok = metering.ParseStep(name); !ok {
			return quipu.Invalid("step", "must be minute, hour, day, week, month, year or total, not %.64q", name)
		}
	}
	switch {
	case q.readsBuckets(store.LatestVersion):
		return q.checkBuckets()
	case q.step == metering.Minute:
		return q.checkMinutes()
	}
	return nil
}

func (q *Query) stepName() string {
	if q.step == total {
		return totalName
	}
	return q.step.String()
}

// rollupSteps returns the steps of the rollups that the query can read, from shortest to longest.
func (q *Query) rollupSteps() []metering.Step {
	if q.step == metering.Minute {
		return []metering.Step{metering.Minute}
	}
	steps := slices.Clone(metering.RollupSteps(q.typ))
	return slices.DeleteFunc(steps, func(s metering.Step) bool { return s > q.step })
}

// perSubject reports whether the query reads the rollups of subjects.
func (q *Query) perSubject() bool { return q.bySubject || q.subject != "" }

// allSubjects reports whether the query reads the rollups of every subject.
func (q *Query) allSubjects() bool { return q.bySubject && q.subject == "" }

// ignoresLabels reports whether all series count in the same row.
func (q *Query) ignoresLabels() bool {
	return len(q.filters) == 0 && len(q.labels) == 0 && !q.allLabels
}

// rowLabels returns the labels of the row in which a series counts. Both are in canonical form. ok is false if a filter
// excludes the series.
func (q *Query) rowLabels(seriesLabels string) (kept string, ok bool) {
	labels := parseLabels(seriesLabels)
	if !q.filters.Matches(labels) {
		return "", false
	}
	labels = slices.DeleteFunc(labels, func(l quipu.Label) bool {
		return !q.allLabels && !slices.Contains(q.labels, l.Name)
	})
	return string(quipu.AppendLabels(nil, labels)), true
}

// parseLabels parses labels in canonical form.
func parseLabels(canonical string) []quipu.Label {
	_, labels, _ := quipu.ParseSeries("m" + canonical)
	return labels
}
