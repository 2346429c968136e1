package tablestore

import (
	"context"
	"encoding/binary"
	"slices"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/items"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/spread"
	"github.com/quipudb/quipu/internal/store/tablestore/strict"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// noted are all places where request ids lie: each part of the store has its own.
var noted = []guard.Noted{
	{Family: familyMoved, Decode: movedID},
	strict.NotedIDs,
	items.NotedIDs,
	{Family: spread.LastIDsFamily, From: spread.LastIDsCell, To: spread.LastIDsCell + "\x00", Decode: func(partition string, c table.Cell) ([]store.UsedID, error) {
		n, _ := registry.ParseName(partition)
		used, err := spread.LastIDs(c)
		ids := make([]store.UsedID, len(used))
		for i := range used {
			ids[i] = ofSum(n, &used[i])
		}
		return ids, err
	}},
	{Family: spread.SlicesFamily, Decode: func(partition string, c table.Cell) ([]store.UsedID, error) {
		n, used, err := spread.SlicedID(partition, c)
		return []store.UsedID{ofSum(n, &used)}, err
	}},
}

func movedID(partition string, c table.Cell) ([]store.UsedID, error) {
	n, minute, ok := parseMoved(partition)
	if !ok {
		return nil, nil // the mark
	}
	use, err := store.ParseReceipt(c.Value)
	key := len(c.Name) - 4
	if err != nil || key <= 0 {
		return nil, store.ErrInvalidReceipt
	}
	id := quipu.RequestID{Key: c.Name[:key], Ordinal: binary.BigEndian.Uint32([]byte(c.Name[key:])), IsUUIDv7: minute > 0}
	return []store.UsedID{{Tenant: n.Tenant(), Name: n.Name(), ID: id, Receipt: use}}, nil
}

// ofSum tells of an operation on a sum what its caller was told.
func ofSum(n registry.Name, u *spread.Used) store.UsedID {
	value, _ := u.Value.Int64()
	r := store.Record{Op: quipu.Op{Kind: u.Kind, Value: value}, Times: 1, Ops: 1}
	return store.UsedID{Tenant: n.Tenant(), Name: n.Name(), ID: u.ID, Receipt: store.Receipt{Fingerprint: store.SpreadFingerprint(u.Kind, value), Result: sumResult(&r, &u.Answer).Result}}
}

// usedPlace is where a list of request ids has come to.
type usedPlace struct {
	noted int    // the place in the table above
	page  string // the cursor of a page of partitions
	// Of that page, those before this partition are done, and of it the cells up to after.
	partition, after string
}

const placeFormat = 1

func (p *usedPlace) encode() string {
	b := []byte{placeFormat, byte(p.noted)}
	for _, s := range []string{p.page, p.partition, p.after} {
		b = fields.AppendText(b, s)
	}
	return string(b)
}

func parsePlace(cursor string) (p usedPlace, err error) {
	if cursor == "" {
		return p, nil
	}
	r := fields.Read([]byte(cursor), placeFormat)
	p.noted = int(r.Byte())
	p.page, p.partition, p.after = r.Text(), r.Text(), r.Text()
	if r.Err() != nil || p.noted >= len(noted) {
		return p, quipu.Invalid("cursor", "is malformed")
	}
	return p, nil
}

// usuallyNoted is how many request ids a partition mostly has at most: of one with more the rest
// comes on the next page.
const usuallyNoted = 5

// UsedIDs implements store.RequestIDs. It looks into all partitions that there are.
func (s *Store) UsedIDs(ctx context.Context, cursor string, limit int) (store.UsedIDPage, error) {
	page := store.UsedIDPage{RetentionMs: s.cfg.Window.Milliseconds(), MaxClockSkewMs: s.cfg.SkewAllowance.Milliseconds()}
	at, err := parsePlace(cursor)
	if err != nil {
		return page, err
	}
	few := min(usuallyNoted, limit)
	where := &noted[at.noted]
	partitions, next, err := s.table.Scan(ctx, where.Family, at.page, limit/few)
	if err != nil {
		return page, err
	}
	if i := slices.Index(partitions, at.partition); at.partition != "" && i >= 0 {
		partitions = partitions[i:]
	} else {
		at.after = "" // the partition is gone: its page is listed again
	}
	reads := make([]table.Read, len(partitions))
	for i, id := range partitions {
		reads[i] = table.Read{Key: table.Key{Family: where.Family, ID: id}, From: where.From, To: where.To, Limit: few}
	}
	if at.after != "" && len(reads) > 0 {
		reads = reads[:1]
		reads[0].From, reads[0].Limit = at.after+"\x00", limit
	}
	var contents []table.Content
	if len(reads) > 0 {
		err = again(ctx, func() (err error) {
			contents, err = s.table.Read(ctx, reads)
			return err
		})
		if err != nil {
			return page, err
		}
	}
	rest := usedPlace{noted: at.noted, page: next}
	if next == "" {
		rest.noted++
	}
	if len(reads) < len(partitions) {
		rest = usedPlace{noted: at.noted, page: at.page, partition: partitions[len(reads)]}
	}
	for i, c := range contents {
		cells := append(c.Plain, c.Guarded...) // there are ids in one kind of them only
		for _, cell := range cells {
			ids, err := where.Decode(partitions[i], cell)
			if err != nil {
				return page, err
			}
			page.IDs = append(page.IDs, ids...)
		}
		if len(cells) == reads[i].Limit {
			rest = usedPlace{noted: at.noted, page: at.page, partition: partitions[i], after: cells[len(cells)-1].Name}
			break
		}
	}
	now := s.cfg.Now().UnixMilli()
	page.IDs = slices.DeleteFunc(page.IDs, func(u store.UsedID) bool { return s.moved.gone(u.ID, &u.Receipt, now) })
	if rest.noted < len(noted) {
		page.Next = rest.encode()
	}
	switch where.Family {
	case items.NotedIDs.Family:
		err = s.countSets(ctx, page.IDs)
	case spread.LastIDsFamily:
		err = s.showSums(ctx, page.IDs)
	}
	return page, err
}

// showSums has what was done under ids be in the sums that are read from now on: who moves an
// id finds it counted, or a difference.
func (s *Store) showSums(ctx context.Context, ids []store.UsedID) error {
	var names []registry.Name
	for i := range ids {
		if n := registry.NewName(ids[i].Tenant, ids[i].Name); len(names) == 0 || names[len(names)-1] != n {
			names = append(names, n)
		}
	}
	return s.spread.Show(ctx, names)
}

// countSets tells in the answers of operations on sets how many items those have now: what
// they had then is not kept.
func (s *Store) countSets(ctx context.Context, ids []store.UsedID) error {
	counts := make(map[registry.Name]int64)
	var ops []items.Op
	for i := range ids {
		n := registry.NewName(ids[i].Tenant, ids[i].Name)
		if _, there := counts[n]; !there && ids[i].Result.Kind == quipu.KindItems {
			counts[n] = 0
			ops = append(ops, items.Op{Name: n, Kind: quipu.KindCount})
		}
	}
	for i, a := range s.sets.Do(ctx, ops) {
		if a.Code != quipu.CodeOK {
			return &quipu.Error{Code: a.Code}
		}
		counts[ops[i].Name] = a.After
	}
	for i := range ids {
		if r := &ids[i].Result; r.Kind == quipu.KindItems {
			r.Value = counts[registry.NewName(ids[i].Tenant, ids[i].Name)]
			r.Old = r.Value
		}
	}
	return nil
}
