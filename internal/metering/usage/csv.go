package usage

import (
	"encoding/csv"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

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
			record = append(record, escapeFormulas(Cell(&row, column)))
		}
		out.Write(append(record, row.Value.String()))
	}
	out.Flush()
	return out.Error()
}

// separators holds the characters other than the comma at which a spreadsheet may start a new cell or row. Quotes do
// not prevent that: to a spreadsheet that splits at semicolons, the quote after a comma is in the middle of a cell.
const separators = ";\t\n\v\f\r\u0085\u2028\u2029"

// formulaPrefixes holds the characters with which a formula may start, according to OWASP's page "CSV Injection".
const formulaPrefixes = "=+-@＝＋－＠"

var number = regexp.MustCompile(`^-[0-9]+(\.[0-9]+)?$`)

// mayBeStripped reports whether a spreadsheet may ignore r at the start of a cell.
func mayBeStripped(r rune) bool { return r == '"' || unicode.In(r, unicode.Z, unicode.C) }

// escapeFormulas puts an apostrophe before each part of value that may become a cell with a formula. A number after a
// separator is no exception, because its cell would continue with the next columns. A leading apostrophe is escaped
// too, so that two values never have the same escaped form.
func escapeFormulas(value string) string {
	if number.MatchString(value) {
		return value
	}
	var escaped strings.Builder
	startsCell := true
	visible := -1 // the index of the next character that is not stripped; a run of line breaks is scanned only once
	for i, r := range value {
		if visible < i {
			visible = len(value) - len(strings.TrimLeftFunc(value[i:], mayBeStripped))
		}
		first, _ := utf8.DecodeRuneInString(value[visible:])
		if startsCell && (r == '\'' || strings.ContainsRune(formulaPrefixes, first)) {
			escaped.WriteByte('\'')
		}
		escaped.WriteRune(r)
		startsCell = strings.ContainsRune(separators, r)
	}
	return escaped.String()
}
