package quipu

import (
	"maps"
	"slices"
	"strings"
)

// SeriesName returns the canonical name of the counter or item set that holds a series, such as
// requests_total{code="500",job="web"}. The labels are sorted, and those with an empty value are omitted. A series
// without labels has the name of its metric.
//
// metric can be any valid name without "{". Label names must match [a-zA-Z_][a-zA-Z0-9_]* and not start with "__".
// Values must be UTF-8 without control characters other than a newline. For other input, and if the name would exceed
// [MaxNameBytes], SeriesName returns an [Error] with code [CodeInvalid].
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
			return "", Invalid("labels",
				`has the invalid name %.64q: use letters, digits and "_", and do not start with a digit or "__"`, name)
		}
		sorted = append(sorted, Label{Name: name, Value: labels[name]})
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
