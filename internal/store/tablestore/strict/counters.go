// Package strict keeps the counters of strict tenants: each is one cell that is
// changed by conditional writes, so that all nodes see its operations in one order,
// with preconditions, bounds, expiry and request ids (linearizable, exactly once).
// What an operation means is package model's: it runs the operations on the counter's
// state in memory, and one change writes what came of it. Speed comes from pooling:
// however many operations on a counter a batch holds, they are mostly one change.
//
// Time is the database's, and never goes back for a counter. A counter whose time is
// over is taken away by whoever notices it, before that is told to anybody.
//
// Package tablestore calls it. Item sets are package items'; here a name is only
// noted to be one.
package strict

import (
	"context"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/ledger/model"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/guard"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// family is that of the counters' partitions.
const family = 'S'

// Config of Counters; the zero value serves.
type Config struct {
	Settings model.Settings
	// MaxIDs bounds the request ids of a counter, limit.CounterIDs if 0.
	MaxIDs int
	// Unlist is told of counters that were deleted or have expired long ago, before Sweep
	// takes them away; nil if nobody else knows of them.
	Unlist func(ctx context.Context, names []registry.Name) error
}

// Counters are the counters of strict tenants. They are safe for concurrent use, and
// nothing runs in the background.
type Counters struct {
	cfg    Config
	table  table.Table
	writer *guard.Writer
	clock  *guard.Clock
	left   *guard.Cache[registry.Name, memory]
}

// New returns the strict counters of a table.
func New(t table.Table, cfg Config) *Counters {
	if cfg.Settings == (model.Settings{}) {
		cfg.Settings = model.Settings{RetentionMs: limit.RequestIDRetention.Milliseconds(), MaxClockSkewMs: limit.MaxClockSkew.Milliseconds()}
	}
	if cfg.MaxIDs == 0 {
		cfg.MaxIDs = limit.CounterIDs
	}
	if cfg.Unlist == nil {
		cfg.Unlist = func(context.Context, []registry.Name) error { return nil }
	}
	return &Counters{
		cfg: cfg, table: t, writer: guard.NewWriter(t), clock: guard.NewClock(t), left: guard.NewCache[registry.Name, memory](limit.CachedPartitions),
	}
}

// Do applies a batch whose records, groups and watches are all on the name n, which it
// keeps, and fills its results. It returns when each has a definite end, or ctx has ended: then what
// was sent is unknown, and the rest not applied.
func (c *Counters) Do(ctx context.Context, n registry.Name, b *store.Batch) {
	b.Results = make([]store.RecordResult, len(b.Records))
	if !served(b) {
		fail(b.Results, quipu.CodeUnsupported)
		return
	}
	m, err := c.left.Lock(ctx, n)
	if err != nil {
		fail(b.Results, quipu.CodeDeadline)
		return
	}
	defer c.left.Unlock(n)
	for first := 0; first < len(b.Records); {
		p, ids := part(b, first)
		code := quipu.CodeTooLarge
		if ids <= maxKeyed {
			code = c.apply(ctx, n, m, p, registry.Posting{})
		}
		results := b.Results[first : first+len(p.Records)]
		if code == quipu.CodeOK {
			copy(results, p.Results)
		} else {
			fail(results, code)
		}
		first += len(p.Records)
	}
}

func fail(results []store.RecordResult, code quipu.Code) {
	for i := range results {
		results[i] = store.RecordResult{Result: quipu.Result{Code: code}}
	}
}

// served reports whether the batch has only operations that a counter has.
func served(b *store.Batch) bool {
	for i := range b.Records {
		switch b.Records[i].Op.Kind {
		case quipu.KindAddItem, quipu.KindRemoveItem, quipu.KindDropTenant, quipu.KindDropAll:
			return false
		}
	}
	return true
}

// maxKeyed bounds the operations with request ids of one change: each is a condition
// and a cell more for the database.
const maxKeyed = 250

// part returns the records from first on that go into one change, and how many of
// them have a request id: more than maxKeyed only if they are one group.
func part(b *store.Batch, first int) (p *store.Batch, ids int) {
	p = &store.Batch{}
	groups := b.Groups
	for len(groups) > 0 && groups[0].First < first {
		groups = groups[1:]
	}
	for i := first; i < len(b.Records); {
		end := i + 1
		if len(groups) > 0 && groups[0].First == i {
			end = i + groups[0].Count
		}
		more := 0
		for j := i; j < end; j++ {
			if !b.Records[j].Op.ID().IsZero() {
				more++
			}
		}
		if i > first && ids+more > maxKeyed {
			break
		}
		ids += more
		if len(groups) > 0 && groups[0].First == i {
			g := groups[0]
			g.First -= first
			p.Groups = append(p.Groups, g)
			groups = groups[1:]
		}
		i = end
		p.Records = b.Records[first:end]
	}
	return p, ids
}

// Read answers reads of counters, of each as it is at one moment. One that can't be read
// answers so; only if none can the call may fail. A name that is an
// item set answers its kind and no count.
func (c *Counters) Read(ctx context.Context, ops []quipu.Op, results []quipu.Result) error {
	now, err := c.clock.Now(ctx)
	if err != nil {
		return err
	}
	var reads []table.Read
	place := make(map[registry.Name]int)
	for i := range ops {
		n := registry.NameOf(&ops[i])
		if _, ok := place[n]; !ok {
			place[n] = len(reads)
			reads = append(reads, guard.HeadRead(n.Key(family)))
		}
	}
	contents, err := c.table.Read(ctx, reads)
	if contents == nil {
		return err
	}
	for i := range ops {
		n := registry.NameOf(&ops[i])
		if table.ReadError(err, place[n]) != nil {
			results[i] = quipu.Result{Code: quipu.CodeDeadline}
			continue
		}
		found, err := find(contents[place[n]])
		if err != nil {
			results[i] = quipu.Result{Code: quipu.CodeNotReady}
			continue
		}
		switch {
		case found.Kind == quipu.KindItems:
			results[i] = onSet(&ops[i], now)
		case found.ExpireAt != 0 && found.ExpireAt <= now:
			// Nobody may see it again once it was told to be gone: that is written first.
			var b store.Batch
			b.Add(&ops[i], 0, false)
			c.Do(ctx, n, &b)
			if results[i] = b.Results[0].Result; results[i].Code.Retryable() {
				results[i] = quipu.Result{Code: quipu.CodeDeadline} // of a read that is all there is to say
			}
		default:
			found.Number = found.told(now)
			model.Load(c.cfg.Settings, n.Tenant(), n.Name(), found.NameState, nil, 0).Read(now, ops[i:i+1], results[i:i+1])
		}
	}
	return nil
}
