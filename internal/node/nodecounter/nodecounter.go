// Package nodecounter persists a node's statistics as node counters: ordinary counters named
// "<node>/<counter>" in the tenant quipu.NodeTenant. They survive restarts and kill -9, never
// decrease, and can be read from any node, even while their own node is down.
//
// Node counters are updated in two ways:
//
//   - The counts of write requests and operations are piggybacked: they are added in the same commit
//     batch as the writes, so even after a crash they are exact. This requires that the Meter is the
//     pool's pool.Meter. Otherwise, as in a sharded store, they are treated like the other statistics.
//   - All other statistics are sampled from a Source and flushed in a separate submission. This
//     happens every second while clients are writing, and otherwise every ten seconds, so that an idle
//     node rarely writes to disk. A crash loses at most the increase since the last flush.
package nodecounter

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/wire"
)

// Names of the built-in node counters.
const (
	// Requests counts HTTP requests and RESP commands.
	Requests = "requests"
	// Operations counts operations that reached the log, including those rejected when applied.
	Operations = "operations"
	// Starts counts the starts of the node.
	Starts = "starts"
)

const (
	// activePeriod is the flush interval while clients are writing.
	activePeriod = time.Second
	// idlePeriod is the flush interval while no client is writing.
	idlePeriod = 10 * time.Second
)

// Source is a statistic that the Meter samples. Read returns the total since the process started, and
// must never decrease.
type Source struct {
	Name string
	Read func() uint64
}

// Config configures a Meter. Only Sources is optional.
type Config struct {
	Node    string
	Sources []Source
	// TotalRequests returns the number of read and write requests completed since startup. It must
	// exclude requests in flight, which may yet be piggybacked and would be counted twice.
	TotalRequests func() uint64
	// Background runs the flush task and must outlive the Meter.
	Background background.Runner
	Logger     *slog.Logger
}

// Pool commits the node counters and counts the clients' operations. It is implemented by *pool.Pool and
// *pool.Router.
type Pool interface {
	Submit(s *pool.Submission)
	Stats() pool.Stats
}

// Meter maintains the counters of one node. It is safe for concurrent use.
type Meter struct {
	cfg            Config
	sources        []*sourceState // the slice is fixed by New
	requests       counterOp      // requests and operations are used only by Append
	operations     counterOp
	piggybacked    atomic.Uint64 // requests piggybacked on batches that were not rejected
	piggybackedOps atomic.Uint64 // operations piggybacked on batches that were not rejected

	earlierMu sync.Mutex
	earlier   map[string]int64 // by counter, the best known lower bound on the total of earlier runs

	pool     Pool
	stopping atomic.Bool

	// flushSem is a semaphore that guards the fields below and the state of the sources. It is acquired
	// before flush and released by flushDone, possibly on another goroutine.
	flushSem      chan struct{}
	sub           pool.Submission
	subSources    []*sourceState // the source of each operation in sub
	lastFlush     time.Time      // start of the last successful flush
	lastFlushOps  uint64         // value of committedOps at lastFlush
	flushStart    time.Time      // start of the flush in flight
	flushStartOps uint64         // value of committedOps at flushStart
}

// counterOp is a reusable add operation on one node counter, with its precomputed hash.
type counterOp struct {
	op   store.Op
	hash uint64
}

func newCounterOp(node, name string) counterOp {
	op := store.Op{Kind: store.OpAdd, Tenant: quipu.NodeTenant, Name: node + "/" + name}
	return counterOp{op: op, hash: store.Hash(op.Tenant, op.Name)}
}

func (c *counterOp) add(b *store.Batch, n int) {
	c.op.Value = quipu.Int(int64(n))
	const coalesce = true
	b.Add(&c.op, c.hash, coalesce)
}

// sourceState tracks how much of a source's total has been added to its counter.
type sourceState struct {
	Source
	counterOp
	flushedTotal uint64 // the total as of the last completed flush
	// pendingTotal is the total that the flush in flight brings the counter up to, or flushedTotal if there
	// is none. It may be read without flushSem.
	pendingTotal atomic.Uint64
}

var _ pool.Meter = (*Meter)(nil)

