// Package node wires the parts of one node: store, pool, meter, edges. It
// starts them bottom-up, so that an edge never serves what is not there, and
// stops them top-down, so that what was accepted is answered before what
// answers it goes:
//
//  1. readiness turns off, so that a balancer sends nothing new, and the node
//     gives the leadership away if it has it;
//  2. the edges stop accepting, and answer what they have read;
//  3. the meter commits the last figures;
//  4. the pool ends what it holds;
//  5. the node gives its lease back, if it holds one: nothing of it is under way;
//  6. the store writes a checkpoint and closes;
//  7. the tasks end that worked beside callers.
//
// Where the context of Stop ends first, who still waits is told that the outcome
// is unknown, or that nothing was applied, and the node closes.
//
// cmd/quipu is the only caller.
package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/quipudb/quipu/internal/api/httpapi"
	"github.com/quipudb/quipu/internal/api/respapi"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/network/peer"
	"github.com/quipudb/quipu/internal/node/nodecounter"
	"github.com/quipudb/quipu/internal/pool"
)

// lastFigures is how long a stopping node waits until its last figures are committed.
const lastFigures = time.Second

// Node is one node. New opens it, Start serves, Stop ends it.
type Node struct {
	cfg     Config
	logger  *slog.Logger
	started time.Time
	metrics *metrics

	background background.Runner

	store engine
	pool  *pool.Pool
	meter *nodecounter.Meter
	http  *httpapi.Server
	resp  *respapi.Server

	peers    *peer.Transport // nil if the node is alone
	presence *presence       // nil if the membership is what detects failures

	httpListener, respListener net.Listener

	serving  atomic.Bool
	retired  atomic.Bool
	stopping atomic.Bool
	serve    errgroup.Group
	failed   chan error // holds the first failure that ends the node
	stopOnce sync.Once
	stopErr  error
}

// New validates cfg, takes the addresses and recovers the data folder; a node
// that belongs to no cluster yet, and is to, joins one, until ctx ends. It serves
// nothing yet but that it lives.
func New(ctx context.Context, cfg Config) (*Node, error) {
	if err := cfg.validate(); err != nil {
		return nil, configError{err}
	}
	n := &Node{cfg: cfg, logger: cfg.Logger, started: time.Now(), background: background.Goroutines(), failed: make(chan error, 1)}
	if err := n.open(ctx); err != nil {
		n.closeParts(context.Background())
		return nil, err
	}
	return n, nil
}

// ErrConfig: the configuration is wrong, and the same one will be at the next start.
var ErrConfig = errors.New("the configuration is wrong")

type configError struct{ error }

func (e configError) Is(target error) bool { return target == ErrConfig }
func (e configError) Unwrap() error        { return e.error }

func (n *Node) open(ctx context.Context) (err error) {
	// Addresses first: a port in use is found before the folder is touched.
	if n.httpListener, err = net.Listen("tcp", n.cfg.HTTPAddr); err != nil {
		return fmt.Errorf("listen for HTTP: %w", err)
	}
	if n.respListener, err = net.Listen("tcp", n.cfg.RESPAddr); err != nil {
		return fmt.Errorf("listen for RESP: %w", err)
	}
	n.metrics = newMetrics(n.cfg.Version)
	starting := answerStarting(n.httpListener)
	err = n.openStore(ctx)
	starting.stop(n.httpListener)
	if err != nil {
		return err
	}
	if n.cfg.Detection.External() {
		if n.presence, err = newPresence(&n.cfg, n.store.about().Cluster, n.store.Life); err != nil {
			return err
		}
	}
	n.meter = nodecounter.New(nodecounter.Config{
		Node: n.cfg.NodeName, Sources: n.sources(), TotalRequests: n.requests, Background: n.background, Logger: n.logger,
		Periodic: n.cfg.Database != nil, // each name of a batch is a write there
	})
	n.pool, err = pool.New(pool.Config{
		Store: n.store, Background: n.background, Deadline: n.cfg.Deadline, Meter: n.meter, Observe: n.metrics.observeBatch, Logger: n.logger,
	})
	if err != nil {
		return err
	}
	if n.resp, err = respapi.New(n.respConfig()); err != nil {
		return err
	}
	if n.http, err = httpapi.New(n.httpConfig()); err != nil {
		return err
	}
	n.metrics.registry.MustRegister(readPool(n.pool), n.readEdges(), reader(n.presence.read))
	for _, r := range n.store.metrics() {
		n.metrics.registry.MustRegister(r)
	}
	return nil
}

