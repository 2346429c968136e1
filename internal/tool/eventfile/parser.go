package eventfile

import (
	"cmp"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering/usage"
	"github.com/quipudb/quipu/internal/wire"
)

// evidence is a set of conventions that unambiguous cells of a file have shown.
type evidence uint8

const (
	decimalPoint evidence = 1 << iota // 2.5
	decimalComma                      // 2,5
	digitGroups                       // 1,250,000
	dayFirst                          // 25/03/2027
	monthFirst                        // 03/25/2027
	exactWidth                        // a row has as many cells as the header
)

// cell is the value of one column in one row.
type cell struct {
	column *column
	text   string        // empty for null
	kind   jsontext.Kind // kindCSV, or that of a JSON value
}

const kindCSV jsontext.Kind = 0

// parser makes one pass over a file.
type parser struct {
	Options
	file      *file
	check     *check
	validator usage.Validator
	totals    totals

	columns []*column
	byName  map[string]*column // by the folded name, and by each spelling of a key

	delimiter    rune // 0 for JSON Lines
	rows         int  // so far
	row          Row  // the current one
	idParts      []string
	needed       string // fieldValue or fieldItem, if --field names one
	mayBeEscaped bool   // whether the current line is also valid JSON in the text format of COPY
}

func newParser(f *file, options Options, c *check) *parser {
	p := &parser{Options: options, file: f, check: c, byName: make(map[string]*column)}
	p.idParts = make([]string, len(p.IDColumns))
	for _, field := range []string{fieldItem, fieldValue} {
		if p.Fields[field] != "" {
			p.needed = field
		}
	}
	return p
}

// report records a problem of the current row, unless there is one with the same key and format.
func (p *parser) report(key, format string, args ...any) {
	p.check.report(key, "%v: "+format, append([]any{p.row.Position}, args...)...)
}

// endFile reports the problems that only all rows can show.
func (p *parser) endFile(isComplete bool) {
	if len(p.columns) > 0 || p.file.rest != nil {
		p.checkColumns()
	}
	if isComplete {
		p.totals.check(p.check)
	}
	for _, c := range p.columns {
		if c.firstLong != "" && !c.hasAllDigits {
			p.check.report(c.name, "%s may have lost digits in a spreadsheet, because its numbers, such as %.64s, have only "+
				"zeros after the 15th digit; export it as text, or, to take it as written, use --text with that column",
				inFile(p.file.name, fmt.Sprintf("the column %.64q", c.name)), c.firstLong)
		}
	}
}

// parse returns the event of a record, which is valid until the next call. It is meaningless after a problem.
func (p *parser) parse(r record) *Row {
	p.rows++
	row := &p.row
	*row = Row{Position: Position{p.file.name, r.line}, Err: r.err}
	row.Name = p.Name
	if r.err != nil {
		return row
	}
	// An event without a value counts 1, which is wrong if the value is merely missing.
	needed := p.needed
	note := func(field string, err error) { // the other cells may still have problems
		if row.Err == nil && err != nil {
			row.Err, row.ErrField = err, field
		}
	}
	clear(p.idParts)
	for _, c := range r.cells {
		p.noteIfUnused(c)
		if c.saysTotal() {
			row.title = c.column
		}
		for _, field := range c.column.fields {
			if field == fieldValue || field == fieldItem && needed == "" {
				needed = field
			}
			note(field, p.setField(field, c))
		}
		for _, label := range c.column.labels {
			note(fieldLabels, p.setLabel(label, c))
		}
		if c.column.idPart >= 0 && !p.isNull(c) {
			note(fieldID, p.setIDPart(c))
		}
	}
	if p.IDFromContent {
		row.ID = "pending" // see Input.Read
	} else if len(p.idParts) > 0 {
		row.ID = joinID(p.idParts)
	}
	switch {
	case row.Time.IsZero() && row.title != nil:
		row.Err, row.ErrField = errors.New("the row looks like a row of totals, not an event; delete it"), ""
	case row.Err != nil:
	case row.Time.IsZero(): // such an event would count again once its ID has expired
		note(fieldTime, errors.New("time is required, such as 2026-03-01T09:00:00Z"))
	case row.ID == "":
		note(fieldID, errors.New("id must not be empty"))
	case needed != "" && !row.HasValue && row.Item == "":
		note(needed, fmt.Errorf("%s must not be empty or null", needed))
	default:
		if row.valid, row.Err = p.validator.Validate(&row.EventFields); row.Err == nil {
			p.check.addValue(row)
		} else if invalid, ok := errors.AsType[*quipu.Error](row.Err); ok {
			row.ErrField = invalid.Field
		}
	}
	if row.Err == nil || row.title == nil { // a total includes the malformed rows
		p.totals.add(row)
	}
	return row
}

