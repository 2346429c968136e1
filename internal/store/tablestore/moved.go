package tablestore

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger/model"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/redo"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// moved keeps the request ids that come from another cluster. They lie apart from those that
// were used here: what that cluster has kept of an operation does not tell where in a sum,
// a cell or a set it would have gone. Nobody changes them, so that who wants to carry out
// an operation under an id looks for it here first, and then goes on as ever.
//
// That costs a read, and is needed only for two days after a migration. So a mark says until
// when. A node trusts what it has read of it for a moment, and whoever brings ids waits for
// a longer one after it has written the mark: so all nodes look for them when Remember
// returns.
//
// A slice is a partition for the ids of one name and one minute of the ids' own time; those
// without a time lie in slice 0. Its cells are plain.
//
//	family M, <name> 0 <slice 8>
//	<key> <ordinal 4>   store.Use
type moved struct {
	table    table.Table
	settings model.Settings
	now      func() time.Time
	mark     atomic.Pointer[movedMark]
	reading  chan struct{}  // full while somebody reads the mark
	calls    sync.WaitGroup // that nobody may wait for any more but Close

	// What this node has written of the mark itself, to all copies: until when, and from when
	// on all nodes heed it. announcing guards it.
	announcing sync.Mutex
	announced  int64
	heeded     time.Time
	lastLoss   func() *redo.Loss // of the database
	loss       *redo.Loss        // the last one then
}

const (
	familyMoved = 'M'

	// markTrusted is for how long a node trusts what it has read of the mark, and markHeeded
	// after which time all nodes heed one that is there, with room for a slow process.
	markTrusted = time.Second
	markHeeded  = 3 * time.Second

	// markHolds is for how long ids may come under one mark, and markSpare how much longer than
	// they are valid it stays, since clocks differ.
	markHolds = 12 * time.Hour
	markSpare = time.Hour
)

// markKey is the partition of a copy of the mark: one plain cell, u8 format and the varint
// until when ids are to be looked for, in milliseconds. All copies are written and any one is
// read, so that a part of the database that does not answer stops nobody. A name's partitions
// have longer IDs.
func markKey(n int) table.Key { return table.Key{Family: familyMoved, ID: strconv.Itoa(n)} }

const (
	markCopies = 3
	markCell   = "mark"
	markFormat = 1
)

// movedMark is the mark as it was read.
type movedMark struct {
	until int64
	asked time.Time // before it was read
}

// trusted reports whether the node still knows the mark. The monotonic clock may stand still
// while a machine sleeps, and the other one may be set.
func (m *movedMark) trusted(within time.Duration) bool {
	if m == nil {
		return false
	}
	now := time.Now()
	age := now.Round(0).Sub(m.asked.Round(0))
	return now.Sub(m.asked) < within && age < within && age >= 0
}

// none reports whether it is known, without a read, that there is nothing to look for.
func (m *moved) none() bool {
	mark := m.mark.Load()
	if !mark.trusted(markTrusted) || mark.until > m.now().UnixMilli() {
		return false
	}
	if mark.trusted(markTrusted / 2) {
		return true
	}
	select {
	case m.reading <- struct{}{}:
		m.calls.Go(func() { // so that under load no batch has to wait for it
			defer func() { <-m.reading }()
			ctx, cancel := context.WithTimeout(context.Background(), markTrusted)
			defer cancel()
			m.read(ctx)
		})
	default:
	}
	return true
}

