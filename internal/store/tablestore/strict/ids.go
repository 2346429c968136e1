package strict

import (
	"context"
	"encoding/binary"
	"fmt"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger/model"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Each request id has a cell of its own beside the head, and is written by the same
// change as what it did. Those without a time lie by generation, so that the oldest
// come first there too:
//
//	'u'  8 bytes generation  4 bytes ordinal  key
func untimedCell(id quipu.RequestID, generation uint64) string {
	b := append(make([]byte, 0, 13+len(id.Key)), untimedFrom(generation)...)
	return string(append(binary.BigEndian.AppendUint32(b, id.Ordinal), id.Key...))
}

// untimedFrom is where the ids of a generation begin.
func untimedFrom(generation uint64) string {
	return string(binary.BigEndian.AppendUint64([]byte{'u'}, generation))
}

// idCells are the cells in which an id may be.
func idCells(id quipu.RequestID, generation uint64) []string {
	switch {
	case id.IsUUIDv7:
		return []string{guard.IDCell(id)}
	case generation == 0:
		return nil
	default:
		return []string{untimedCell(id, generation), untimedCell(id, generation-1)}
	}
}

// keyed calls f for each request id of the batch, once.
func keyed(b *store.Batch, f func(id quipu.RequestID)) {
	var seen map[quipu.RequestID]bool
	for i := range b.Records {
		id := b.Records[i].Op.ID()
		if id.IsZero() || seen[id] {
			continue
		}
		if seen == nil {
			seen = make(map[quipu.RequestID]bool)
		}
		seen[id] = true
		f(id)
	}
}

// readIDs returns those request ids of the batch that the counter knows.
func (c *Counters) readIDs(ctx context.Context, key table.Key, generation uint64, b *store.Batch) ([]model.UsedID, error) {
	var (
		reads []table.Read
		ids   []model.UsedID // one for each read
	)
	keyed(b, func(id quipu.RequestID) {
		for i, cell := range idCells(id, generation) {
			reads = append(reads, table.Read{Key: key, From: cell, To: cell + "\x00", Guarded: true})
			ids = append(ids, model.UsedID{ID: id, Generation: generation - uint64(i)})
		}
	})
	if len(reads) == 0 {
		return nil, nil
	}
	contents, err := c.table.Read(ctx, reads)
	if err != nil {
		return nil, err
	}
	known := ids[:0]
	for i, content := range contents {
		if len(content.Guarded) == 0 {
			continue
		}
		use, err := decodeID(content.Guarded[0].Value)
		if err != nil {
			return nil, err
		}
		ids[i].Op, ids[i].Result = operation(b, ids[i].ID, use.Fingerprint), use.Result
		known = append(known, ids[i])
	}
	return known, nil
}

// operation returns the operation of the batch that has the id and the fingerprint,
// or one that equals none: only the fingerprint of a used id is kept.
func operation(b *store.Batch, id quipu.RequestID, print uint64) quipu.Op {
	for i := range b.Records {
		if op := &b.Records[i].Op; op.ID() == id && store.CellFingerprint(op) == print {
			return *op
		}
	}
	return quipu.Op{Options: &quipu.Options{}}
}

// forget returns the cells of request ids that are too old to be asked for, a page
// of them, and takes them off the state; coming are those that want room. Mostly it
// finds that it has nothing to do without looking.
func (c *Counters) forget(ctx context.Context, key table.Key, s *state, coming int) ([]string, error) {
	previous := s.Generation - 1 // the oldest that may be asked for
	if s.IDs == 0 {
		s.forgotten, s.kept = s.Horizon, previous
		return nil, nil
	}
	if s.Horizon-s.forgotten <= c.cfg.Settings.RetentionMs/64 && previous == s.kept && s.IDs+coming <= c.cfg.MaxIDs {
		return nil, nil
	}
	timed, forgotten, err := guard.OldIDs(ctx, c.table, key, s.forgotten, s.Horizon)
	if err != nil {
		return nil, err
	}
	untimed, err := guard.Names(ctx, c.table, key, untimedFrom(s.kept), untimedFrom(previous))
	if err != nil {
		return nil, err
	}
	s.IDs -= len(timed) + len(untimed)
	s.forgotten = forgotten
	if len(untimed) < guard.Page {
		s.kept = previous
	}
	return append(timed, untimed...), nil
}

// decodeID reads what a cell keeps of an operation that took an id: a store.Use whose
// content is the operation's fingerprint.
func decodeID(data []byte) (store.Receipt, error) {
	u, err := store.ParseReceipt(data)
	if err != nil {
		err = fmt.Errorf("a request id: %w: %w", fields.ErrFormat, err)
	}
	return u, err
}

// NotedIDs are the cells in which counters keep their request ids.
var NotedIDs = guard.Noted{Family: family, From: "t", To: "v", Decode: func(partition string, c table.Cell) ([]store.UsedID, error) {
	n, _ := registry.ParseName(partition)
	u, err := decodeID(c.Value)
	u.Fingerprint = store.StrictFingerprint(u.Fingerprint)
	id, ok := guard.ParseIDCell(c.Name)
	if !ok && len(c.Name) > 13 {
		id = quipu.RequestID{Key: c.Name[13:], Ordinal: binary.BigEndian.Uint32([]byte(c.Name[9:13]))}
	}
	return []store.UsedID{{Tenant: n.Tenant(), Name: n.Name(), ID: id, Receipt: u}}, err
}}
