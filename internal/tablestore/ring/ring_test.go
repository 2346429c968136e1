package ring

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/internal/invariants"
	"github.com/quipudb/quipu/internal/tablestore/table"
	"github.com/quipudb/quipu/internal/tablestore/table/tabletest"
	"github.com/quipudb/quipu/internal/testutil/mutant"
	"github.com/quipudb/quipu/internal/timeline"
)

// fixture is a database with one shard.
type fixture struct {
	*testing.T
	db *tabletest.Memory
	// next intercepts the next call of the method with that name, on any connection.
	next map[string]func(execute func()) error
}

// run calls test in virtual time.
func run(t *testing.T, test func(f *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		test(&fixture{t, tabletest.NewMemory(table.Layout{Shards: 1}), make(map[string]func(func()) error)})
	})
}

func (f *fixture) connect() table.Table {
	return f.db.Connect(func(_ context.Context, call tabletest.Call, execute func()) error {
		if intercept := f.next[call.Method]; intercept != nil {
			delete(f.next, call.Method)
			return intercept(execute)
		}
		execute()
		return nil
	})
}

func (f *fixture) head() table.Head {
	head, _ := f.db.Connect(nil).ReadHead(f.Context(), 0)
	return head
}

// acquire takes the shard over from its current owner.
func (f *fixture) acquire() *Ring {
	f.Helper()
	r, err := Acquire(f.Context(), f.connect(), 0, f.head().Epoch, []byte("owner"))
	if err != nil {
		f.Fatal(err)
	}
	return r
}

// append returns a checkpoint after the record.
func (f *fixture) append(r *Ring, record string) Checkpoint {
	f.Helper()
	f.expectError(r.Append(f.Context(), []byte(record)), nil)
	return Checkpoint{Offset: r.End(), Data: []byte("root")}
}

func (f *fixture) replay(r *Ring) (records []string, err error) {
	err = r.Replay(f.Context(), func(record []byte, _ uint64) error {
		records = append(records, string(record))
		return nil
	})
	return records, err
}

// expectRecords checks the records that a new owner finds.
func (f *fixture) expectRecords(want ...string) {
	f.Helper()
	if got, err := f.replay(f.acquire()); err != nil || !reflect.DeepEqual(got, want) {
		f.Fatalf("got records %.20q, %v; want %.20q", got, err, want)
	}
}

func (f *fixture) expectError(err, want error) {
	f.Helper()
	if !errors.Is(err, want) {
		f.Fatalf("got error %v, want %v", err, want)
	}
}

// noise returns n bytes that cannot be compressed.
func noise(seed byte, n int) string {
	data := make([]byte, n)
	rand.NewChaCha8([32]byte{seed}).Read(data)
	return string(data)
}

func TestReplayAcrossWraparound(t *testing.T) {
	run(t, func(f *fixture) {
		const half = table.SlotBytes / 2
		overhead := len(encodeRecord(0, []byte(noise(0, half)))[0].Data) - half
		exact := table.SlotBytes - overhead
		sizes := []int{0, 1, exact - 1, exact, exact + 1, exact + table.SlotBytes, MaxRecordBytes}
		r := f.acquire()
		for round := byte(0); r.End() < 2*table.RingSlots; round++ {
			var records []string
			for _, size := range sizes {
				records = append(records, noise(round, size))
				f.append(r, records[len(records)-1])
			}
			f.expectRecords(records...)
			r = f.acquire()
			r.SetCheckpoint(Checkpoint{Offset: r.End()})
		}
		if err := r.Append(f.Context(), make([]byte, MaxRecordBytes+1)); err == nil {
			f.Error("an oversized record was accepted")
		}
	})
}

