package quipu

import (
	"maps"
	"slices"
	"strings"
)

// Label is one dimension of a series.
type Label struct{ Name, Value string }

// SeriesName returns the canonical name of the counter or item set that holds a series, such as
// requests_total{code="500",job="web"}. The labels are sorted, and those with an empty value are omitted. A series
// without labels has the name of its metric.
//
// metric can be any valid name without "{". Label names must satisfy [IsLabelName], and values must be UTF-8 without
// control characters other than a newline. For other input, and if the name would exceed [MaxNameBytes], SeriesName
// returns an [Error] with code [CodeInvalid].
func SeriesName(metric string, labels map[string]string) (string, error) {
	if err := ValidateName(metric); err != nil {
		return "", err
	}
	if strings.Contains(metric, "{") {
		return "", Invalid("name", `%q contains "{": pass the labels separately`, metric)
	}
	sorted := make([]Label, 0, len(labels))
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		if !IsLabelName(name) {
			return "", Invalid("labels", `has the invalid name %.64q: use letters, digits and "_", and do not start with a digit or "__"`, name)
		}
		sorted = append(sorted, Label{name, labels[name]})
	}
	name := string(AppendLabels([]byte(metric), sorted))
	switch {
	case len(name) > MaxNameBytes:
		return "", Invalid("labels", "make the series name %d bytes long: the limit is %d", len(name), MaxNameBytes)
	case !IsValidName(name):
		return "", Invalid("labels", "has a value with a control character or invalid UTF-8")
	}
	return name, nil
}

// IsLabelName reports whether s is a label name that Prometheus accepts and does not reserve: it matches
// [a-zA-Z_][a-zA-Z0-9_]* and does not start with "__".
func IsLabelName(s string) bool {
	for i := range len(s) {
		if c := s[i]; c != '_' && (c|0x20 < 'a' || c|0x20 > 'z') && (i == 0 || c < '0' || c > '9') {
			return false
		}
	}
	return s != "" && !strings.HasPrefix(s, "__")
}

// AppendLabels appends the labels as they appear in a series name, in the Prometheus text format. They must be sorted
// by name. It skips labels with an empty value, and appends nothing if none remains. It does not validate the labels.
func AppendLabels(dst []byte, sorted []Label) []byte {
	separator := byte('{')
	for _, l := range sorted {
		if l.Value == "" {
			continue
		}
		dst = append(append(append(dst, separator), l.Name...), `="`...)
		dst = append(append(dst, labelEscaper.Replace(l.Value)...), '"')
		separator = ','
	}
	if separator == ',' {
		dst = append(dst, '}')
	}
	return dst
}

var (
	labelEscaper   = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)
	labelUnescaper = strings.NewReplacer(`\\`, `\`, `\"`, `"`, `\n`, "\n")
)

// ParseSeriesName is the reverse of [SeriesName]. It returns the labels in order. ok is false unless name is
// canonical, so two different names never yield the same series.
func ParseSeriesName(name string) (metric string, labels []Label, ok bool) {
	metric, rest, more := strings.Cut(name, "{")
	for more {
		var l Label
		l.Name, rest, _ = strings.Cut(rest, `="`)
		end := closingQuote(rest)
		if end < 0 || !IsLabelName(l.Name) || len(labels) > 0 && l.Name <= labels[len(labels)-1].Name {
			return "", nil, false
		}
		if l.Value = rest[:end]; strings.Contains(l.Value, `\`) {
			l.Value = labelUnescaper.Replace(l.Value)
		}
		labels = append(labels, l)
		rest, more = strings.CutPrefix(rest[end+1:], ",")
	}
	var buf [MaxNameBytes]byte
	if metric == "" || !IsValidName(name) || string(AppendLabels(buf[:0], labels)) != name[len(metric):] {
		return "", nil, false
	}
	return metric, labels, true
}

// closingQuote returns the index of the first quote in s that is not escaped, or -1.
func closingQuote(s string) int {
	for i := 0; i < len(s); i++ {
		switch s[i] {
		case '\\':
			i++
		case '"':
			return i
		}
	}
	return -1
}