// New returns a Meter. Call Start to begin flushing.
func New(cfg Config) *Meter {
	m := &Meter{
		cfg:        cfg,
		requests:   newCounterOp(cfg.Node, Requests),
		operations: newCounterOp(cfg.Node, Operations),
		earlier:    make(map[string]int64),
		flushSem:   make(chan struct{}, 1),
	}
	m.sub.Requests = -1 // an internal submission, not a client request
	m.sub.Done = m.flushDone
	sources := []Source{
		{Name: Starts, Read: func() uint64 { return 1 }},
		{Name: Requests, Read: m.otherRequests},
		{Name: Operations, Read: m.otherOps},
	}
	for _, s := range append(sources, cfg.Sources...) {
		m.sources = append(m.sources, &sourceState{Source: s, counterOp: newCounterOp(cfg.Node, s.Name)})
	}
	return m
}

// Append implements pool.Meter.
func (m *Meter) Append(b *store.Batch, requests, ops int) {
	if ops > 0 {
		m.requests.add(b, requests)
		m.operations.add(b, ops)
		m.piggybacked.Add(uint64(requests))
		m.piggybackedOps.Add(uint64(ops))
	}
}

// Done implements pool.Meter. A batch with an unknown outcome is treated as applied, so that its
// requests are never counted twice.
func (m *Meter) Done(b *store.Batch, requests, ops int) {
	if ops > 0 && b.Code.Outcome() == quipu.NotApplied {
		m.piggybacked.Add(-uint64(requests)) // subtract, so that otherRequests counts them
		m.piggybackedOps.Add(-uint64(ops))
	}
}

// committedOps returns the number of client operations in completed batches that were not rejected.
func (m *Meter) committedOps() uint64 { return m.pool.Stats().ClientOps }

// otherOps returns the number of committed operations that were not piggybacked, which is all or none of them.
func (m *Meter) otherOps() uint64 {
	total := m.committedOps() // read first: an operation is piggybacked before it is committed
	return total - min(total, m.piggybackedOps.Load())
}

// otherRequests returns the number of requests that were not piggybacked, that is, reads and rejected
// writes. It may briefly undercount while writes are in flight, but it never overcounts.
func (m *Meter) otherRequests() uint64 {
	total := m.cfg.TotalRequests() // read first: a request is piggybacked before it enters the total
	return total - min(total, m.piggybacked.Load())
}

// Start begins flushing the sources through p. The first flush increments Starts.
func (m *Meter) Start(p Pool) {
	m.pool = p
	m.cfg.Background.Start("node counters", 0, m.step)
}

// Stop flushes the sources one last time and waits until the flush completes or ctx is done. The
// sources and the pool must remain usable until Stop returns.
func (m *Meter) Stop(ctx context.Context) error {
	m.stopping.Store(true)
	if err := m.finalFlush(ctx); err != nil {
		return fmt.Errorf("flush node counters: %w", err)
	}
	return nil
}

