package guard

import (
	"context"
	"encoding/binary"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Page is how many cells OldIDs and Names return at most. More would not fit into one
// change beside what else it does.
const Page = 300

// IDCell is the guarded cell in which a partition notes a timed request id. Such names
// sort by time:
//
//	't'  16 bytes UUIDv7  4 bytes ordinal
func IDCell(id quipu.RequestID) string {
	b := append(make([]byte, 0, 21), 't')
	return string(binary.BigEndian.AppendUint32(append(b, id.Key...), id.Ordinal))
}

// ParseIDCell returns the id that IDCell made such a name of.
func ParseIDCell(name string) (id quipu.RequestID, ok bool) {
	if len(name) != 21 || name[0] != 't' {
		return id, false
	}
	return quipu.RequestID{Key: name[1:17], Ordinal: binary.BigEndian.Uint32([]byte(name[17:])), IsUUIDv7: true}, true
}

// Noted says where a package notes request ids, for who lists them all: in which cells of
// a family's partitions, and what one of them tells.
type Noted struct {
	Family   byte
	From, To string
	Decode   func(partition string, c table.Cell) ([]store.UsedID, error)
}

// idsFrom is where the ids of a time begin.
func idsFrom(ms int64) string {
	return string(binary.BigEndian.AppendUint64([]byte{'t'}, uint64(max(ms, 0))<<16)[:7])
}

// OldIDs returns a page of the cells of timed request ids whose time is after forgotten
// and not after horizon, and the time up to which there are no more once these are
// deleted. To look from there on spares the database the traces of deleted cells.
func OldIDs(ctx context.Context, t table.Table, key table.Key, forgotten, horizon int64) (cells []string, until int64, err error) {
	cells, err = Names(ctx, t, key, idsFrom(forgotten+1), idsFrom(horizon+1))
	if err != nil || len(cells) < Page {
		return cells, max(forgotten, horizon), err
	}
	last := quipu.RequestID{Key: cells[Page-1][1:17], IsUUIDv7: true}
	return cells, last.Time() - 1, nil // there may be more of that time
}

// Names returns the names of the first guarded cells from one name on and before
// another, a page of them.
func Names(ctx context.Context, t table.Table, key table.Key, from, to string) ([]string, error) {
	if from >= to {
		return nil, nil
	}
	contents, err := t.Read(ctx, []table.Read{{Key: key, From: from, To: to, Limit: Page, Guarded: true}})
	if err != nil {
		return nil, err
	}
	names := make([]string, len(contents[0].Guarded))
	for i, cell := range contents[0].Guarded {
		names[i] = cell.Name
	}
	return names, nil
}
