package respapi

import (
	"strconv"
	"sync/atomic"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// writer encodes replies into a buffer, in RESP2 or RESP3.
type writer struct {
	buf    []byte
	resp3  bool
	errors *atomic.Uint64 // counts the error replies, unless it is nil
}

func (w *writer) simple(s string) { w.line('+', s) }

// error writes an error reply. s must start with a prefix such as "ERR".
func (w *writer) error(s string) {
	w.countError()
	w.line('-', s)
}

func (w *writer) countError() {
	if w.errors != nil {
		w.errors.Add(1)
	}
}

func (w *writer) line(kind byte, s string) {
	w.buf = append(w.buf, kind)
	w.buf = append(w.buf, s...)
	w.buf = append(w.buf, '\r', '\n')
}

func (w *writer) number(kind byte, n int64) {
	w.buf = append(w.buf, kind)
	w.buf = strconv.AppendInt(w.buf, n, 10)
	w.buf = append(w.buf, '\r', '\n')
}

func (w *writer) int(n int64) { w.number(':', n) }

func (w *writer) bulk(s string) {
	w.number('$', int64(len(s)))
	w.buf = append(w.buf, s...)
	w.buf = append(w.buf, '\r', '\n')
}

// sum writes a number from the result of an integer add. The number has a fraction only if the add replays the
// request ID of an add that was made over HTTP or with INCRBYFLOAT. It is then written as a bulk string, rather than truncated.
func (w *writer) sum(d quipu.Decimal) {
	if d.IsInteger() {
		w.int(d.Floor())
	} else {
		w.bulkDecimal(d)
	}
}

// bulkDecimal writes d as a bulk string, which is how Redis returns stored values.
func (w *writer) bulkDecimal(d quipu.Decimal) {
	var digits [len("-9223372036854775808.") + quipu.DecimalPlaces]byte
	b := d.Append(digits[:0])
	w.number('$', int64(len(b)))
	w.buf = append(w.buf, b...)
	w.buf = append(w.buf, '\r', '\n')
}

// double writes d as a double with all of its digits. In RESP2, it is a bulk string.
func (w *writer) double(d quipu.Decimal) {
	if w.resp3 {
		w.buf = append(d.Append(append(w.buf, ',')), '\r', '\n')
		return
	}
	w.bulkDecimal(d)
}

func (w *writer) null() {
	if w.resp3 {
		w.buf = append(w.buf, "_\r\n"...)
		return
	}
	w.buf = append(w.buf, "$-1\r\n"...)
}

func (w *writer) nullArray() {
	if w.resp3 {
		w.buf = append(w.buf, "_\r\n"...)
		return
	}
	w.buf = append(w.buf, "*-1\r\n"...)
}

func (w *writer) array(n int) { w.number('*', int64(n)) }

// set starts a set of n elements. In RESP2, it is an array.
func (w *writer) set(n int) {
	if w.resp3 {
		w.number('~', int64(n))
		return
	}
	w.array(n)
}

// dict starts a map of n pairs. In RESP2, it is a flat array.
func (w *writer) dict(n int) {
	if w.resp3 {
		w.number('%', int64(n))
		return
	}
	w.array(2 * n)
}

// verbatim writes s as a verbatim string of plain text. In RESP2, it is a bulk string.
func (w *writer) verbatim(s string) {
	if w.resp3 {
		w.number('=', int64(len("txt:")+len(s)))
		w.buf = append(w.buf, "txt:"...)
		w.buf = append(w.buf, s...)
		w.buf = append(w.buf, '\r', '\n')
		return
	}
	w.bulk(s)
}

// valueIf writes value as a bulk string if it exists, and null otherwise.
func (w *writer) valueIf(exists bool, value quipu.Decimal) {
	if exists {
		w.bulkDecimal(value)
	} else {
		w.null()
	}
}

// lengthIf writes the length of the value's text if it exists, and 0 otherwise.
func (w *writer) lengthIf(exists bool, value quipu.Decimal) {
	if exists {
		w.int(int64(len(value.String())))
	} else {
		w.int(0)
	}
}

// oneIf writes 1 or 0.
func (w *writer) oneIf(condition bool) {
	if condition {
		w.int(1)
	} else {
		w.int(0)
	}
}