// present returns the mark as it is, or was a moment ago.
func (m *moved) present(ctx context.Context) (*movedMark, error) {
	if mark := m.mark.Load(); mark.trusted(markTrusted) {
		return mark, nil
	}
	select {
	case m.reading <- struct{}{}:
		defer func() { <-m.reading }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if mark := m.mark.Load(); mark.trusted(markTrusted) {
		return mark, nil
	}
	return m.read(ctx)
}

// read reads the mark. The caller has filled m.reading.
func (m *moved) read(ctx context.Context) (*movedMark, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type copied struct {
		until int64
		err   error
	}
	asked, copies := time.Now(), make(chan copied, markCopies)
	for n := range markCopies {
		m.calls.Go(func() {
			until, err := m.readCopy(ctx, n)
			copies <- copied{until, err}
		})
	}
	var errs []error
	for range markCopies {
		c := <-copies
		if c.err == nil {
			mark := &movedMark{until: c.until, asked: asked}
			m.mark.Store(mark)
			return mark, nil
		}
		errs = append(errs, c.err)
	}
	return nil, errors.Join(errs...)
}

func (m *moved) readCopy(ctx context.Context, n int) (until int64, err error) {
	contents, err := m.table.Read(ctx, []table.Read{{Key: markKey(n)}})
	if err != nil || len(contents[0].Plain) == 0 {
		return 0, err
	}
	r := fields.Read(contents[0].Plain[0].Value, markFormat)
	until = r.Varint()
	return until, r.Err()
}

// announce returns when all nodes look for ids that come now. It does not go by a mark that it
// reads: who wrote that one may not have come to all copies, or not yet.
func (m *moved) announce(ctx context.Context) error {
	m.announcing.Lock()
	err := m.writeMark(ctx)
	wait := time.NewTimer(time.Until(m.heeded))
	m.announcing.Unlock()
	defer wait.Stop()
	if err != nil {
		return err
	}
	select {
	case <-wait.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// writeMark writes all copies of the mark, unless this node has written one that holds for long
// enough. Of two that are written at once the one with the later stamp stays, which holds longer.
func (m *moved) writeMark(ctx context.Context) error {
	if loss := m.lastLoss(); loss != m.loss {
		m.loss, m.announced = loss, 0 // it may be gone
	}
	now := m.now().UnixMilli()
	valid := m.settings.RetentionMs + 2*m.settings.MaxClockSkewMs + markSpare.Milliseconds()
	if m.announced >= now+valid {
		return nil
	}
	until := now + valid + markHolds.Milliseconds()
	cell := table.Cell{Name: markCell, Value: binary.AppendVarint([]byte{markFormat}, until)}
	var copies []table.Write
	for n := range markCopies {
		copies = append(copies, table.Write{Key: markKey(n), Cells: []table.Cell{cell}, Stamp: now * 1000})
	}
	if err := writeAll(ctx, m.table, copies); err != nil {
		return err
	}
	if m.announced <= now+markSpare.Milliseconds() { // else they look already, also who has a clock that is ahead
		m.heeded = time.Now().Add(markHeeded)
	}
	m.announced = until
	return nil
}

// cell is where an id of a name lies.
func (m *moved) cell(n registry.Name, id quipu.RequestID) (table.Key, string) {
	return sliceOfMoved(n, id.Time()), string(binary.BigEndian.AppendUint32([]byte(id.Key), id.Ordinal))
}

func sliceOfMoved(n registry.Name, ms int64) table.Key {
	k := n.Key(familyMoved)
	k.ID += "\x00" + string(binary.BigEndian.AppendUint64(nil, uint64(ms)/uint64(time.Minute.Milliseconds())))
	return k
}

// parseMoved returns the name and the minute of a slice; ok is false for the mark.
func parseMoved(partition string) (n registry.Name, minute uint64, ok bool) {
	end := len(partition) - 9
	if end < 0 {
		return n, 0, false
	}
	n, ok = registry.ParseName(partition[:end])
	return n, binary.BigEndian.Uint64([]byte(partition[end+1:])), ok
}

// findPatience is for how long ids are looked for again where some can't be read, before
// those are left out.
const findPatience = time.Second

// find returns what is kept of ids of names, nil where there is nothing. If only some can't be
// read the error tells which; see table.ReadError.
func (m *moved) find(ctx context.Context, names []registry.Name, ids []quipu.RequestID) ([]*store.Receipt, error) {
	f := &finding{found: make([]*store.Receipt, len(ids)), unread: make(table.ReadErrors, len(ids)), cells: make([]string, len(ids))}
	places := make(map[table.Key][]int)
	for i, id := range ids {
		var key table.Key
		key, f.cells[i] = m.cell(names[i], id)
		places[key] = append(places[key], i)
	}
	for len(places) > 0 {
		var err error
		if places, err = f.look(ctx, m.table, places); err != nil {
			return nil, err
		}
	}
	if f.partly {
		return f.found, f.unread
	}
	return f.found, nil
}

// finding is one call of find.
type finding struct {
	cells  []string // of the ids
	found  []*store.Receipt
	unread table.ReadErrors
	partly bool // something is unread
}

// look reads those ids of each slice that lie together by one stretch of cells. Where others
// lie between them it returns what is left.
func (f *finding) look(ctx context.Context, t table.Table, places map[table.Key][]int) (left map[table.Key][]int, err error) {
	var reads []table.Read
	var of [][]int
	for key, some := range places {
		r := table.Read{Key: key, From: f.cells[some[0]], To: f.cells[some[0]]}
		for _, i := range some {
			r.From, r.To = min(r.From, f.cells[i]), max(r.To, f.cells[i])
		}
		if r.From != r.To {
			r.Limit = 2 * len(some)
		}
		r.To += "\x00"
		reads, of = append(reads, r), append(of, some)
	}
	contents, err := readPatiently(ctx, t, reads)
	if contents == nil {
		return nil, err
	}
	left = make(map[table.Key][]int)
	for k, some := range of {
		cells := contents[k].Plain
		values := make(map[string][]byte, len(cells))
		for _, c := range cells {
			values[c.Name] = c.Value
		}
		for _, i := range some {
			value, there := values[f.cells[i]]
			switch failed := table.ReadError(err, k); {
			case failed != nil:
				f.unread[i], f.partly = failed, true
			case there:
				use, err := store.ParseReceipt(value)
				if err != nil {
					return nil, err
				}
				f.found[i] = &use
			case reads[k].Limit > 0 && len(cells) == reads[k].Limit && f.cells[i] > cells[len(cells)-1].Name:
				left[reads[k].Key] = append(left[reads[k].Key], i)
			}
		}
	}
	return left, nil
}

// readPatiently reads again while something fails, but does not have the others wait for long.
func readPatiently(ctx context.Context, t table.Table, reads []table.Read) ([]table.Content, error) {
	for began, try := time.Now(), 1; ; try++ {
		contents, err := t.Read(ctx, reads)
		if err == nil || contents != nil && time.Since(began) > findPatience {
			return contents, err
		}
		if table.Pause(ctx, try) != nil {
			return contents, err
		}
	}
}

// gone reports whether an id is as old as the window: one without a time since its first use.
func (m *moved) gone(id quipu.RequestID, use *store.Receipt, now int64) bool {
	at := id.Time()
	if !id.IsUUIDv7 {
		at = use.Result.Now
	}
	return at <= now-m.settings.RetentionMs
}

// put keeps ids, and returns how many were not there before.
func (m *moved) put(ctx context.Context, ids []store.UsedID) (fresh int, err error) {
	var (
		names []registry.Name
		keys  []quipu.RequestID
		uses  []*store.Receipt
		now   = m.now().UnixMilli()
	)
	for i := range ids {
		u := &ids[i]
		switch {
		case u.Name == "", m.gone(u.ID, &u.Receipt, now):
			// What concerns all of a tenant is not served here.
		case u.ID.Time() > now+m.settings.MaxClockSkewMs:
			return 0, quipu.ErrIDAhead
		default:
			names, keys, uses = append(names, registry.NewName(u.Tenant, u.Name)), append(keys, u.ID), append(uses, &u.Receipt)
		}
	}
	if len(keys) == 0 {
		return 0, nil
	}
	known, err := m.find(ctx, names, keys)
	if err != nil {
		return 0, err
	}
	writes := make(map[table.Key]*table.Write)
	for i, id := range keys {
		if known[i] != nil {
			continue
		}
		fresh++
		key, cell := m.cell(names[i], id)
		if writes[key] == nil {
			writes[key] = &table.Write{Key: key, Stamp: now * 1000}
		}
		writes[key].Cells = append(writes[key].Cells, table.Cell{Name: cell, Value: uses[i].Append(nil)})
	}
	all := make([]table.Write, 0, len(writes))
	for _, w := range writes {
		all = append(all, *w)
	}
	if err := writeAll(ctx, m.table, all); err != nil {
		return 0, &quipu.Error{Code: quipu.CodeUnknown, Cause: err} // some may be there
	}
	return fresh, nil
}

// answer answers those operations of a batch that another cluster has carried out, and
// refuses others under their ids. What it leaves is to be carried out.
func (m *moved) answer(ctx context.Context, b *store.Batch) error {
	mark, err := m.present(ctx)
	if err != nil || mark.until <= m.now().UnixMilli() {
		return err
	}
	var (
		names   []registry.Name
		ids     []quipu.RequestID
		records []int
	)
	for i := range b.Records {
		if op := &b.Records[i].Op; !op.ID().IsZero() && op.Name != "" {
			names, ids, records = append(names, registry.NameOf(op)), append(ids, op.ID()), append(records, i)
		}
	}
	found, unread := m.find(ctx, names, ids)
	if found == nil {
		return unread
	}
	now := m.now().UnixMilli()
	whole := make([]bool, len(b.Records)) // where an id is known those of the same group have to be
	for k, use := range found {
		op, res := &b.Records[records[k]].Op, &b.Results[records[k]].Result
		switch {
		case table.ReadError(unread, k) != nil:
			res.Code = quipu.CodeDeadline // others need not wait for it
		case use == nil:
		case m.gone(ids[k], use, now):
			if ids[k].IsUUIDv7 {
				res.Code = quipu.CodeIDExpired
			}
		case use.Matches(op):
			*res = use.Result
			res.Replayed = true
			whole[records[k]] = !use.GroupMayBePartial(op)
		default:
			res.Code = quipu.CodeIDReused
		}
	}
	for i := range b.Groups {
		refusePart(b, &b.Groups[i], whole)
	}
	return nil
}

// refusePart refuses a group of which a part can't be carried out, or was by another cluster: then
// that was another group. One that is neither atomic nor watches names may go on in part.
func refusePart(b *store.Batch, g *store.Group, whole []bool) {
	known, open, code := false, false, quipu.CodeOK
	for i := g.First; i < g.First+g.Count; i++ {
		known = known || whole[i]
		open = open || !b.Records[i].Op.Kind.IsRead() && !b.Results[i].Replayed
		code = cmp.Or(code, b.Results[i].Code)
	}
	if !g.AllOrNothing && len(g.Watches) == 0 || !open || !known && code == quipu.CodeOK {
		return
	}
	for i := g.First; i < g.First+g.Count; i++ {
		b.Results[i] = store.RecordResult{Result: quipu.Result{Code: cmp.Or(code, quipu.CodeIDReused)}}
	}
}

// answered reports whether an operation has its end before it was carried out.
func answered(r store.RecordResult) bool { return r.Code != quipu.CodeOK || r.Replayed }

// sweep takes away ids that nobody may ask for any more, a page of their partitions.
func (m *moved) sweep(ctx context.Context, cursor string) (next string, err error) {
	const page = 200
	partitions, next, err := m.table.Scan(ctx, familyMoved, cursor, page)
	if err != nil {
		return cursor, err
	}
	// Who looks for an id of this time is told that it is too old, whatever his clock.
	horizon := m.now().Add(-time.Duration(m.settings.RetentionMs+2*m.settings.MaxClockSkewMs)*time.Millisecond - listedFor)
	for _, partition := range partitions {
		_, minute, ok := parseMoved(partition)
		if !ok || minute >= uint64(horizon.UnixMilli())/uint64(time.Minute.Milliseconds()) {
			continue
		}
		if err := m.empty(ctx, table.Key{Family: familyMoved, ID: partition}, horizon); err != nil {
			return cursor, err
		}
	}
	return next, nil
}

// empty takes away the ids of a slice; of those without a time the ones that were used before
// the horizon.
func (m *moved) empty(ctx context.Context, k table.Key, horizon time.Time) error {
	for from := ""; ; {
		contents, err := m.table.Read(ctx, []table.Read{{Key: k, From: from, Limit: table.MaxWrite}})
		if err != nil || len(contents[0].Plain) == 0 {
			return err
		}
		cells := contents[0].Plain
		from = cells[len(cells)-1].Name + "\x00"
		old := table.Write{Key: k, Stamp: m.now().UnixMicro(), Delete: true}
		for _, c := range cells {
			use, err := store.ParseReceipt(c.Value)
			if _, minute, _ := parseMoved(k.ID); minute > 0 || err == nil && use.Result.Now < horizon.UnixMilli() {
				old.Cells = append(old.Cells, c)
			}
		}
		if len(old.Cells) > 0 {
			if err := errors.Join(m.table.Write(ctx, []table.Write{old})...); err != nil {
				return err
			}
		}
	}
}

// ImportIDs implements store.RequestIDs.
func (s *Store) ImportIDs(ctx context.Context, ids []store.UsedID) (fresh int, err error) {
	if err := s.moved.announce(ctx); err != nil {
		return 0, err
	}
	return s.moved.put(ctx, ids)
}
