package store

import (
	"encoding/binary"
	"maps"
	"math"
	"strings"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
)

var largestCell = Cell{math.MaxUint16, quipu.NewDecimal(math.MinInt64, quipu.FractionScale-1)}

func TestCutCell(t *testing.T) {
	encoded := string(AppendCell(nil, largestCell))
	if len(encoded) != maxCellBytes {
		t.Errorf("the largest cell has %d bytes, want %d", len(encoded), maxCellBytes)
	}
	if got, rest, ok := CutCell(encoded + "rest"); got != largestCell || rest != "rest" || !ok {
		t.Errorf("got %v, %q, %v; want %v and the rest", got, rest, ok, largestCell)
	}
	malformed := []string{
		string(binary.AppendUvarint(nil, math.MaxUint16+1)) + "\x00\x00",
		"\x00" + strings.Repeat("\xff", binary.MaxVarintLen64) + "\x01\x00",
		"\x00\x00" + string(binary.AppendUvarint(nil, quipu.FractionScale)),
	}
	for n := range len(encoded) {
		malformed = append(malformed, encoded[:n])
	}
	for _, data := range malformed {
		if got, _, ok := CutCell(data); ok {
			t.Errorf("%x: got %v, want a failure", data, got)
		}
	}
}

func TestFieldList(t *testing.T) {
	var list FieldList
	want := make(map[string]Cell)
	for _, field := range []string{"a", "\x00\xff", strings.Repeat("f", MaxListFieldBytes)} {
		list.Add([]byte(field), largestCell)
		want[field] = largestCell
		for _, kind := range []Kind{OpInsertFields, OpAddCells} {
			op, empty := list.Op(kind, "t", "n"), new(FieldList).Op(kind, "t", "n")
			if got := maps.Collect(Fields(&op)); !HasValidFieldList(&op) || !maps.Equal(got, want) {
				t.Errorf("%v: got the entries %v, want a valid list of %v", kind, got, want)
			}
			if size := MaxEncodedOpSize(&op) - MaxEncodedOpSize(&empty); list.Size(kind) != size {
				t.Errorf("%v: got the size %d, want %d", kind, list.Size(kind), size)
			}
		}
	}
}

func rawList(payload string, length quipu.Decimal) *Op {
	return &Op{Kind: OpAddCells, Value: length, Options: &Options{Payload: payload}}
}

const encodedEntry = "\x01f\x07\x02\x00"

func TestInvalidFieldLists(t *testing.T) {
	var tooLong FieldList
	tooLong.Add(make([]byte, MaxListFieldBytes+1), Cell{})
	for name, op := range map[string]*Op{
		"no options":        {Kind: OpAddCells, Value: quipu.Int(1)},
		"no entries":        rawList("", quipu.Int(0)),
		"length too low":    rawList(encodedEntry+encodedEntry, quipu.Int(1)),
		"length too high":   rawList(encodedEntry, quipu.Int(2)),
		"fractional length": rawList(encodedEntry, quipu.NewDecimal(1, 1)),
		"trailing byte":     rawList(encodedEntry+"\x01", quipu.Int(1)),
		"truncated cell":    rawList(encodedEntry[:4], quipu.Int(1)),
		"empty field":       rawList("\x00\x07\x02\x00", quipu.Int(1)),
		"field too long":    new(tooLong.Op(OpAddCells, "t", "n")),
	} {
		if HasValidFieldList(op) {
			t.Errorf("%s: the list is accepted", name)
		}
	}
}

// FuzzFieldList checks that a valid list has the length that it declares, on which its cost depends,
// and that it survives a round trip.
func FuzzFieldList(f *testing.F) {
	f.Add(encodedEntry, int64(1))
	f.Add(encodedEntry, int64(-1))
	f.Add(encodedEntry+"\x01g"+string(AppendCell(nil, largestCell)), int64(2))
	f.Fuzz(func(t *testing.T, payload string, length int64) {
		op := rawList(payload, quipu.Int(length))
		if !HasValidFieldList(op) {
			return
		}
		var list FieldList
		for field, cell := range Fields(op) {
			list.Add([]byte(field), cell)
		}
		if int64(list.Len()) != length {
			t.Fatalf("got %d entries, want %d", list.Len(), length)
		}
		rebuilt := list.Op(op.Kind, "", "")
		got, want := maps.Collect(Fields(&rebuilt)), maps.Collect(Fields(op))
		if !HasValidFieldList(&rebuilt) || !maps.Equal(got, want) {
			t.Fatalf("round trip: got %v, want a valid list of %v", got, want)
		}
	})
}