// finalFlush waits for any flush in flight, starts another, and waits for that too.
func (m *Meter) finalFlush(ctx context.Context) error {
	acquire := func() error {
		select {
		case m.flushSem <- struct{}{}:
			return nil
		default: // try without ctx first, so that a free semaphore wins over an expired ctx
		}
		select {
		case m.flushSem <- struct{}{}:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if err := acquire(); err != nil {
		return err
	}
	m.flush()
	return acquire()
}

// step starts a flush if one is due, and returns the delay until the next step.
func (m *Meter) step() time.Duration {
	if m.stopping.Load() {
		return background.Never
	}
	select {
	case m.flushSem <- struct{}{}:
	default:
		return activePeriod // the previous flush is still in flight
	}
	clientsWrote := m.committedOps() != m.lastFlushOps
	if m.lastFlush.IsZero() || clientsWrote || time.Since(m.lastFlush) >= idlePeriod {
		m.flush()
	} else {
		<-m.flushSem
	}
	return activePeriod
}

// flush submits each source's increase since the last flush. The caller must hold flushSem.
func (m *Meter) flush() {
	m.flushStart = time.Now()
	m.flushStartOps = m.committedOps()
	m.sub.Ops = m.sub.Ops[:0]
	m.subSources = m.subSources[:0]
	for _, source := range m.sources {
		total := max(source.Read(), source.flushedTotal)
		source.pendingTotal.Store(total)
		if delta := total - source.flushedTotal; delta > 0 {
			op := source.op
			op.Value = quipu.Int(int64(delta))
			m.sub.Ops = append(m.sub.Ops, op)
			m.subSources = append(m.subSources, source)
		}
	}
	m.pool.Submit(&m.sub)
}

// flushDone handles the results of a flush and releases flushSem. An increase that was not applied is
// included in the next flush. An increase with an unknown outcome is not, because it may still be
// applied, and counting twice is worse than losing one period.
func (m *Meter) flushDone(s *pool.Submission) {
	rejection := quipu.CodeOK
	for i, source := range m.subSources {
		if code := s.Results[i].Code; code.Outcome() == quipu.NotApplied {
			rejection = code
			source.pendingTotal.Store(source.flushedTotal)
			continue
		}
		source.flushedTotal = source.pendingTotal.Load()
	}
	if rejection == quipu.CodeOK {
		m.lastFlush, m.lastFlushOps = m.flushStart, m.flushStartOps
	} else {
		m.cfg.Logger.Debug("node counter flush rejected; will retry", "code", rejection.String())
	}
	<-m.flushSem
}

// Reader executes read operations for Meter.Counters.
type Reader interface {
	Read(ctx context.Context, ops []store.Op, results []store.Result) error
}

// Counters returns this node's counters. It omits any counter that cannot be read, and then also
// returns an error that names the first such counter. Start must have been called.
func (m *Meter) Counters(ctx context.Context, r Reader) ([]wire.NodeCounter, error) {
	counters := []wire.NodeCounter{
		{Name: Requests, SinceStart: m.cfg.TotalRequests()},
		{Name: Operations, SinceStart: m.committedOps()},
		{Name: Starts, SinceStart: 1},
	}
	for _, s := range m.cfg.Sources {
		counters = append(counters, wire.NodeCounter{Name: s.Name, SinceStart: s.Read()})
	}

	ops := make([]store.Op, len(counters))
	for i, c := range counters {
		ops[i] = newCounterOp(m.cfg.Node, c.Name).op
		ops[i].Kind = store.OpGet
	}
	results := make([]store.Result, len(ops))
	if err := r.Read(ctx, ops, results); err != nil {
		return nil, err
	}

	readable := counters[:0]
	var firstErr error
	for i, c := range counters {
		if err := results[i].Err(); err == nil {
			c.Lifetime = max(results[i].Value.Floor(), m.earlierTotal(c.Name, results[i].Value.Floor())+int64(c.SinceStart))
			readable = append(readable, c)
		} else if firstErr == nil {
			firstErr = fmt.Errorf("%s: %w", c.Name, err)
		}
	}
	return readable, firstErr
}

// earlierTotal returns the part of a counter that earlier runs of the node contributed, given a value
// that was just read from the store.
//
// That value contains at most the amount that this process has submitted. The difference is therefore a
// lower bound, and is exact unless an update is in flight or was lost. The largest bound is the best.
func (m *Meter) earlierTotal(name string, stored int64) int64 {
	var submitted uint64
	switch name {
	case Requests:
		submitted = m.piggybacked.Load()
	case Operations:
		submitted = m.piggybackedOps.Load()
	}
	for _, source := range m.sources {
		if source.Name == name {
			submitted += source.pendingTotal.Load()
		}
	}
	m.earlierMu.Lock()
	defer m.earlierMu.Unlock()
	m.earlier[name] = max(m.earlier[name], stored-int64(submitted))
	return m.earlier[name]
}

// Lister lists counters for Lifetime. Stores and pools implement it.
type Lister interface {
	List(ctx context.Context, req store.ListRequest) (store.ListPage, error)
}

// Lifetime returns the committed counters of any node, alive or dead, keyed by name. The map is empty
// if the node has never run.
func Lifetime(ctx context.Context, l Lister, node string) (map[string]int64, error) {
	counters := make(map[string]int64)
	req := store.ListRequest{
		Target: store.ListNames, Tenant: quipu.NodeTenant, Prefix: node + "/", Type: store.TypeCounter, Limit: limit.ListPage,
	}
	for {
		page, err := l.List(ctx, req)
		if err != nil {
			return nil, fmt.Errorf("read counters of node %s: %w", node, err)
		}
		for _, e := range page.Entries {
			counters[strings.TrimPrefix(e.Name, req.Prefix)] = e.Value.Floor()
		}
		if !page.More {
			return counters, nil
		}
		req.After = page.After
	}
}