func TestImpossibleCheckpointKeepsRecords(t *testing.T) {
	for _, offset := range []uint64{0, 3} {
		run(t, func(f *fixture) {
			r := f.acquire()
			r.SetCheckpoint(f.append(r, "flushed"))
			f.append(r, "unflushed")
			r.SetCheckpoint(Checkpoint{Offset: offset})
			f.expectError(r.Append(f.Context(), []byte("rejected")), invariants.ErrViolated)
			f.expectRecords("unflushed")
		})
	}
}

func TestFullRing(t *testing.T) {
	run(t, func(f *fixture) {
		r := f.acquire()
		var records []string
		var first Checkpoint
		for i := range table.RingSlots {
			if got, want := r.Full(), i > table.RingSlots-table.MaxUpdateSlots; got != want {
				f.Fatalf("after %d records: got Full() = %v, want %v", i, got, want)
			}
			records = append(records, noise(byte(i), 2))
			if p := f.append(r, records[i]); i == 0 {
				first = p
			}
		}
		err := r.Append(f.Context(), nil)
		f.expectError(err, ErrFull)
		f.expectRecords(records...)

		r = f.acquire()
		r.SetCheckpoint(first)
		f.expectError(r.Sync(f.Context()), nil)
		f.expectRecords(records[1:]...)
	})
}

func TestRecordsAreCompressed(t *testing.T) {
	run(t, func(f *fixture) {
		if c := f.append(f.acquire(), string(make([]byte, 1<<20))); c.Offset != 1 {
			f.Errorf("got %d slots, want 1", c.Offset)
		}
	})
}

func TestDamagedHeadIsRejected(t *testing.T) {
	data := state{Checkpoint{1, []byte("root")}, 3, timeline.Timeline{{Start: 2, Writer: 7}}}.encode()
	for i := range data {
		data[i] ^= 1
		if s, err := decodeState(data); err == nil {
			t.Errorf("byte %d is damaged: got state %+v, want an error", i, s)
		}
		data[i] ^= 1
	}
}

func TestDamagedRecordIsRejected(t *testing.T) {
	slot := encodeRecord(0, []byte(noise('a', 100)))[0].Data
	for i := range slot {
		slot[i] ^= 1
		var d recordDecoder
		if err := d.add(slot, func([]byte, uint64) error { return nil }); !errors.Is(err, ErrBadRecord) {
			t.Errorf("byte %d is damaged: got error %v, want %v", i, err, ErrBadRecord)
		}
		slot[i] ^= 1
	}
}

func TestFormerOwnerIsFenced(t *testing.T) {
	run(t, func(f *fixture) {
		old := f.acquire()
		f.append(old, "before")
		f.expectError(old.Confirm(f.Context()), nil)
		f.append(f.acquire(), "after") // the new owner reaches the same version as the old one
		f.expectError(old.Confirm(f.Context()), ErrFenced)
		err := old.Append(f.Context(), []byte("stale"))
		f.expectError(err, ErrFenced)
		f.expectError(old.Release(f.Context()), ErrFenced)
		if len(f.head().Owner) == 0 {
			f.Error("a former owner released the shard")
		}
		f.expectRecords("before", "after")
	})
}

func TestOnlyOneContenderWins(t *testing.T) {
	run(t, func(f *fixture) {
		var winner *Ring
		f.next["Acquire"] = func(execute func()) error {
			winner = f.acquire()
			execute()
			return tabletest.ErrInjected
		}
		_, err := Acquire(f.Context(), f.connect(), 0, 0, []byte("loser"))
		f.expectError(err, ErrFenced)
		f.append(winner, "record")
	})
}

// casFaults are the ways in which a CAS can succeed although its caller does not learn that at once.
var casFaults = map[string]func(execute func()) error{
	"lost reply":        func(execute func()) error { execute(); return tabletest.ErrInjected },
	"retried by driver": func(execute func()) error { execute(); execute(); return nil },
}

func TestUnknownCASIsResolved(t *testing.T) {
	for name, fault := range casFaults {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.next["Acquire"], f.next["Update"] = fault, fault
				r := f.acquire()
				f.append(r, "once")
				f.append(r, "next")
				f.expectRecords("once", "next")
			})
		})
	}
}

