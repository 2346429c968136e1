package usage

import (
	"encoding/csv"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// Columns returns the headings of the columns that a report has in addition to its periods and values. by lists what it
// is grouped by. A heading is "subject" or a label name, which has a prefix if another column has the same name.
func Columns(report *quipu.Usage, by []string) (columns []string) {
	for _, entry := range by {
		names := []string{strings.TrimPrefix(entry, labelPrefix)}
		if entry == byAllLabels {
			all := make(map[string]string)
			for _, row := range report.Rows {
				maps.Copy(all, row.Labels)
			}
			names = slices.Sorted(maps.Keys(all))
		}
		for _, name := range names {
			if entry != bySubject && slices.Contains([]string{"start", "end", bySubject, "value"}, name) {
				name = labelPrefix + name
			}
			if !slices.Contains(columns, name) {
				columns = append(columns, name)
			}
		}
	}
	return columns
}

// Cell returns a row's text in one of the Columns.
func Cell(row *quipu.UsageRow, column string) string {
	if column == bySubject {
		return row.Subject
	}
	return row.Labels[strings.TrimPrefix(column, labelPrefix)]
}

// WriteCSV writes a report as CSV (RFC 4180, with Unix line endings). The columns are start, end,
// the Columns, and value.
func WriteCSV(w io.Writer, report *quipu.Usage, by []string) error {
	out, columns := csv.NewWriter(w), Columns(report, by)
	record := slices.Concat([]string{"start", "end"}, columns, []string{"value"})
	out.Write(record) // the first error is also returned by Error
	for _, row := range report.Rows {
		record = append(record[:0], formatTime(row.Start), formatTime(row.End))
		for _, column := range columns {
			record = append(record, escapeFormula(Cell(&row, column)))
		}
		out.Write(append(record, row.Value.String()))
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
