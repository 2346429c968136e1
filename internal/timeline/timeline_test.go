package timeline

import (
	"slices"
	"testing"
)

func TestAt(t *testing.T) {
	original := Timeline{{1, 100}, {5, 200}}
	extended := original.With(Span{9, 300}, 2)
	for index, want := range map[uint64]uint64{0: 0, 4: 0, 5: 200, 8: 200, 9: 300, 99: 300} {
		if got, known := extended.At(index); got.Writer != want || known != (want != 0) {
			t.Errorf("At(%d) = %v, %t; want writer %d", index, got, known, want)
		}
	}
	if !slices.Equal(original, Timeline{{1, 100}, {5, 200}}) {
		t.Errorf("With changed its receiver to %v", original)
	}
}

func TestEncoding(t *testing.T) {
	for _, want := range []Timeline{nil, {{0, 1 << 63}, {5, 2}}} {
		data := want.Encode(nil)
		got, rest, err := Decode(append(data, "rest"...))
		if !slices.Equal(got, want) || string(rest) != "rest" || err != nil {
			t.Errorf("Decode = %v, %q, %v; want %v and the rest", got, rest, err, want)
		}
		for n := range data {
			if got, _, err := Decode(data[:n]); err == nil {
				t.Errorf("Decode of %d bytes = %v, want an error", n, got)
			}
		}
	}
}
