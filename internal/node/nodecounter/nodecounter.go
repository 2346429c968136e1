// Package nodecounter keeps a node's own figures as counters of tenant
// quipu.NodeTenant, named "<node>/<figure>": they survive restarts and kill -9,
// never go back, and any node of a cluster reads them, also when theirs is dead
// (Lifetime).
//
// Requests and operations of writes ride in the very batch that they count
// (Meter is a pool.Meter): after a crash the figures hold exactly what the
// counters hold. All other figures are read from sources that count since the
// start, and are committed by a batch of their own: within a second while
// clients write, since the disk is busy anyway, and else every ten seconds, so
// that a node that nobody writes to lets its disk rest though its uptime grows.
// A crash loses at most what the sources gained in that time. Where each name in a
// batch costs as much as the batch, all figures are such (Config.Periodic).
package nodecounter

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
)

// The figures that the meter counts itself.
const (
	// Requests counts requests of clients: of HTTP, and commands of RESP.
	Requests = "requests"
	// Operations counts operations that reached the log, refused ones
	// included.
	Operations = "operations"
	// Starts counts the starts of the node.
	Starts = "starts"
)

const (
	// period is how often it is looked whether the sources are to be committed.
	period = time.Second
	// idlePeriod is the time between two commits while no client writes.
	idlePeriod = 10 * time.Second
)

// Source is a figure that is read, not told: a count since the start, which
// never goes back while the process lives.
type Source struct {
	Name string
	Read func() uint64
}

// Config is what a Meter is made of.
type Config struct {
	Node    string
	Sources []Source
	// TotalRequests counts all requests answered since the start, reads and
	// writes. A request may be counted only once it is answered: one that is
	// under way may ride in a batch, and would be counted twice.
	TotalRequests func() uint64
	// Periodic has requests and operations of writes committed as all other figures are,
	// and not in the batches that they count.
	Periodic bool
	// Background runs the meter's task and must outlive it; if nil, the meter
	// has a goroutine of its own.
	Background background.Runner
	// Now is the clock, time.Now if nil.
	Now    func() time.Time
	Logger *slog.Logger
}

// Meter counts for one node. It is safe for concurrent use.
type Meter struct {
	cfg        Config
	own        background.Runner // nil if the runner is not the meter's
	requests   figure            // Append's
	operations figure
	rode       atomic.Uint64 // requests in batches, but for refused ones
	committed  atomic.Uint64 // operations of clients in batches that were applied

	pool     *pool.Pool
	stopping atomic.Bool

	// committing holds one while the sources are being committed. Whoever put it
	// there owns all below; the end of the commit takes it out.
	committing chan struct{}
	sources    []account
	sub        pool.Submission
	told       []*account // by the operations of sub
	last       time.Time  // when the sources were committed
	lastOps    uint64     // committed at that time
	began      time.Time  // of the commit under way
	beganOps   uint64
}

// figure is a counter's operation, made once.
type figure struct {
	op   quipu.Op
	hash uint64
}

func newFigure(node, name string) figure {
	op := quipu.Op{Kind: quipu.KindAdd, Tenant: quipu.NodeTenant, Name: node + "/" + name}
	return figure{op: op, hash: store.Hash(op.Tenant, op.Name)}
}

func (f *figure) add(b *store.Batch, n int) {
	f.op.Value = int64(n)
	b.Add(&f.op, f.hash, true)
}

// account is a source with what its counter was told.
type account struct {
	Source
	figure
	reported uint64 // of the source's count
	telling  uint64 // reported, once the commit under way has ended
}

var _ pool.Meter = (*Meter)(nil)

// New returns a meter that is not running yet.
func New(cfg Config) *Meter {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	m := &Meter{
		cfg:        cfg,
		requests:   newFigure(cfg.Node, Requests),
		operations: newFigure(cfg.Node, Operations),
		committing: make(chan struct{}, 1),
	}
	m.sub.Requests, m.sub.Done = -1, m.ended
	sources := []Source{
		{Name: Starts, Read: func() uint64 { return 1 }},
		{Name: Requests, Read: m.otherRequests},
	}
	if cfg.Periodic {
		sources = append(sources, Source{Name: Operations, Read: m.committed.Load})
	}
	for _, s := range append(sources, cfg.Sources...) {
		m.sources = append(m.sources, account{Source: s, figure: newFigure(cfg.Node, s.Name)})
	}
	return m
}

// Append implements pool.Meter.
func (m *Meter) Append(b *store.Batch, requests, ops int) {
	if ops > 0 && !m.cfg.Periodic {
		m.requests.add(b, requests)
		m.operations.add(b, ops)
		m.rode.Add(uint64(requests))
	}
}

// Done implements pool.Meter. What an unknown batch holds is not told again: it
// may have been applied.
func (m *Meter) Done(b *store.Batch, requests, ops int) {
	switch {
	case ops == 0:
	case b.Code.Outcome() != quipu.NotApplied:
		m.committed.Add(uint64(ops))
	case !m.cfg.Periodic:
		m.rode.Add(-uint64(requests))
	}
}

// otherRequests counts the requests that rode in no batch: reads, and refused
// ones. Those under way may be missing for a moment; none is counted that rides.
func (m *Meter) otherRequests() uint64 {
	if m.cfg.TotalRequests == nil {
		return 0
	}
	total := m.cfg.TotalRequests() // before what rode: that one grows first
	if rode := m.rode.Load(); total > rode {
		return total - rode
	}
	return 0
}

