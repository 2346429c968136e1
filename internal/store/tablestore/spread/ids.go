package spread

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// An operation with a request id changes the counter's head, and the same change sets
// the guarded cell "ids" to the ids that it used, with their first answers. So an id
// and its effect are one change. There the ids stay until the next such change: before
// it, whoever makes it copies them to the slices. Therefore an id that was used is
// found by who
//
//  1. reads the head with its ids, then
//  2. looks in the slices, and then
//  3. changes the head only if it is still the same.
//
// A slice is a partition for the ids of one counter and one minute of the ids' own
// time. Its cells are plain: who writes them only repeats what the head has decided.
//
//	family I, <counter> 0 <slice 8>
//	<id 16> <ordinal 4>   plain   the operation and its first answer; see record
//
// Before old slices are deleted the head's horizon is moved beyond them: an id before
// it is refused, so that nobody looks for it in vain, however wrong his clock is.
const idsFamily = 'I'

// idCell is the name of an id's cell.
type idCell [20]byte

func cellOf(id quipu.RequestID) (c idCell) {
	copy(c[:16], id.Key)
	binary.BigEndian.PutUint32(c[16:], id.Ordinal)
	return c
}

// slice is a minute of the ids' time, since the Unix epoch.
func (c *idCell) slice() uint64 {
	var ms [8]byte
	copy(ms[2:], c[:6])
	return binary.BigEndian.Uint64(ms[:]) / uint64(time.Minute.Milliseconds())
}

func sliceOf(t time.Time) uint64 {
	return uint64(max(0, t.UnixMilli())) / uint64(time.Minute.Milliseconds())
}

func sliceKey(n registry.Name, slice uint64) table.Key {
	k := n.Key(idsFamily)
	k.ID += "\x00" + string(binary.BigEndian.AppendUint64(nil, slice))
	return k
}

// record is an operation that used an id, and its answer.
type record struct {
	kind          quipu.Kind
	value         Int128 // what it added, or set
	before, after Total
	fresh         bool // used by the change that is being made
}

func newRecord(op *Op, a *Answer) *record {
	r := &record{kind: op.Kind, before: a.Before, after: a.After, fresh: true}
	r.value = valueOf(op)
	return r
}

func valueOf(op *Op) Int128 {
	if op.Kind == quipu.KindAdd {
		return op.Sum
	}
	return Int(op.Value)
}

// usedIDs are the ids among those of some operations that were used.
type usedIDs map[idCell]*record

// judge returns the answer of an operation whose id was used before, or refuses one
// whose id can't be taken. ok says that the operation is to be carried out.
func (c *Counters) judge(op *Op, h *head, used usedIDs) (a Answer, ok bool) {
	if op.ID.IsZero() || h.kind == itemsKind { // of a set its caller has to hear that it is one
		return a, true
	}
	if !op.ID.IsUUIDv7 {
		return Answer{Code: quipu.CodeUnsupported}, false
	}
	id, now := cellOf(op.ID), c.cfg.Now()
	if id.slice() < h.horizon || op.ID.Time() <= now.Add(-c.cfg.Window).UnixMilli() {
		return Answer{Code: quipu.CodeIDExpired}, false
	}
	if first := used[id]; first != nil {
		if first.kind != op.Kind || first.value != valueOf(op) {
			return Answer{Code: quipu.CodeIDReused}, false
		}
		return Answer{Before: first.before, After: first.after, Replayed: true}, false
	}
	if op.ID.Time() > now.Add(c.cfg.SkewAllowance).UnixMilli() {
		return Answer{Code: quipu.CodeIDAhead}, false
	}
	return a, true
}

// findIDs returns those ids of some operations that were used before the counter was
// read, and copies the last ones to their slices, so that the next change may replace
// them.
func (c *Counters) findIDs(ctx context.Context, n registry.Name, at *looked, ops []Op, some []int) (usedIDs, error) {
	used, err := decodeIDs(at.ids)
	if err != nil {
		return nil, fmt.Errorf("request ids of counter %q: %w", n.Name(), err)
	}
	copied := make(chan error, 1)
	go func() { copied <- c.copyIDs(ctx, n, used, at.head.horizon) }()

	var reads []table.Read
	var cells []idCell
	for _, k := range some {
		if id := cellOf(ops[k].ID); ops[k].ID.IsUUIDv7 && used[id] == nil && id.slice() >= at.head.horizon {
			name := string(id[:])
			reads = append(reads, table.Read{Key: sliceKey(n, id.slice()), From: name, To: name + "\x00", Plain: true})
			cells = append(cells, id)
		}
	}
	contents, err := c.readAgain(ctx, reads)
	if err = errors.Join(err, <-copied); err != nil {
		return nil, err
	}
	for i, content := range contents {
		if len(content.Plain) == 0 {
			continue
		}
		r := fields.Read(content.Plain[0].Value, formatVersion)
		used[cells[i]] = readRecord(r)
		if err := r.Err(); err != nil {
			return nil, fmt.Errorf("request id %x of counter %q: %w", cells[i], n.Name(), err)
		}
	}
	return used, nil
}