func (p *parser) setField(field string, c cell) (err error) {
	if field == fieldSubject && c.kind == '"' && c.text == "" && !slices.Contains(p.Null, "") {
		p.report("", `subject "" may come from a failed lookup; if it means that there is none, use --null ''`)
	}
	row := &p.row
	switch {
	case p.isNull(c):
	case field == fieldTime:
		row.Time, err = p.parseTime(strings.TrimSpace(c.text))
	case field == fieldValue:
		row.Value, err = p.parseValue(c)
		row.HasValue = true
	case field == fieldLabels:
		err = p.setLabels(c)
	case c.kind == 't' || c.kind == 'f':
		err = fmt.Errorf("%s must be a string or a number, not %s", field, c.text)
	case field == fieldID:
		row.ID, err = p.parseText(field, c)
	case field == fieldName:
		row.Name, err = p.parseText(field, c)
	case field == fieldSubject:
		row.Subject, err = p.parseText(field, c)
	default:
		row.Item, err = p.parseText(field, c)
	}
	return err
}

// isNull reports whether a cell has no value. Databases write \N for that.
func (p *parser) isNull(c cell) bool {
	if c.text == "" || c.kind != kindCSV {
		return c.text == ""
	}
	text := strings.TrimSpace(c.text)
	return text == "" && !c.column.isText || text == `\N` || slices.Contains(p.Null, text)
}

// isNullWord reports whether a program may have written the text in place of a missing value.
func isNullWord(text string) bool {
	switch text {
	case "NULL", "Null", "null", "(null)", "(NULL)", "[NULL]", "<null>", `\\N`, // databases and their clients
		"NaN", "nan", "None", "<NA>", "NA", "<nil>", "undefined", // languages
		"N/A", "n/a", "#N/A", "#REF!", "#VALUE!", "#NAME?", "#DIV/0!", "#NUM!", "#NULL!", "#ERROR!": // spreadsheets
		return true
	}
	return false
}

var (
	// roundedNumber requires a fraction or a sign, which keeps hexadecimal IDs such as 1e10 apart.
	roundedNumber = regexp.MustCompile(`^-?\d([.,]\d+[eE]\+?|[eE]\+)\d+$|^-?\d{16,}\.0$`)
	// formattedID matches ="0012" and '0012, which keep a spreadsheet from reading a number, and 1,234,567.
	formattedID   = regexp.MustCompile(`^(=".*"|'\d+|[1-9]\d{0,2}(,\d{3})+)$`)
	integralFloat = regexp.MustCompile(`^(-?\d+)[.,]0+$`)
	// doubledEscape matches what remains of a JSON escape whose backslash was doubled.
	doubledEscape = regexp.MustCompile(`\\\\|\\u[[:xdigit:]]{4}`)
)

func asWritten(c cell) string {
	return fmt.Sprintf("to take it as written, use --text with the column %.64q", c.column.name)
}

