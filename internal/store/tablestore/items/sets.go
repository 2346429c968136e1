// Package items keeps sets of distinct items in a table, exactly: each item is in its
// set once, however many nodes add it at once, and the count is the number of items.
//
// A set is a trie of buckets. A bucket is a partition with a cell for each item and
// a head with their number, which change together (package guard). An item belongs to
// the buckets whose path its hash begins with. A bucket that is full is frozen, for
// ever: it takes no new item, which go to its 16 children from then on. So
//
//  1. an item that is not in a frozen bucket will never be in it again;
//  2. an item is in at most one bucket: it is put into one only when it is known not to
//     be in those above, which are all frozen;
//  3. the count of a set is the sum of its heads, 17 for a million items.
//
// Sets serve spread and strict tenants alike. Package tablestore calls it.
package items

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger/model"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store/tablestore/fields"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Config of Sets; the zero value serves.
type Config struct {
	Settings model.Settings
	// BucketItems and MaxIDs bound the items and the request ids of a bucket; they are
	// limit.BucketItems and limit.BucketIDs if 0.
	BucketItems, MaxIDs int
}

// Sets are the item sets of a table. They are safe for concurrent use, and nothing
// runs in the background.
type Sets struct {
	cfg    Config
	table  table.Table
	writer *guard.Writer
	clock  *guard.Clock
	trees  *guard.Cache[registry.Name, tree]
}

// tree has the paths of the buckets of a set that are known to be frozen.
type tree map[string]bool

// note notes whether a bucket is frozen. One that was and is not any more the database has forgotten, and
// nothing below it is in use.
func (t tree) note(b *bucket) {
	if b.frozen {
		t[b.path] = true
		return
	}
	maps.DeleteFunc(t, func(path string, _ bool) bool { return strings.HasPrefix(path, b.path) })
}

// New returns the item sets of a table.
func New(t table.Table, cfg Config) *Sets {
	if cfg.Settings == (model.Settings{}) {
		cfg.Settings = model.Settings{RetentionMs: limit.RequestIDRetention.Milliseconds(), MaxClockSkewMs: limit.MaxClockSkew.Milliseconds()}
	}
	if cfg.BucketItems == 0 {
		cfg.BucketItems = limit.BucketItems
	}
	if cfg.MaxIDs == 0 {
		cfg.MaxIDs = limit.BucketIDs
	}
	return &Sets{cfg: cfg, table: t, writer: guard.NewWriter(t), clock: guard.NewClock(t), trees: guard.NewCache[registry.Name, tree](limit.CachedPartitions)}
}

// Op is an operation on a set: KindAddItem, KindRemoveItem, KindHasItem or KindCount.
type Op struct {
	registry.Name
	Kind quipu.Kind
	Item string
	// ID makes an add or a removal exactly-once; it must be timed. It belongs to the
	// set and the item, and is taken by an operation that changed the set: one that
	// changed nothing may run again when it is repeated.
	ID quipu.RequestID
}

func (op *Op) changes() bool { return !op.Kind.IsRead() }

// Answer is what came of an operation.
type Answer struct {
	Code quipu.Code
	// Changed: the item was new, was removed, or is there.
	Changed bool
	// Replayed: the request id was used before. Changed is the first answer; the counts
	// are the present ones.
	Replayed bool
	// Existed: there was a set, one that had items.
	Existed bool
	// Before and After are the numbers of items before and after the operation. While
	// others change the set they are those of one moment during the call; those of a set
	// of one bucket are exact where the set was changed.
	Before, After int64
}

// Do carries out operations: those on one item in order, sets and items side by side.
// Each has a definite end, unless ctx ended first.
func (s *Sets) Do(ctx context.Context, ops []Op) []Answer {
	answers := make([]Answer, len(ops))
	sets := make(map[registry.Name]*call)
	for i := range ops {
		c := sets[ops[i].Name]
		if c == nil {
			c = &call{sets: s, name: ops[i].Name}
			sets[ops[i].Name] = c
		}
		c.ops, c.answers = append(c.ops, &ops[i]), append(c.answers, &answers[i])
	}
	var g errgroup.Group
	g.SetLimit(atOnce)
	for _, c := range sets {
		g.Go(func() error {
			c.run(ctx)
			return nil
		})
	}
	g.Wait()
	return answers
}

// atOnce bounds the sets, and the buckets of a set, that one call works on at once.
const atOnce = 16

// call is what one call of Do wants of one set.
type call struct {
	sets    *Sets
	name    registry.Name
	ops     []*Op
	answers []*Answer

	tree tree
	root *bucket // as it was last seen or left
}

func (c *call) run(ctx context.Context) {
	c.tree = make(tree)
	if slices.ContainsFunc(c.ops, (*Op).changes) {
		// One at a time, so that a node's own calls don't stand in each other's way.
		t, err := c.sets.trees.Lock(ctx, c.name)
		if err != nil {
			c.fail(c.answers, quipu.CodeDeadline)
			return
		}
		defer c.sets.trees.Unlock(c.name)
		if *t == nil || len(*t) > maxKnown {
			*t = c.tree
		}
		c.tree = *t
	}
	for first := 0; first < len(c.ops); {
		tasks, end := c.tasks(first)
		c.carryOut(ctx, tasks)
		first = end
	}
	c.count(ctx)
}

