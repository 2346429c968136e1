package guard

import (
	"reflect"
	"testing"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

func FuzzHead(f *testing.F) {
	h := &Head{}
	for i := range byte(maxMarks + 2) {
		f.Add(h.encoded)
		h = h.next(writerID{i}, uint64(i)*1000, []byte{i})
	}
	f.Add(h.encoded)
	f.Fuzz(func(t *testing.T, data []byte) {
		h, err := decode(data)
		if err != nil {
			return
		}
		again, err := decode(h.append(nil))
		if err != nil {
			t.Fatal(err)
		}
		h.encoded, again.encoded = nil, nil
		if !reflect.DeepEqual(h, again) {
			t.Fatalf("%+v is read as %+v", h, again)
		}
	})
}

// TestMarks: a head remembers the last writers, each once.
func TestMarks(t *testing.T) {
	h := &Head{}
	for i := range 100 {
		h = h.next(writerID{byte(i % 20)}, uint64(i), nil)
		found, err := Find([]table.Cell{{Name: headCell, Value: h.encoded}})
		if err != nil || !reflect.DeepEqual(found.marks, h.marks) || found.dropped != h.dropped || found.version != uint64(i+1) {
			t.Fatalf("after %d changes: %+v, %v, want %+v", i+1, found, err, h)
		}
	}
	if len(h.marks) != maxMarks || h.marks[0].number != 99 || h.marks[maxMarks-1].number != 100-maxMarks || h.dropped != 100-maxMarks {
		t.Errorf("%+v", h)
	}
}
