package ledger

import (
	"bytes"
	"errors"
	"math"
	"reflect"
	"strings"
	"testing"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger/model"
	"github.com/quipudb/quipu/internal/store"
)

// seedEntries adds entries of each type to a fuzz target's corpus.
func seedEntries(f *testing.F) {
	w := newWorld(f, 1)
	for range 5 {
		a, _ := w.batch()
		f.Add(AppendEntry(nil, &Entry{Type: EntryBatch, Stamp: 5, Number: 7, Batch: a}))
	}
	f.Add(AppendEntry(nil, &Entry{Type: EntryBegin, Node: "n", Member: Member{ID: 3, Peer: "a:1"}, Known: [][16]byte{{1}, {2}}}))
	f.Add(AppendEntry(nil, &Entry{Type: EntryMembers, Change: Change{Add: []Member{{ID: 4, Name: "m"}}, Remove: []Removal{{ID: 3, ForGood: true}}}}))
	f.Add(AppendEntry(nil, &Entry{Type: EntryVersion, Version: 2}))
	f.Add(AppendEntry(nil, &Entry{Type: EntrySettings, Settings: Settings{1, 2}}))
	w.ledger.Close()
}

// FuzzDecodeEntry: no bytes make the decoder panic, and what it accepts it
// encodes and decodes again to the same.
func FuzzDecodeEntry(f *testing.F) {
	seedEntries(f)
	f.Fuzz(func(t *testing.T, data []byte) {
		var e, again Entry
		if DecodeEntry(data, &e) != nil {
			return
		}
		once := AppendEntry(nil, &e)
		if err := DecodeEntry(once, &again); err != nil {
			t.Fatalf("own encoding refused: %v", err)
		}
		if twice := AppendEntry(nil, &again); !bytes.Equal(once, twice) {
			t.Fatalf("encoded as %x, then as %x", once, twice)
		}
	})
}

// FuzzApplyEntry: no entry that the decoder accepts breaks the ledger, or means
// something else to it than to the model. A member that an entry breaks breaks on
// it again at each start, and so do all others.
func FuzzApplyEntry(f *testing.F) {
	seedEntries(f)
	f.Fuzz(func(t *testing.T, data []byte) {
		var e Entry
		if DecodeEntry(data, &e) != nil {
			return
		}
		m := newMember(t, Options{})
		m.do(op(quipu.KindGet, "x", 0))
		e.Index, e.Term, e.Incarnation, e.Number = 4, 1, [16]byte{1}, 2
		if _, err := m.Apply(&e); errors.Is(err, errVersion) {
			return // it is for newer programs
		} else if err != nil {
			t.Fatal(err)
		}
		if e.Type == EntryBatch && e.Batch.Ops < 1e6 { // the model adds one by one
			got := append([]store.RecordResult(nil), e.Batch.Results...)
			plain := model.New(model.Settings{WindowMs: testWindowMs, SkewMs: 5_000})
			plain.Begin(testStamp, "n", e.Incarnation)
			plain.Apply(testStamp, e.Incarnation, 1, batchOf(op(quipu.KindGet, "x", 0)))
			plain.Apply(e.Stamp, e.Incarnation, 2, e.Batch)
			for i := range got {
				if !reflect.DeepEqual(got[i], e.Batch.Results[i]) {
					t.Fatalf("record %d %s\n got %+v\nwant %+v", i, describe(e.Batch, i), got[i], e.Batch.Results[i])
				}
			}
		}
		if _, _, err := m.Checkpoint(t.Context()); err != nil {
			t.Fatal(err)
		}
	})
}

// TestDecodeRefuses: what the state can't hold, or would mean something else in
// each member, is no entry.
func TestDecodeRefuses(t *testing.T) {
	record := func(op quipu.Op, times uint32, runs ...store.Run) *Entry {
		b := new(store.Batch)
		b.Reset()
		b.AddRecord(&op, 0, times, runs)
		return &Entry{Type: EntryBatch, Batch: b}
	}
	add := op(quipu.KindAdd, "x", 1)
	for name, e := range map[string]*Entry{
		"many deletes":    record(op(quipu.KindDelete, "x", 0), 2),
		"many with an id": record(op(quipu.KindAdd, "x", 1, quipu.Options{ID: quipu.RequestID{Key: "k"}}), 2),
		"too many adds":   record(add, store.MaxFolded, store.Run{Delta: 1, Times: 1}),
		"a run of none":   record(add, 1, store.Run{Delta: 1}),
		"no name":         record(op(quipu.KindAdd, "", 1), 1),
		"a long name":     record(op(quipu.KindAdd, strings.Repeat("x", 1<<16), 1), 1),
		"a long key":      record(op(quipu.KindAdd, "x", 1, quipu.Options{ID: quipu.RequestID{Key: strings.Repeat("k", 256)}}), 1),
		"no window":       {Type: EntrySettings},
		"before 1970":     {Type: EntryTime, Stamp: -1},
		"after all":       {Type: EntryTime, Stamp: math.MaxInt64},
	} {
		if DecodeEntry(AppendEntry(nil, e), new(Entry)) == nil {
			t.Errorf("%s: accepted", name)
		}
	}
	if err := DecodeEntry(AppendEntry(nil, record(add, store.MaxFolded-1, store.Run{Delta: 2, Times: 1})), new(Entry)); err != nil {
		t.Errorf("as many adds as a record may hold: %v", err)
	}
}
