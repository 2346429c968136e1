// Package tablestore keeps counters in somebody else's database: it is a
// store.Store over any table.Table, so that Cassandra and Bigtable share all that
// counting needs, and differ in their drivers only.
//
// It joins four parts, each with its own guarantees: package registry knows the lives
// of nodes, spread keeps counters as sums, strict as one cell each, items keeps sets.
// What is left for this package is what concerns them all: the mode of a tenant
// (tenants.go), what a name is and where it is listed (names.go, directory.go), taking
// the pool's batches apart and putting the answers together.
//
// One batch, step by step:
//
//  1. Submit sorts its records by name (job.go). Where request ids have come from another
//     cluster, what that one has carried out is answered (moved.go). What the node does
//     not know yet of a name, its tenant's mode and whether it is a counter or a set, is
//     asked of the database, and settled if this is the first write to it; then the name
//     is also put into the directory. Nothing of the batch has been applied up to here.
//  2. What the tenant's mode does not serve is refused (serve.go).
//  3. The lanes keep the order of operations on one name (lanes.go): while one batch
//     works on it, others wait for it, and then run together.
//  4. Sums, single cells and sets run side by side (run.go). Each operation has a
//     definite end, or is unknown when the deadline has passed.
//  5. The last name that ends gives the batch back.
//
// There is no log for all. A batch is not one step: each name stands for itself, and a reader
// may see one of two names that were written together. What needs more is refused, or
// served on a single name of a strict tenant. docs/reference/guarantees.md has the table.
package tablestore

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/ledger/model"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/store/tablestore/items"
	"github.com/quipudb/quipu/internal/store/tablestore/journal"
	"github.com/quipudb/quipu/internal/store/tablestore/redo"
	"github.com/quipudb/quipu/internal/store/tablestore/registry"
	"github.com/quipudb/quipu/internal/store/tablestore/spread"
	"github.com/quipudb/quipu/internal/store/tablestore/strict"
	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Config of a Store. Node is required.
type Config struct {
	// Node is the name of the node that the store works for. Two nodes of one name
	// would end each other's lives.
	Node string
	// About is what Lives tells of the node.
	About string
	// Deadline bounds each batch, once it runs.
	Deadline time.Duration
	// InFlight is how many batches may be under way at once.
	InFlight int
	// Window and SkewAllowance are the settings of request ids. All nodes have the same:
	// 0 takes those that are in the database.
	Window, SkewAllowance time.Duration
	// RenewEvery is how often the node's life is renewed in the database.
	RenewEvery time.Duration
	// Now is the node's clock, time.Now if nil. It gives Result.Now, and tells spread
	// tenants which request ids are too old or too far ahead.
	Now    func() time.Time
	Logger *slog.Logger
}

// defaultInFlight: more, smaller batches cost the database more than they gain.
const defaultInFlight = 4