// Start serves until Stop or a failure; see Wait.
func (n *Node) Start(context.Context) error {
	n.meter.Start(n.pool)
	n.serve.Go(func() error { return n.ended("RESP", n.resp.Serve(n.respListener)) })
	n.serve.Go(func() error { return n.ended("HTTP", n.http.Serve(n.httpListener)) })
	if n.presence != nil {
		n.presence.start()
	}
	n.serving.Store(true)
	return nil
}

// ended reports an edge that ended though nobody stopped it.
func (n *Node) ended(edge string, err error) error {
	if n.stopping.Load() {
		return nil
	}
	if err == nil {
		err = errors.New("ended by itself")
	}
	err = fmt.Errorf("serve %s: %w", edge, err)
	n.fail(err)
	return err
}

// fail ends the node for a reason of its own.
func (n *Node) fail(err error) {
	n.serving.Store(false)
	select {
	case n.failed <- err:
	default:
	}
}

// Failed gives the failure that ends the node, if one comes. The process
// should then exit without Stop: after a failed write nothing more is written.
func (n *Node) Failed() <-chan error { return n.failed }

// HTTPAddr and RESPAddr return the addresses bound.
func (n *Node) HTTPAddr() string { return n.httpListener.Addr().String() }
func (n *Node) RESPAddr() string { return n.respListener.Addr().String() }

// Name returns the node's name.
func (n *Node) Name() string { return n.cfg.NodeName }

// Ready returns nil if the node serves, else why not.
func (n *Node) Ready() error {
	switch {
	case n.retired.Load(), n.stopping.Load():
		return errors.New("the node is stopping")
	case !n.serving.Load():
		return errors.New("the node is starting or has failed")
	case n.presence != nil && n.presence.refused.Load():
		return errors.New("a later start of this node holds its lease: stop one of them")
	}
	return n.store.Ready()
}

// Retire turns readiness off while the node goes on serving: a balancer that finds out
// before Stop sends nothing to connections that are about to close.
func (n *Node) Retire() { n.retired.Store(true) }

// Stop drains and closes the node; see the package comment for the order. It
// may be called twice.
func (n *Node) Stop(ctx context.Context) error {
	n.stopOnce.Do(func() { n.stopErr = n.stop(ctx) })
	return n.stopErr
}

func (n *Node) stop(ctx context.Context) error {
	n.stopping.Store(true)
	n.store.StepDown()
	var edges errgroup.Group
	edges.Go(func() error { return n.http.Shutdown(ctx) })
	edges.Go(func() error { return n.resp.Shutdown(ctx) })
	err := edges.Wait()
	// All clients have their answers; what may be left are the node's own figures. Where
	// the others have stopped before, they can't be committed any more.
	last, cancel := context.WithTimeout(ctx, lastFigures)
	defer cancel()
	if n.serving.Load() {
		n.serve.Wait()
		if err := n.meter.Stop(last); err != nil {
			n.logger.Info("stopping goes on: the store has no majority left, or does not answer", "error", err)
		}
	}
	return errors.Join(err, n.closeParts(last))
}

// closeParts closes what was opened, top-down.
func (n *Node) closeParts(ctx context.Context) error {
	if n.pool != nil {
		n.pool.Shutdown(ctx) // who still waits belongs to an edge or the meter, which have said so
	}
	if n.presence != nil {
		n.presence.close()
	}
	var err error
	if n.store != nil {
		err = n.store.Close()
	}
	if n.peers != nil {
		err = errors.Join(err, n.peers.Close())
	}
	n.background.Close()
	for _, l := range []net.Listener{n.httpListener, n.respListener} {
		if l != nil {
			l.Close() // closed already where it was served
		}
	}
	return err
}

// Keeps says where the node keeps its counters, and how it makes them durable.
func (n *Node) Keeps() (where, durable string) {
	a := n.store.about()
	return cmp.Or(a.DataDir, a.Cluster), a.WriteMethod
}
