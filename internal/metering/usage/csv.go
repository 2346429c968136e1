package usage

import (
	"encoding/csv"
	"io"
	"regexp"
	"slices"
)

// WriteCSV writes the report as CSV (RFC 4180, with Unix line endings). The columns are start, the labels, and value.
func (r *Report) WriteCSV(w io.Writer) error {
	out := csv.NewWriter(w)
	record := []string{"start"}
	for _, name := range r.Labels {
		if name == "start" || name == "value" {
			name = "label:" + name
		}
		record = append(record, name)
	}
	record = append(record, "value")
	out.Write(record) // the first error is also returned by Error
	for _, row := range r.Rows {
		clear(record)
		record[0], record[len(record)-1] = FormatTime(row.Start), row.Value.String()
		for _, l := range row.Labels {
			record[1+slices.Index(r.Labels, l.Name)] = escapeFormula(l.Value)
		}
		out.Write(record)
	}
	out.Flush()
	return out.Error()
}

var (
	// formula matches the text that a spreadsheet may evaluate, according to OWASP's page "CSV Injection". It also
	// matches a leading apostrophe, so that two values never have the same escaped form.
	formula = regexp.MustCompile(`^[\s\p{Z}]*[=+\-@＝＋－＠]|^['\n]`)
	number  = regexp.MustCompile(`^-[0-9]+(\.[0-9]+)?$`)
)

func escapeFormula(value string) string {
	if formula.MatchString(value) && !number.MatchString(value) {
		return "'" + value
	}
	return value
}
