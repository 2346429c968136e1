package fields

import (
	"encoding/binary"
	"errors"
	"math"
	"strings"
	"testing"
)

func encode(a uint64, b int64, text string, rest []byte) []byte {
	v := binary.AppendVarint(binary.AppendUvarint([]byte{3}, a), b)
	return append(AppendText(v, text), rest...)
}

// FuzzReader: whatever the bytes are, nothing is read that is not there, and what was
// written is read back.
func FuzzReader(f *testing.F) {
	f.Add(encode(math.MaxUint64, math.MinInt64, "text", []byte{1}))
	f.Add(encode(0, 0, "", nil))
	f.Add([]byte{3, 1, 2, 200, 1})
	f.Fuzz(func(t *testing.T, value []byte) {
		r := Read(value, 3)
		a, b, text, rest := r.Uvarint(), r.Varint(), r.Text(), r.Rest()
		if err := r.Err(); err != nil {
			if !errors.Is(err, ErrFormat) || r.More() || r.Byte() != 0 || r.Uvarint() != 0 || r.Text() != "" || len(r.Take(8)) != 8 {
				t.Fatalf("after %v it reads on", err)
			}
			return
		}
		again := Read(encode(a, b, text, rest), 3)
		if again.Uvarint() != a || again.Varint() != b || again.Text() != text || string(again.Rest()) != string(rest) || again.Err() != nil {
			t.Fatalf("%d, %d, %q, %x are read as something else: %v", a, b, text, rest, again.Err())
		}
	})
}

func TestErrors(t *testing.T) {
	later := Read([]byte{4, 1}, 3)
	later.Byte()
	if err := later.Err(); !errors.Is(err, ErrFormat) || !strings.Contains(err.Error(), "it is 4, this program knows 3") {
		t.Errorf("a later format: %v", err)
	}
	more := Read([]byte{3, 1}, 3)
	if err := more.Err(); !errors.Is(err, ErrFormat) {
		t.Errorf("a byte too many: %v", err)
	}
	empty := Read(nil, 3)
	if err := empty.Err(); !errors.Is(err, ErrFormat) {
		t.Errorf("no value: %v", err)
	}
}