func (c *Counters) readAgain(ctx context.Context, reads []table.Read) (contents []table.Content, err error) {
	if len(reads) == 0 {
		return nil, nil
	}
	for try := 0; ; try++ {
		if ended := table.Pause(ctx, try); ended != nil {
			return nil, fmt.Errorf("look for request ids: %w, %w", ended, err)
		}
		if contents, err = c.table.Read(ctx, reads); err == nil {
			return contents, nil
		}
	}
}

func (c *Counters) copyIDs(ctx context.Context, n registry.Name, used usedIDs, horizon uint64) error {
	slices := make(map[uint64]*table.Write)
	for id, r := range used {
		if id.slice() < horizon {
			continue
		}
		w := slices[id.slice()]
		if w == nil {
			// Whoever copies an id writes the same: the stamps need not differ.
			w = &table.Write{Key: sliceKey(n, id.slice()), Stamp: int64(id.slice()) * time.Minute.Microseconds()}
			slices[id.slice()] = w
		}
		w.Cells = append(w.Cells, table.Cell{Name: string(id[:]), Value: r.append(nil)})
	}
	left := make([]table.Write, 0, len(slices))
	for _, w := range slices {
		left = append(left, *w)
	}
	var last error
	for try := 0; len(left) > 0; try++ {
		if ended := table.Pause(ctx, try); ended != nil {
			return fmt.Errorf("keep request ids: %w, %v", ended, last) // the counter is as it was: not unknown
		}
		errs := c.table.Write(ctx, left)
		var failed []table.Write
		for i, err := range errs {
			if err != nil {
				failed, last = append(failed, left[i]), err
			}
		}
		left = failed
	}
	return nil
}

// encodeFresh returns the cell "ids" after a change.
func (u usedIDs) encodeFresh() []byte {
	b := []byte{formatVersion}
	for id, r := range u {
		if r.fresh {
			b = r.append(append(b, id[:]...))
		}
	}
	return b
}

func decodeIDs(value []byte) (usedIDs, error) {
	used := make(usedIDs)
	if value == nil {
		return used, nil
	}
	r := fields.Read(value, formatVersion)
	for r.More() {
		id := idCell(r.Take(len(idCell{})))
		r.Require(r.Byte() == formatVersion)
		used[id] = readRecord(r)
	}
	return used, r.Err()
}

// Used is an operation that has taken a request id.
type Used struct {
	ID    quipu.RequestID
	Kind  quipu.Kind
	Value Int128 // what it added, or set
	Answer
}

func (r *record) used(id idCell) Used {
	return Used{
		ID:   quipu.RequestID{Key: string(id[:16]), Ordinal: binary.BigEndian.Uint32(id[16:]), IsUUIDv7: true},
		Kind: r.kind, Value: r.value, Answer: Answer{Before: r.before, After: r.after},
	}
}

// Where counters keep their request ids: the last ones in one cell, the others in the cells
// of the slices.
const (
	LastIDsFamily, LastIDsCell = family, idsName
	SlicesFamily               = idsFamily
)

// LastIDs returns the request ids that a cell LastIDsCell tells of.
func LastIDs(c table.Cell) (all []Used, err error) {
	used, err := decodeIDs(c.Value)
	for id, r := range used {
		all = append(all, r.used(id))
	}
	return all, err
}

// SlicedID returns whose slice a partition is, and the request id that a cell of it tells of.
func SlicedID(partition string, c table.Cell) (n registry.Name, used Used, err error) {
	n, _, ok := parseSlice(partition)
	r := fields.Read(c.Value, formatVersion)
	kept := readRecord(r)
	r.Require(ok && len(c.Name) == len(idCell{}))
	if err := r.Err(); err != nil {
		return n, used, fmt.Errorf("a request id of counter %q: %w", n.Name(), err)
	}
	return n, kept.used(idCell([]byte(c.Name))), nil
}

// append writes the record as a cell's value.
func (r *record) append(b []byte) []byte {
	b = r.value.append(append(b, formatVersion, byte(r.kind)))
	return r.after.append(r.before.append(b))
}

func readRecord(r *fields.Reader) *record {
	return &record{kind: quipu.Kind(r.Byte()), value: readInt128(r), before: readTotal(r), after: readTotal(r)}
}

func (t *Total) append(b []byte) []byte {
	exists := byte(0)
	if t.Exists {
		exists = 1
	}
	return binary.AppendUvarint(t.Sum.append(append(b, byte(t.Kind), exists)), t.Ops)
}

func readTotal(r *fields.Reader) Total {
	return Total{Kind: quipu.NameKind(r.Byte()), Exists: r.Byte() == 1, Sum: readInt128(r), Ops: r.Uvarint()}
}
