package redo

import (
	"reflect"
	"testing"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// someWrites are what a record may hold, in the order that is hardest to read: deletions of one
// cell take no bytes for it.
func someWrites() []table.Write {
	k := table.Key{Family: 'C', ID: "t\x00n"}
	cells := func(stamp int64, values ...string) (all []table.Cell) {
		for i := 0; i < len(values); i += 2 {
			all = append(all, table.Cell{Name: values[i], Value: []byte(values[i+1]), Stamp: stamp})
		}
		return all
	}
	gone := []table.Cell{{Name: "a", Stamp: 7}}
	return []table.Write{
		{Key: k, Cells: cells(1_800_000_000_000_000, "a", "1"), Stamp: 1_800_000_000_000_000},
		{Key: table.Key{Family: 'C'}, Cells: cells(3, "a", ""), Stamp: 3},
		{Key: k, Cells: cells(5, "b", "2", "c", "3"), Stamp: 5},
		{Key: k, Cells: gone, Stamp: 7, Delete: true},
		{Key: k, Cells: gone, Stamp: 7, Delete: true},
	}
}

func TestRecord(t *testing.T) {
	all := someWrites()
	for n := range len(all) + 1 {
		got, err := decodeRecord(encodeRecord(nil, all[:n]))
		if err != nil || n > 0 && !reflect.DeepEqual(got, all[:n]) {
			t.Errorf("%d writes: %v, %v", n, got, err)
		}
	}
}

func FuzzRecord(f *testing.F) {
	f.Add(encodeRecord(nil, someWrites()))
	f.Fuzz(func(t *testing.T, b []byte) {
		writes, err := decodeRecord(b)
		if err != nil {
			return
		}
		again, err := decodeRecord(encodeRecord(nil, writes))
		if err != nil || !reflect.DeepEqual(again, writes) {
			t.Errorf("%v comes back as %v, %v", writes, again, err)
		}
	})
}

func FuzzList(f *testing.F) {
	l := list{struck: 3, started: 1 << 31, logs: map[string]entry{"0123456789abcdef": {state: closing, oldest: 1, done: 600, seen: 600, kept: 1, owner: "7"}, "": {}}}
	f.Add(l.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		l, err := decodeList(b)
		if err != nil {
			return
		}
		if again, err := decodeList(l.encode()); err != nil || !reflect.DeepEqual(again, l) {
			t.Errorf("%+v comes back as %+v, %v", l, again, err)
		}
	})
}