// maxKnown bounds the frozen buckets of a set that a node remembers.
const maxKnown = 1 << 14

func (c *call) fail(answers []*Answer, code quipu.Code) {
	for _, a := range answers {
		*a = Answer{Code: code}
	}
}

const (
	// maxTasks bounds the items that are worked on in one go, and maxItemOps the
	// operations on one of them.
	maxTasks   = 2000
	maxItemOps = 50
)

// tasks returns the operations from first on, by item, and where it ended.
func (c *call) tasks(first int) (tasks []*task, end int) {
	byItem, ids := make(map[string]*task), make(map[quipu.RequestID]string)
	for end = first; end < len(c.ops); end++ {
		op, answer := c.ops[end], c.answers[end]
		switch {
		case op.Kind == quipu.KindCount:
			continue
		case op.Kind != quipu.KindAddItem && op.Kind != quipu.KindRemoveItem && op.Kind != quipu.KindHasItem,
			!op.ID.IsZero() && !op.ID.IsUUIDv7:
			answer.Code = quipu.CodeUnsupported
			continue
		}
		if !op.ID.IsZero() {
			if item, ok := ids[op.ID]; ok && item != op.Item {
				return tasks, end // which of them has taken it is seen when these are done
			}
			ids[op.ID] = op.Item
		}
		t := byItem[op.Item]
		if t == nil {
			if len(tasks) == maxTasks {
				break
			}
			t = newTask(op.Item)
			byItem[op.Item] = t
			tasks = append(tasks, t)
		}
		if len(t.ops) == maxItemOps {
			return tasks, end
		}
		t.ops, t.answers = append(t.ops, op), append(t.answers, answer)
	}
	return tasks, end
}

// fewTasks is how many tasks are attempted in one go though others were quicker each time.
const fewTasks = 16

// carryOut carries out tasks, again and again where others were quicker or the
// database was not there. Then it attempts half as many in one go: to look at many items
// takes time, in which others with few would change the bucket for ever.
func (c *call) carryOut(ctx context.Context, tasks []*task) {
	for attempt, most := 0, len(tasks); len(tasks) > 0; {
		err := c.attempt(ctx, tasks[:min(most, len(tasks))])
		tasks = slices.DeleteFunc(tasks, func(t *task) bool { return t.done })
		if err == nil {
			most *= 2
		} else {
			most = max(most/2, fewTasks)
		}
		switch {
		case err == nil:
			attempt = 0 // what is left, also of a bucket that was full, which goes to its children
		case errors.Is(err, fields.ErrFormat):
			c.giveUp(tasks, quipu.CodeNotReady)
			return
		case table.Pause(ctx, attempt+1) != nil:
			c.giveUp(tasks, quipu.CodeDeadline)
			return
		default:
			attempt++
		}
	}
}

func (c *call) giveUp(tasks []*task, code quipu.Code) {
	for _, t := range tasks {
		c.fail(t.answers, code)
	}
}

// attempt looks where the items are, and has each bucket do what belongs to it. Tasks
// that are not done then are to be attempted again.
func (c *call) attempt(ctx context.Context, tasks []*task) error {
	if err := c.look(ctx, tasks); err != nil {
		return err
	}
	if err := c.lookUpIDs(ctx, tasks); err != nil {
		return err
	}
	// Only now: who has slept for days may have found buckets that have forgotten the ids.
	now, err := c.sets.clock.Now(ctx)
	if err != nil {
		return err
	}
	work := make(map[*bucket][]*task)
	for _, t := range tasks {
		work[t.bucket] = append(work[t.bucket], t)
		if t.twice != nil && slices.ContainsFunc(t.ops, (*Op).changes) {
			work[t.twice] = append(work[t.twice], t.again())
		}
	}
	var g errgroup.Group // each bucket goes on if another fails
	g.SetLimit(atOnce)
	for b, tasks := range work {
		g.Go(func() error { return c.sets.work(ctx, b, tasks, now) })
	}
	return g.Wait()
}

// count fills in the counts: those of one moment, and from there back through the
// operations.
func (c *call) count(ctx context.Context) {
	var (
		total int64
		err   error
	)
	if c.root != nil && !c.root.frozen {
		total = c.root.count
	} else {
		for attempt := 0; ; attempt++ {
			total, err = c.sets.count(ctx, c.name, c.tree)
			if err == nil || errors.Is(err, fields.ErrFormat) || table.Pause(ctx, attempt+1) != nil {
				break
			}
		}
	}
	for i, a := range slices.Backward(c.answers) {
		switch {
		case err != nil && a.Code == quipu.CodeOK && a.Changed && !c.ops[i].Kind.IsRead():
			*a = Answer{Code: quipu.CodeUnknown} // it was done, but what to answer is not known
			continue
		case err != nil && a.Code == quipu.CodeOK:
			*a = Answer{Code: quipu.CodeDeadline}
			continue
		}
		a.After, a.Before = total, total
		if a.Code == quipu.CodeOK && a.Changed && !a.Replayed {
			switch c.ops[i].Kind {
			case quipu.KindAddItem:
				a.Before--
			case quipu.KindRemoveItem:
				a.Before++
			}
		}
		a.Before = max(a.Before, 0) // others may have removed what was added here
		a.Existed = a.Before > 0
		total = a.Before
	}
}
