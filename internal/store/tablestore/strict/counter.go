package strict

import (
	"context"
	"errors"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger/model"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// memory is what a node remembers of a counter.
type memory struct {
	last *counter // as this node left it, nil if it does not know
	// shared: others have changed it since. It is then read before it is changed, which
	// costs less than a change that fails.
	shared bool
}

// counter is a counter as it was found or left.
type counter struct {
	head *guard.Head
	state
	// used are those of its request ids that the batch carries; nil if it was not read
	// for the batch.
	used []model.UsedID
	// posted is the first answer of an operation that was posted, nil if it was not.
	posted *quipu.Result
}

// errOld says that nothing is to be written, and that it is not known whether the
// state from which this was found is still the present one.
var errOld = errors.New("the counter must be read first")

// apply applies a batch by one change; one with a posting is a single operation. It returns
// CodeOK if the batch's results are filled, else what became of all of it.
func (c *Counters) apply(ctx context.Context, n registry.Name, m *memory, b *store.Batch, post registry.Posting) quipu.Code {
	found := m.last
	if m.shared || post.Number != 0 {
		found = nil
	}
	for attempt := 0; ; attempt++ {
		read := found == nil
		var err error
		if read {
			if found, err = c.read(ctx, n.Key(family), b); err == nil && m.last != nil {
				m.shared = !m.last.head.Is(found.head)
			}
			if err == nil && post.Number != 0 {
				found.posted, err = c.findPosted(ctx, n.Key(family), post) // after the head, as request ids
			}
		}
		if err == nil {
			m.last, err = c.change(ctx, n, found, read, b, post)
		}
		switch {
		case err == nil:
			return quipu.CodeOK
		case errors.Is(err, table.ErrUnknown):
			return quipu.CodeUnknown
		case errors.Is(err, fields.ErrFormat):
			return quipu.CodeNotReady
		case errors.Is(err, guard.ErrMoved):
			m.shared = true
		}
		found = nil
		if errors.Is(err, errOld) {
			continue
		}
		if table.Pause(ctx, attempt+1) != nil {
			return quipu.CodeDeadline
		}
	}
}

// read reads the counter, and then those of its request ids that the batch carries:
// in this order, so that an id which is not there was not used for what is seen.
func (c *Counters) read(ctx context.Context, key table.Key, b *store.Batch) (*counter, error) {
	contents, err := c.table.Read(ctx, []table.Read{guard.HeadRead(key)})
	if err != nil {
		return nil, err
	}
	found, err := find(contents[0])
	if err != nil {
		return nil, err
	}
	found.used, err = c.readIDs(ctx, key, found.Generation, b)
	return found, err
}

func find(content table.Content) (*counter, error) {
	head, err := guard.Find(content.Guarded)
	if err != nil || !head.Exists() {
		return &counter{head: head}, err
	}
	s, err := decodeState(head.Body)
	return &counter{head: head, state: s}, err
}

// change runs the batch on the counter as it was found, and writes what came of it. It
// returns the counter as it is then.
func (c *Counters) change(ctx context.Context, n registry.Name, found *counter, read bool, b *store.Batch, post registry.Posting) (*counter, error) {
	now, err := c.clock.Now(ctx)
	if err != nil {
		return nil, err
	}
	if found.Kind == quipu.KindItems { // for ever: a posting that is refused need not be noted
		if !read {
			return nil, errOld // the database may have forgotten it
		}
		b.Results = make([]store.RecordResult, len(b.Records))
		for i := range b.Records {
			b.Results[i].Result = onSet(&b.Records[i].Op, now)
		}
		return found, nil
	}
	if found.posted != nil {
		b.Results = []store.RecordResult{{Result: *found.posted}}
		return &counter{head: found.head, state: found.state}, nil
	}
	key := n.Key(family)
	s := found.state
	if !found.head.Exists() {
		s.NameState = unused(now)
	}
	s.NameState = c.at(now, s.NameState)
	coming := 0
	keyed(b, func(quipu.RequestID) { coming++ })
	var change table.Change
	if coming > 0 {
		if change.Delete, err = c.forget(ctx, key, &s, coming); err != nil {
			return nil, err
		}
	}

	ledger := model.Load(c.cfg.Settings, n.Tenant(), n.Name(), s.NameState, found.used, c.cfg.MaxIDs)
	ledger.Run(now, b)
	after, used := ledger.Save()
	posts := post.Number != 0
	if !posts && len(used) == 0 && same(&after, &s.NameState) {
		if !read {
			return nil, errOld
		}
		told := found.told(now)
		for i := range b.Results {
			b.Results[i].Revision = min(b.Results[i].Revision, told)
		}
		return &counter{head: found.head, state: found.state}, nil
	}
	change.Key = key
	known := make(map[quipu.RequestID]bool, len(found.used))
	for i := range found.used {
		known[found.used[i].ID] = true
	}
	keyed(b, func(id quipu.RequestID) {
		if known[id] || id.IsUUIDv7 && id.Time() <= after.Horizon {
			return
		}
		for _, cell := range idCells(id, after.Generation) {
			change.If = append(change.If, table.Cell{Name: cell})
		}
	})
	for i := range used {
		u := &used[i]
		kept := store.Receipt{Fingerprint: store.CellFingerprint(&u.Op), Result: u.Result}
		change.Set = append(change.Set, table.Cell{Name: idCells(u.ID, u.Generation)[0], Value: kept.Append(nil)})
	}
	if posts {
		answer := store.Receipt{Result: b.Results[0].Result}
		change.Set = append(change.Set, table.Cell{Name: post.Cell(), Value: post.Encode(answer.Result.Code, answer.Append(nil))})
	}
	s.NameState = after
	head, err := c.writer.Change(ctx, found.head, s.encode(), change)
	if err != nil {
		return nil, err
	}
	return &counter{head: head, state: s}, nil
}

// at returns a name as it is at a time: the older request ids are forgotten.
func (c *Counters) at(now int64, n model.NameState) model.NameState {
	ledger := model.Load(c.cfg.Settings, "", "", n, nil, 0)
	ledger.Advance(now)
	n, _ = ledger.Save()
	return n
}

// same reports whether nothing has happened to a name that anybody could see.
func same(a, b *model.NameState) bool {
	return a.Kind == b.Kind && a.Value == b.Value && a.Revision == b.Revision && a.ExpireAt == b.ExpireAt && a.LastRemoval == b.LastRemoval
}

// Numbers of operations begin at the time of the first one, in microseconds. So a
// counter that was deleted long ago can be forgotten: one that takes its name later
// has higher numbers. What nobody remembers may have been removed until graveAge ago;
// and who finds no counter is told a number before any that another node, whose time
// is behind, may now begin with.
const (
	graveAge = 24 * time.Hour
	timesOff = time.Hour
)

func unused(now int64) model.NameState {
	return model.NameState{Number: uint64(now) * 1000, LastRemoval: uint64(now-graveAge.Milliseconds()) * 1000}
}

// told is the highest number that may be told where nothing is written.
func (c *counter) told(now int64) uint64 {
	if c.head.Exists() {
		return c.Number
	}
	return uint64(now-timesOff.Milliseconds()) * 1000
}