// Start counts the start, and commits the sources through the pool from now on.
func (m *Meter) Start(p *pool.Pool) {
	m.pool = p
	runner := m.cfg.Background
	if runner == nil {
		m.own = background.Goroutines()
		runner = m.own
	}
	runner.Start("node counters", 0, m.step)
}

// Stop commits the sources once more, and returns when that has ended or ctx
// has. Sources, and the pool, must live until then.
func (m *Meter) Stop(ctx context.Context) error {
	m.stopping.Store(true)
	err := m.commitLast(ctx)
	if m.own != nil {
		m.own.Close()
	}
	if err != nil {
		return fmt.Errorf("the node's last figures were not committed: %w", err)
	}
	return nil
}

func (m *Meter) commitLast(ctx context.Context) error {
	take := func() error {
		select {
		case m.committing <- struct{}{}:
			return nil
		default: // also where ctx has ended already
		}
		select {
		case m.committing <- struct{}{}:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if err := take(); err != nil {
		return err
	}
	m.commit()
	return take()
}

// step commits the sources if it is time to.
func (m *Meter) step() time.Duration {
	if m.stopping.Load() {
		return background.Never
	}
	select {
	case m.committing <- struct{}{}:
	default:
		return period // the last commit is still under way
	}
	if m.last.IsZero() || m.committed.Load() != m.lastOps || m.cfg.Now().Sub(m.last) >= idlePeriod {
		m.commit()
	} else {
		<-m.committing
	}
	return period
}

// commit hands to the pool what the sources have gained. The caller has taken
// committing, which is given back when the commit has ended.
func (m *Meter) commit() {
	m.began, m.beganOps = m.cfg.Now(), m.committed.Load()
	m.sub.Ops, m.told = m.sub.Ops[:0], m.told[:0]
	for i := range m.sources {
		a := &m.sources[i]
		a.telling = max(a.Read(), a.reported)
		if gained := a.telling - a.reported; gained > 0 {
			op := a.op
			op.Value = int64(gained)
			m.sub.Ops, m.told = append(m.sub.Ops, op), append(m.told, a)
		}
	}
	m.pool.Submit(&m.sub)
}

// ended is told the end of a commit. What was not applied goes with the next. An
// unknown outcome is not told again: its batch goes on to its end, and counting
// twice would be worse than losing a period.
func (m *Meter) ended(s *pool.Submission) {
	refused := quipu.CodeOK
	for i, a := range m.told {
		if code := s.Results[i].Code; code.Outcome() == quipu.NotApplied {
			refused = code
			continue
		}
		a.reported = a.telling
	}
	if refused == quipu.CodeOK {
		m.last, m.lastOps = m.began, m.beganOps
	} else {
		m.cfg.Logger.Debug("node counters were not committed; they go with the next", "code", refused.String())
	}
	<-m.committing
}

// Figure is one of the node's figures.
type Figure struct {
	Name string
	// Lifetime is the committed counter, SinceStart what this process counted.
	Lifetime   int64
	SinceStart uint64
}

// Reader is what Figures reads from.
type Reader interface {
	Read(ctx context.Context, ops []quipu.Op, results []quipu.Result) error
}

// Figures returns all figures of the node. Those whose counters can't be read are left
// out, and the error names the first of them.
func (m *Meter) Figures(ctx context.Context, r Reader) ([]Figure, error) {
	requests := m.rode.Load()
	if m.cfg.TotalRequests != nil {
		requests = m.cfg.TotalRequests()
	}
	figures := []Figure{
		{Name: Requests, SinceStart: requests},
		{Name: Operations, SinceStart: m.committed.Load()},
		{Name: Starts, SinceStart: 1},
	}
	for _, s := range m.cfg.Sources {
		figures = append(figures, Figure{Name: s.Name, SinceStart: s.Read()})
	}
	ops := make([]quipu.Op, len(figures))
	for i, f := range figures {
		ops[i] = newFigure(m.cfg.Node, f.Name).op
		ops[i].Kind = quipu.KindGet
	}
	results := make([]quipu.Result, len(ops))
	if err := r.Read(ctx, ops, results); err != nil {
		return nil, err
	}
	read, failed := figures[:0], error(nil)
	for i, f := range figures {
		if err := results[i].Err(); err == nil {
			f.Lifetime = results[i].Value
			read = append(read, f)
		} else if failed == nil {
			failed = fmt.Errorf("%s: %w", f.Name, err)
		}
	}
	return read, failed
}

// Lister is what Lifetime reads from: a store, or a pool.
type Lister interface {
	List(ctx context.Context, req store.ListRequest) (store.ListPage, error)
}

// Lifetime returns the committed figures of any node, alive or dead, by name.
// There are none if no node of that name ever ran.
func Lifetime(ctx context.Context, l Lister, node string) (map[string]int64, error) {
	figures := make(map[string]int64)
	req := store.ListRequest{
		What: store.Names, Tenant: quipu.NodeTenant, Prefix: node + "/", Kind: quipu.KindCounter, Limit: limit.ListPage,
	}
	for {
		page, err := l.List(ctx, req)
		if err != nil {
			return nil, fmt.Errorf("read the figures of node %s: %w", node, err)
		}
		for _, e := range page.Entries {
			figures[strings.TrimPrefix(e.Name, req.Prefix)] = e.Value
		}
		if !page.More {
			return figures, nil
		}
		req.After = page.After
	}
}
