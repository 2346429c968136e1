// Package fields reads the values of a table's cells, field by field, for all packages of
// the store that keep something there. Each value begins with the number of its format,
// so that a program which meets a later one says so and leaves it alone.
//
// Values are written with package binary's Append functions.
package fields

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// ErrFormat says that a cell can't be read: it is damaged, or a newer program wrote it.
var ErrFormat = errors.New("a cell in an unknown format")

// Reader takes fields from the front of a value. After a failure it reads zeros, so that
// only Err has to be asked, at the end.
type Reader struct {
	rest []byte
	err  error
}

// Read begins with a value that is to have this format.
func Read(value []byte, format byte) *Reader {
	r := &Reader{rest: value} // on the caller's stack, for that a compiler has to inline this
	r.begin(format)
	return r
}

func (r *Reader) begin(format byte) {
	if got := r.Byte(); r.err == nil && got != format {
		r.fail(fmt.Errorf("%w: it is %d, this program knows %d", ErrFormat, got, format))
	}
}

func (r *Reader) fail(err error) {
	if r.err == nil {
		r.rest, r.err = nil, err
	}
}

// Require fails unless what was read makes sense.
func (r *Reader) Require(sense bool) {
	if !sense {
		r.fail(fmt.Errorf("%w: it is damaged", ErrFormat))
	}
}

// Take returns the next n bytes, which are part of the value. n is nothing that was read:
// after a failure it returns as many zeros.
func (r *Reader) Take(n int) []byte {
	if r.Require(n <= len(r.rest)); r.err != nil {
		return make([]byte, n)
	}
	b := r.rest[:n:n]
	r.rest = r.rest[n:]
	return b
}

// Byte returns the next byte.
func (r *Reader) Byte() byte { return r.Take(1)[0] }

// Uvarint reads what binary.AppendUvarint wrote.
func (r *Reader) Uvarint() uint64 {
	v, n := binary.Uvarint(r.rest)
	if r.Require(n > 0); r.err != nil {
		return 0
	}
	r.rest = r.rest[n:]
	return v
}

// Varint reads what binary.AppendVarint wrote.
func (r *Reader) Varint() int64 {
	v, n := binary.Varint(r.rest)
	if r.Require(n > 0); r.err != nil {
		return 0
	}
	r.rest = r.rest[n:]
	return v
}

// Text reads a text behind its length.
func (r *Reader) Text() string {
	n := r.Uvarint()
	r.Require(n <= uint64(len(r.rest)))
	if r.err != nil {
		return ""
	}
	return string(r.Take(int(n)))
}

// AppendText is the reverse of Text.
func AppendText(b []byte, s string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(s))), s...)
}

// More reports whether something is left to read.
func (r *Reader) More() bool { return len(r.rest) > 0 }

// Rest takes all that is left.
func (r *Reader) Rest() []byte { return r.Take(len(r.rest)) }

// Err returns nil if all fields were there, and nothing else.
func (r *Reader) Err() error {
	r.Require(len(r.rest) == 0)
	return r.err
}
