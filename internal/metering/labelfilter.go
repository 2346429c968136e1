package metering

import (
	"slices"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/limit"
)

// LabelPrefix may precede a label name in a query parameter, to distinguish it from a keyword.
const LabelPrefix = "label:"

// LabelFilter selects series. It holds the allowed values by label name, where the empty value stands
// for an absent label. The zero value selects all series.
type LabelFilter map[string][]string

// ParseLabelFilter parses the values of the query parameter "label", which have the form NAME=VALUE.
func ParseLabelFilter(params []string) (LabelFilter, error) {
	if len(params) > limit.UsageLabels {
		return nil, quipu.Invalid("label", "appears %d times: the limit is %d", len(params), limit.UsageLabels)
	}
	f := make(LabelFilter)
	for _, param := range params {
		name, value, ok := strings.Cut(strings.TrimPrefix(param, LabelPrefix), "=")
		if !ok || !quipu.IsLabelName(name) {
			return nil, quipu.Invalid("label",
				"must be a label name, an equals sign and a value, such as plan=pro, not %.64q", param)
		}
		f[name] = append(f[name], value)
	}
	return f, nil
}

// Matches reports whether f selects a series with the given labels.
func (f LabelFilter) Matches(labels []quipu.Label) bool {
	for name, values := range f {
		value := ""
		if i := slices.IndexFunc(labels, func(l quipu.Label) bool { return l.Name == name }); i >= 0 {
			value = labels[i].Value
		}
		if !slices.Contains(values, value) {
			return false
		}
	}
	return true
}
