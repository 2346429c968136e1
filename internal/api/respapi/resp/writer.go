package resp

import (
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// Writer encodes replies into a buffer, in RESP2 or RESP3. The zero value is an empty writer of
// RESP2. A Writer is not safe for concurrent use.
type Writer struct {
	buf    []byte
	resp3  bool
	errors *atomic.Uint64 // counts the error replies, unless it is nil
}

// NewWriter returns an empty writer of RESP2 that counts its error replies in errors.
func NewWriter(errors *atomic.Uint64) Writer { return Writer{errors: errors} }

// RESP3 reports whether the writer uses RESP3.
func (w *Writer) RESP3() bool { return w.resp3 }

// SetRESP3 selects the protocol of the following replies.
func (w *Writer) SetRESP3(on bool) { w.resp3 = on }

// Bytes returns the output. It is valid until the output next changes.
func (w *Writer) Bytes() []byte { return w.buf }

// Len returns the size of the output in bytes.
func (w *Writer) Len() int { return len(w.buf) }

// Cap returns the capacity of the buffer in bytes.
func (w *Writer) Cap() int { return cap(w.buf) }

// Truncate discards all but the first n bytes of the output, and keeps the buffer.
func (w *Writer) Truncate(n int) { w.buf = w.buf[:n] }

// Reset drops the buffer, and appends further output to dst, which may be nil. It keeps the protocol.
func (w *Writer) Reset(dst []byte) { w.buf = dst }

// Raw writes a reply that is already encoded. It does not count errors.
func (w *Writer) Raw(encoded string) { w.buf = append(w.buf, encoded...) }

// InsertHeader puts a header in front of the n elements that were written from offset start.
// writeHeader is a function such as [Writer.Array].
func (w *Writer) InsertHeader(start, n int, writeHeader func(*Writer, int)) {
	end := len(w.buf)
	writeHeader(w, n)
	header := slices.Clone(w.buf[end:])
	w.buf = slices.Insert(w.buf[:end], start, header...)
}

// Simple writes a simple string. s must not contain a line break.
func (w *Writer) Simple(s string) { w.line('+', s) }

// Error writes an error reply. s must start with a prefix such as "ERR".
func (w *Writer) Error(s string) {
	w.countError()
	w.line('-', s)
}

func (w *Writer) countError() {
	if w.errors != nil {
		w.errors.Add(1)
	}
}

func (w *Writer) line(kind byte, s string) {
	w.buf = append(w.buf, kind)
	w.buf = append(w.buf, s...)
	w.buf = append(w.buf, '\r', '\n')
}

func (w *Writer) number(kind byte, n int64) {
	w.buf = append(w.buf, kind)
	w.buf = strconv.AppendInt(w.buf, n, 10)
	w.buf = append(w.buf, '\r', '\n')
}

// Int writes an integer.
func (w *Writer) Int(n int64) { w.number(':', n) }

// Bulk writes a bulk string.
func (w *Writer) Bulk(s string) {
	w.number('$', int64(len(s)))
	w.buf = append(w.buf, s...)
	w.buf = append(w.buf, '\r', '\n')
}

// BulkDecimal writes d as a bulk string, which is how Redis returns stored values.
func (w *Writer) BulkDecimal(d quipu.Decimal) {
	var digits [len("-9223372036854775808.") + quipu.DecimalPlaces]byte
	b := d.Append(digits[:0])
	w.number('$', int64(len(b)))
	w.buf = append(w.buf, b...)
	w.buf = append(w.buf, '\r', '\n')
}

// Double writes d as a double with all of its digits. In RESP2, it is a bulk string.
func (w *Writer) Double(d quipu.Decimal) {
	if w.resp3 {
		w.buf = append(d.Append(append(w.buf, ',')), '\r', '\n')
		return
	}
	w.BulkDecimal(d)
}

// Null writes a null. In RESP2, it is a null bulk string.
func (w *Writer) Null() {
	if w.resp3 {
		w.buf = append(w.buf, "_\r\n"...)
		return
	}
	w.buf = append(w.buf, "$-1\r\n"...)
}

// NullArray writes a null. In RESP2, it is a null array.
func (w *Writer) NullArray() {
	if w.resp3 {
		w.buf = append(w.buf, "_\r\n"...)
		return
	}
	w.buf = append(w.buf, "*-1\r\n"...)
}

// Array starts an array of n elements.
func (w *Writer) Array(n int) { w.number('*', int64(n)) }

// Set starts a set of n elements. In RESP2, it is an array.
func (w *Writer) Set(n int) {
	if w.resp3 {
		w.number('~', int64(n))
		return
	}
	w.Array(n)
}

// Map starts a map of n pairs. In RESP2, it is a flat array.
func (w *Writer) Map(n int) {
	if w.resp3 {
		w.number('%', int64(n))
		return
	}
	w.Array(2 * n)
}

// Verbatim writes s as a verbatim string of plain text. In RESP2, it is a bulk string.
func (w *Writer) Verbatim(s string) {
	if w.resp3 {
		w.number('=', int64(len("txt:")+len(s)))
		w.buf = append(w.buf, "txt:"...)
		w.buf = append(w.buf, s...)
		w.buf = append(w.buf, '\r', '\n')
		return
	}
	w.Bulk(s)
}

// OneIf writes 1 or 0.
func (w *Writer) OneIf(condition bool) {
	if condition {
		w.Int(1)
	} else {
		w.Int(0)
	}
}

// CopyReply writes one complete RESP3 reply in the writer's protocol, and counts the errors in it.
// It returns false if the reply is malformed, and may then have written a part of it.
func (w *Writer) CopyReply(rest string) bool {
	for pending := 1; pending > 0; pending-- {
		end := strings.Index(rest, "\r\n")
		if end < 1 {
			return false
		}
		kind, text := rest[0], rest[1:end]
		size, n := end+2, 0
		if strings.IndexByte("$=*~%", kind) >= 0 {
			var err error
			if n, err = strconv.Atoi(text); err != nil || n < 0 || n > len(rest) {
				return false
			}
		}
		switch kind {
		case '$', '=':
			size += n + 2
			if size > len(rest) {
				return false
			}
			text = rest[end+2 : size-2]
		case '*', '~':
			pending += n
		case '%':
			pending += 2 * n
		case '-':
			w.countError()
		}
		w.copyElement(rest[:size], text, n)
		rest = rest[size:]
	}
	return rest == ""
}

// copyElement writes a RESP3 scalar or header in the writer's protocol. text is its content, and n
// is its length.
func (w *Writer) copyElement(encoded, text string, n int) {
	switch kind := encoded[0]; {
	case w.resp3, kind == ':', kind == '$', kind == '*', kind == '+', kind == '-':
		w.buf = append(w.buf, encoded...)
	case kind == '_':
		w.Null()
	case kind == '#':
		w.OneIf(text == "t")
	case kind == '~':
		w.Set(n)
	case kind == '%':
		w.Map(n)
	case kind == '=':
		w.Bulk(text[min(len("txt:"), n):])
	default: // a double or a big number
		w.Bulk(text)
	}
}