func TestDelayedCASHasNoEffect(t *testing.T) {
	run(t, func(f *fixture) {
		var delayed func()
		f.next["Update"] = func(execute func()) error { delayed = execute; return tabletest.ErrInjected }
		r := f.acquire()
		f.append(r, "once")
		f.append(r, "next")
		delayed()
		f.expectRecords("once", "next")
	})
}

// A lost request must not be mistaken for a success when the next owner has reached the expected version.
func TestLostCASDuringTakeover(t *testing.T) {
	run(t, func(f *fixture) {
		old := f.acquire()
		f.next["Update"] = func(func()) error {
			f.append(f.acquire(), "new")
			return tabletest.ErrInjected
		}
		err := old.Append(f.Context(), []byte("old"))
		f.expectError(err, ErrFenced)
		f.expectRecords("new")
	})
}

func TestUnreachableDatabase(t *testing.T) {
	run(t, func(f *fixture) {
		r := f.acquire()
		r.heads = f.db.Connect(func(context.Context, tabletest.Call, func()) error { return tabletest.ErrInjected })
		ctx, cancel := context.WithTimeout(f.Context(), time.Minute)
		defer cancel()
		err := r.Append(ctx, nil)
		f.expectError(err, tabletest.ErrInjected)
		if r.Confirm(ctx) == nil {
			f.Error("ownership was confirmed without the database")
		}
	})
}

func TestReplayDetectsReusedSlots(t *testing.T) {
	// The paused node finds another record at the expected index, or only the second slot of its record is replaced.
	for _, size := range []int{1, table.SlotBytes} {
		run(t, func(f *fixture) {
			f.append(f.acquire(), noise('a', size))
			paused := f.acquire()
			original, _ := f.connect().ReadSlots(f.Context(), 0, 0, 1)
			for r := f.acquire(); r.End() <= table.RingSlots; {
				r.SetCheckpoint(f.append(r, noise('b', size)))
			}
			if size > 1 {
				head := f.head()
				f.connect().Update(f.Context(), 0, head.Fence, table.Update{
					State: head.State, Slots: []table.Slot{{Data: original[0]}},
				})
			}
			if records, err := f.replay(paused); err == nil {
				f.Errorf("records of %d bytes: got %.20q, want an error", size, records)
			}
		})
	}
}

func TestLostWritesAreDetected(t *testing.T) {
	for _, loseTakeover := range []bool{false, true} {
		run(t, func(f *fixture) {
			before := f.head()
			r := f.acquire()
			if !loseTakeover {
				before = f.head()
			}
			f.append(r, "lost")
			f.db.SetHead(0, before)
			f.expectError(r.Confirm(f.Context()), ErrLostWrites)
			err := r.Append(f.Context(), nil)
			f.expectError(err, ErrLostWrites)
		})
	}
}

func TestRelease(t *testing.T) {
	run(t, func(f *fixture) {
		r := f.acquire()
		f.append(r, "record")
		f.expectError(r.Release(f.Context()), nil)
		if owner := f.head().Owner; len(owner) > 0 {
			f.Errorf("got owner %q, want none", owner)
		}
		f.expectRecords("record")
	})
}

func FuzzDecode(f *testing.F) {
	f.Add(state{end: 3}.encode())
	f.Add(encodeRecord(0, []byte("record"))[0].Data)
	f.Fuzz(func(t *testing.T, data []byte) {
		if s, err := decodeState(data); err == nil && len(data) > 0 && !bytes.Equal(s.encode(), data) {
			t.Errorf("state %+v does not encode to %x", s, data)
		}
		new(recordDecoder).add(data, func([]byte, uint64) error { return nil })
	})
}

func TestMutantsApply(t *testing.T) { mutant.CheckApply(t) }