func (c *Config) defaults() error {
	if c.Node == "" {
		return errors.New("tablestore: no node named")
	}
	if c.Deadline <= 0 {
		c.Deadline = limit.Deadline
	}
	if c.InFlight <= 0 {
		c.InFlight = defaultInFlight
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return nil
}

// Store counts in a table. All methods are safe for concurrent use.
type Store struct {
	cfg      Config
	table    *watched
	registry *registry.Registry
	logs     *redo.Table // nil where spread counters are written directly
	spread   *spread.Counters
	strict   *strict.Counters
	sets     *items.Sets
	tenants  *tenants
	names    *names
	journals *journal.Journals
	moved    *moved
	// finishAfter is the constant of that name, or less: what waits has a deadline.
	finishAfter time.Duration
	own         own
	lanes       lanes
	crew        *crew
	tasks       background.Runner

	// changing has one for each cell of a strict tenant that is being changed.
	changing chan struct{}

	closing atomic.Bool
	jobs    sync.WaitGroup // batches under way
	slow    atomic.Int32   // those of them that have been for long
	roomy   func()         // told when there is one more of those
}

var (
	_ store.Store            = (*Store)(nil)
	_ store.CapacityNotifier = (*Store)(nil)
)

// Open begins a life of the node in the database, which ends a former one of the same
// node. The store owns the table from then on, also where Open fails.
func Open(ctx context.Context, t table.Table, cfg Config) (*Store, error) {
	if err := cfg.defaults(); err != nil {
		return nil, errors.Join(err, t.Close())
	}
	w := watch(t, cfg.Now)
	if err := agree(ctx, w, &cfg); err != nil {
		return nil, errors.Join(err, t.Close())
	}
	r, err := registry.Open(ctx, w, registry.Config{Node: cfg.Node, About: cfg.About, RenewEvery: cfg.RenewEvery, Logger: cfg.Logger, Now: cfg.Now})
	if err != nil {
		return nil, errors.Join(fmt.Errorf("begin a life of node %s: %w", cfg.Node, err), t.Close())
	}
	listed := &directory{table: w, now: cfg.Now}
	counted, logs := table.Table(w), (*redo.Table)(nil)
	if w.Apart() {
		logs = spread.Logged(w, r, cfg.Logger)
		if err := logs.Load(ctx); err != nil {
			ended, end := context.WithCancel(ctx)
			end()
			logs.Stop(ended) // there is nothing to carry out
			return nil, errors.Join(fmt.Errorf("read what all nodes have counted: %w", err), r.Close(ctx), t.Close())
		}
		counted = logs
	}
	settings := model.Settings{RetentionMs: cfg.Window.Milliseconds(), MaxClockSkewMs: cfg.SkewAllowance.Milliseconds()}
	s := &Store{
		cfg: cfg, table: w, registry: r, logs: logs,
		spread:   spread.New(counted, r, spread.Config{Window: cfg.Window, SkewAllowance: cfg.SkewAllowance, Now: cfg.Now, Logger: cfg.Logger}),
		strict:   strict.New(w, strict.Config{Settings: settings, Unlist: listed.drop}),
		sets:     items.New(w, items.Config{Settings: settings}),
		journals: journal.New(w, cfg.Now), finishAfter: min(finishAfter, cfg.Deadline/4),
		moved:    &moved{table: w, settings: settings, now: cfg.Now, reading: make(chan struct{}, 1)},
		lanes:    lanes{busy: make(map[uint64]*lane), patience: cfg.Deadline / 2},
		changing: make(chan struct{}, 2*sideBySide),
		crew:     newCrew(),
		roomy:    func() {},
		tasks:    background.Goroutines(),
	}
	s.tenants = newTenants(w, listed, s.lastLoss)
	s.names = newNames(s, listed)
	s.moved.lastLoss = s.lastLoss
	s.tasks.Start("sweep counters", untilSweep(), sweep(s, "counters", s.strict.Sweep))
	s.tasks.Start("sweep sets", untilSweep(), sweep(s, "sets", s.sets.Sweep))
	s.tasks.Start("sweep moved request ids", untilSweep(), sweep(s, "moved request ids", s.moved.sweep))
	s.tasks.Start("finish batches", untilSweep(), sweep(s, "batches that were left", s.finishLeft))
	return s, nil
}

// stopTime is for how long a node that has counted of late waits for a database that is away when it stops: if that has
// lost its last seconds, only this node knows them. With all else that a stop takes it is less than the 45 seconds after
// which deploy/systemd has the process killed.
const stopTime = 25 * time.Second

// Close waits for the batches under way, and ends the node's life. The caller has
// stopped submitting.
func (s *Store) Close() error {
	if s.closing.Swap(true) {
		return nil
	}
	s.jobs.Wait()
	s.crew.close()
	s.moved.calls.Wait()
	s.tasks.Close()
	s.spread.Close()
	patience := s.cfg.Deadline
	if s.logs != nil && s.logs.Matters() {
		patience = max(patience, stopTime)
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if s.logs != nil {
		if err := s.logs.Stop(ctx); err != nil {
			s.cfg.Logger.Warn("other nodes, or the node's next start, will carry out what it has logged", "error", err)
		}
	}
	if err := s.registry.Close(ctx); err != nil {
		s.cfg.Logger.Warn("the node's next start will end this life of it", "error", err)
	}
	return s.table.Close()
}

// MaxInFlight implements store.Store. Batches that wait for a partition which the
// database does not serve for the moment take no place from others.
func (s *Store) MaxInFlight() int {
	return s.cfg.InFlight + min(int(s.slow.Load()), mostSlow)
}

// OnCapacity implements store.Roomy.
func (s *Store) OnCapacity(f func()) { s.roomy = f }

const (
	// slowAfter is when a batch counts as slow, mostSlow for how many slow ones there is
	// room beside the others.
	slowAfter = 200 * time.Millisecond
	mostSlow  = 60
)

// Submit implements store.Store. There is no log to put the batches in order: only what
// they do on one name is, and a batch with names that are new to the node is overtaken.
// A caller that needs its own order waits for the end of one batch, as the pool's
// callers do.
func (s *Store) Submit(b *store.Batch, done func(*store.Batch)) {
	// While the database is known to be away nobody waits for it in vain, but for one now and then. The registry of
	// lives asks each second whether it is back, and so do the node's own counters.
	if s.closing.Load() || s.table.trouble(s.cfg.Deadline) != nil && !slices.ContainsFunc(b.Records, isOwn) && !s.table.try() {
		b.Code = quipu.CodeNotReady
		done(b)
		return
	}
	s.jobs.Add(1)
	j := newJob(b, done, s.cfg.Now().Add(s.cfg.Deadline))
	j.slow = time.AfterFunc(slowAfter, func() {
		s.slow.Add(1)
		s.roomy()
	})
	if s.names.recall(j.parts) && (!j.keyed || s.moved.none()) {
		// In the order of the calls, since all is known.
		s.run(s.begin(j))
		return
	}
	go s.runCold(j)
}

// runCold runs a job of whose names the node has to learn first, or whose request ids may be
// known from another cluster.
func (s *Store) runCold(j *job) {
	ctx, cancel := context.WithTimeout(context.Background(), s.cfg.Deadline)
	var err error
	if j.keyed {
		err = s.moved.answer(ctx, j.batch)
	}
	if err == nil {
		err = s.names.learn(ctx, j)
	}
	cancel()
	if err != nil {
		s.cfg.Logger.Debug("a batch was refused before it began", "error", err)
		j.refuse(refusalOf(err))
		s.end(j)
		return
	}
	s.run(s.begin(j))
}

// begin refuses what is not served, and returns the parts that may run at once.
func (s *Store) begin(j *job) []*part {
	j.judge(true)
	if len(j.parts) == 0 {
		s.end(j)
		return nil
	}
	ready, stuck := s.lanes.enter(j.parts, s.cfg.Now())
	for _, p := range stuck {
		p.refuse(quipu.CodeBusy)
	}
	s.leave(stuck)
	return ready
}

// leave ends parts, and the batches whose last ones they are.
func (s *Store) leave(parts []*part) {
	for _, p := range parts {
		if p.job.left.Add(-1) == 0 {
			s.end(p.job)
		}
	}
}

// end gives a batch back.
func (s *Store) end(j *job) {
	if !j.slow.Stop() {
		s.slow.Add(-1)
	}
	j.end()
	s.jobs.Done()
}

// refusalOf is the code of what failed before anything was applied.
func refusalOf(err error) quipu.Code {
	if e := (*quipu.Error)(nil); errors.As(err, &e) {
		return e.Code
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return quipu.CodeDeadline
	}
	return quipu.CodeNotReady
}

// Resident implements store.Store. Nothing is gained by having a submission wait for
// its names beside the others: a batch asks for all of its names at once.
func (s *Store) Resident([]quipu.Op, []uint64, []uint32) bool { return true }

// Load implements store.Store.
func (s *Store) Load(context.Context, []quipu.Op) error { return nil }

// Stale implements store.Store. The node holds nothing by itself: its stale answers
// are the database's, and as current as all others.
func (s *Store) Stale() (store.Reader, time.Duration) { return s, 0 }

// WhenCurrent implements store.Store.
func (s *Store) WhenCurrent(_ time.Duration, done func(error)) { done(nil) }

// Mode returns a tenant's mode.
func (s *Store) Mode(ctx context.Context, tenant string) (Mode, error) {
	found, err := s.tenants.modes(ctx, map[string]bool{tenant: true}, false)
	return found[tenant], err
}

// SetMode chooses a tenant's mode, before the first write to it; ErrInUse after it.
func (s *Store) SetMode(ctx context.Context, tenant string, m Mode) error {
	return s.tenants.choose(ctx, tenant, m)
}

// Ready returns nil while the database answers, else why not.
func (s *Store) Ready() error {
	if s.closing.Load() {
		return errors.New("the store is closing")
	}
	return s.table.trouble(s.cfg.Deadline)
}

// Incarnation tells this start of the node, and a number that later starts exceed.
func (s *Store) Incarnation() (incarnation string, epoch uint64) {
	self := s.registry.Self()
	return self.ID.String(), self.Epoch
}

// Lives lists the lives of nodes, ended ones too; while the database does not answer,
// those that this node knows of.
func (s *Store) Lives(ctx context.Context) []registry.Life {
	if err := s.registry.Refresh(ctx); err != nil {
		s.cfg.Logger.Debug("the lives of nodes are told as they were", "error", err)
	}
	return s.registry.List()
}

// EndLife ends a life: what it has had acknowledged stays. A node that still runs begins
// another one when it hears of that.
func (s *Store) EndLife(ctx context.Context, id registry.ID) error { return s.registry.End(ctx, id) }