// parseText returns the text of an ID, name, subject, item or label. Those are compared by their bytes, so it reports
// any sign that the file's writer has changed them.
func (p *parser) parseText(what string, c cell) (string, error) {
	text, name := c.text, c.column.name
	switch {
	case c.kind == '{' || c.kind == '[':
		return "", fmt.Errorf("%s must be a string or a number, not %.64q", what, text)
	case what == fieldID && wire.CheckID(text) != nil: // no flag makes it valid
		return "", wire.CheckID(text)
	case c.column.isText, p.reportNullWord(what, c):
		return text, nil
	case c.kind == '"' && p.mayBeEscaped && doubledEscape.MatchString(text):
		p.report("", "PostgreSQL's COPY may have doubled the backslashes of %.64q; use --unescape, or, %s",
			text, asWritten(c))
	}
	text = p.unescapeCell(c)
	if trimmed := strings.TrimSpace(text); trimmed != text && (p.Trim || c.kind == kindCSV) {
		if !p.Trim {
			p.report("", "%s %.64q has spaces around it; use --trim, or, %s", what, text, asWritten(c))
		}
		text = trimmed
	}
	const exactDigits = 15 // of a spreadsheet
	if len(text) > exactDigits && text[0] != '0' && !c.column.hasAllDigits && isDigits(text) {
		c.column.firstLong = cmp.Or(c.column.firstLong, text)
		c.column.hasAllDigits = strings.Trim(text[exactDigits:], "0") != ""
	}
	hasExponent := c.kind == '0' && strings.ContainsAny(text, "eE")
	mayBeNumber := text != "" && (isDigit(text[0]) || text[0] == '-' || text[0] == '=' || text[0] == '\'')
	if c.kind == '"' && !c.column.isInteger || !mayBeNumber || !hasExponent && !strings.ContainsAny(text, ".,+='") {
		return text, nil
	}
	if c.kind == kindCSV && formattedID.MatchString(text) {
		p.report(name, "%s %.64q may have been formatted for a spreadsheet; export the column as plain text, or, %s",
			what, text, asWritten(c))
	} else if hasExponent || roundedNumber.MatchString(text) {
		p.report(name, "%s %.64q is a floating-point number, which may have lost digits; export the column as text, or, %s",
			what, text, asWritten(c))
	} else if match := integralFloat.FindStringSubmatch(text); match != nil {
		if !c.column.isInteger {
			p.report(name, "%s %.64q may be an integer as pandas writes it, without any leading zeros; "+
				"use --integer or --text with the column %.64q", what, text, name)
		}
		text = match[1]
	}
	return text, nil
}

// reportNullWord reports a problem, and returns true, if a cell of CSV may stand for a missing value.
func (p *parser) reportNullWord(what string, c cell) bool {
	text := strings.TrimSpace(c.text)
	if c.kind != kindCSV || c.column.isText || !isNullWord(text) {
		return false
	}
	p.report(text, "%s %q may mean that there is none; use --null '%s', or, %s", what, text, text, asWritten(c))
	return true
}

// unescapeCell returns the text of a cell. Between tabs, databases write backslash escapes, but spreadsheets do not.
// Snowflake doubles backslashes between commas too. In a column of labels, that is more likely the escape of JSON.
func (p *parser) unescapeCell(c cell) string {
	switch {
	case c.kind != kindCSV || c.column.isText || !strings.Contains(c.text, `\`):
	case p.Unescape:
		return unescape(c.text)
	case p.delimiter == '\t', strings.Contains(c.text, `\\`) && !slices.Contains(c.column.fields, fieldLabels):
		p.report("", "%.64q may have a backslash escape of a database; use --unescape, or, %s", c.text, asWritten(c))
	}
	return c.text
}

func (p *parser) setLabel(name string, c cell) error {
	if p.isNull(c) {
		return nil
	}
	text, err := p.parseText("label", c)
	switch i := slices.IndexFunc(p.row.Labels, func(l quipu.Label) bool { return l.Name == name }); {
	case err != nil:
		return fmt.Errorf("%.64q: %w", name, err)
	case i >= 0 && p.row.Labels[i].Value != text:
		return fmt.Errorf("the label %.64q is both %.64q and %.64q", name, p.row.Labels[i].Value, text)
	case len(p.row.Labels) == quipu.MaxNameBytes: // a series name has no room for them
		return errors.New("the row has too many labels")
	case i < 0:
		p.row.Labels = append(p.row.Labels, quipu.Label{Name: name, Value: text})
	}
	return nil
}

// setLabels adds the members of a JSON object to the labels.
func (p *parser) setLabels(c cell) error {
	object := strings.TrimSpace(p.unescapeCell(c))
	if object == "[]" || object == "null" || p.reportNullWord(fieldLabels, c) { // PHP writes an empty map as an array
		return nil
	}
	if !strings.ContainsAny(object, `"\`) { // pandas and ClickHouse write {'app': 'web'}
		object = strings.ReplaceAll(object, "'", `"`)
	}
	if value := jsontext.Value(object); value.Kind() != '{' || !value.IsValid() {
		return fmt.Errorf(`labels must be a JSON object such as {"app":"web"}, not %.64q; export the column as JSON`,
			c.text)
	}
	d := jsontext.NewDecoder(strings.NewReader(object))
	return wire.EachMember(d, func(key []byte) error {
		name := string(key)
		value, err := readCell(d, c.column)
		if err != nil {
			return err
		}
		return p.setLabel(name, value)
	})
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }
