package httpapi

import (
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"slices"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// encodeUsage produces the same bytes as writeJSON. It encodes the rows, which are the last field, without reflection.
// That saves about two fifths of the CPU time of a long report.
func encodeUsage(report quipu.Usage, quoted bool) ([]byte, error) {
	const end, rowBytes = "]}", 128
	e := rowEncoder{rows: report.Rows, quoted: quoted}
	report.Rows = nil
	out, err := json.Marshal(report, encodeOptions[quoted])
	if err != nil {
		return nil, encodeError(err)
	}
	out = slices.Grow(bytes.TrimSuffix(out, []byte(end)), len(e.rows)*rowBytes)
	for i := range e.rows {
		if i > 0 {
			out = append(out, ',')
		}
		if out, err = e.appendRow(out, i); err != nil {
			return nil, encodeError(err)
		}
	}
	return append(out, end+"\n"...), nil
}

// rowEncoder encodes the rows of a report, in order.
type rowEncoder struct {
	rows       []quipu.UsageRow
	quoted     bool
	start, end timeEncoder
	labelNames []string
}

func (e *rowEncoder) appendRow(out []byte, i int) (_ []byte, err error) {
	row := &e.rows[i]
	if out, err = e.start.append(append(out, `{"start":"`...), row.Start); err != nil {
		return nil, err
	}
	if out, err = e.end.append(append(out, `","end":"`...), row.End); err != nil {
		return nil, err
	}
	out = append(out, '"')
	if row.Subject != "" {
		if out, err = jsontext.AppendQuote(append(out, `,"subject":`...), row.Subject); err != nil {
			return nil, err
		}
	}
	if out, err = e.appendLabels(append(out, `,"labels":`...), row.Labels); err != nil {
		return nil, err
	}
	out = appendDecimal(append(out, `,"value":`...), row.Value, e.quoted)
	return append(out, '}'), nil
}

func (e *rowEncoder) appendLabels(out []byte, labels map[string]string) (_ []byte, err error) {
	e.labelNames = e.labelNames[:0]
	for name := range labels {
		e.labelNames = append(e.labelNames, name)
	}
	slices.Sort(e.labelNames)
	out = append(out, '{')
	for i, name := range e.labelNames {
		if i > 0 {
			out = append(out, ',')
		}
		if out, err = jsontext.AppendQuote(out, name); err != nil {
			return nil, err
		}
		if out, err = jsontext.AppendQuote(append(out, ':'), labels[name]); err != nil {
			return nil, err
		}
	}
	return append(out, '}'), nil
}

// timeEncoder remembers the text of the last time, because adjacent rows often have the same period.
type timeEncoder struct {
	last time.Time
	text []byte
}

func (e *timeEncoder) append(out []byte, t time.Time) (_ []byte, err error) {
	if e.text == nil || !t.Equal(e.last) || t.Location() != e.last.Location() {
		e.last = t
		e.text, err = t.AppendText(e.text[:0])
	}
	return append(out, e.text...), err
}
