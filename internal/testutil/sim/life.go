package sim

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"syscall"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/background"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store/raftstore"
	"github.com/quipudb/quipu/internal/store/raftstore/datadir"
)

// node is a machine: its disk and its clock stay when its process ends.
type node struct {
	sim   *Sim
	name  string // and its address
	disk  *disk
	ahead time.Duration // its wall clock, of the true time
	life  *life         // nil while no process runs
	// wrongUntil is when the clock was last wrong; long ago if it never was.
	wrongUntil time.Duration
	lives      int
	// troubled is when the others had reason last to take it for dead.
	troubled time.Duration
	removed  bool // by an operator
	rolled   bool // its disk is an old one
}

// life is a process of a node: store and pool, with all that they use.
type life struct {
	node     *node
	disk     *disk
	store    *raftstore.Store
	pool     *pool.Pool
	handler  handler
	links    map[uint64]*link
	accepted []*connection
	tasks    []*task
	steps    int         // of the tasks
	voted    func(*node) // called after it has voted for another, once
	requests map[*attempt]struct{}
	dead     bool // nothing comes out of it any more
	leaked   bool // it can't be closed
	// blocked are coroutines that wait for its disk; while it is exclusive there
	// are none.
	blocked   int
	exclusive bool
	// writes counts calls of the disk, stateWrites those for the state. From failAt
	// on the next sync fails, and with failLate it has done its work; at crashAt, or
	// at stateCrashAt, the machine crashes.
	writes, failAt, crashAt   int
	stateWrites, stateCrashAt int
	failLate, loseAnswer      bool
	broken                    bool          // its disk has failed a call
	slow                      time.Duration // its disk, beside what is usual
}

func (n *node) now() time.Time {
	return reading(epoch.Add(n.sim.now+n.ahead), n.sim.now)
}

func (n *node) serves() bool { return n.life != nil && !n.life.dead && n.life.pool != nil }

// start begins a process on what the disk holds.
func (n *node) start() {
	if n.life != nil {
		return
	}
	n.lives++
	l := &life{node: n, disk: n.disk, links: make(map[uint64]*link), requests: make(map[*attempt]struct{})}
	l.handler = &raftstore.Lobby{Name: n.name, Dir: "data", FS: n.disk, Founding: true}
	n.life = l
	n.disk.before, n.disk.after = l.beforeWrite, l.afterWrite
	n.sim.logf("%s starts", n.name)
	n.troubled = n.sim.now
	// Others may reach it before it is open.
	n.sim.after(n.sim.between(0, 300*time.Millisecond), func() { l.alone(l.open) })
}

// alone runs something when no other call of the life waits for the disk.
func (l *life) alone(do func()) {
	if l.dead {
		return
	}
	if l.blocked > 0 || l.exclusive {
		l.node.sim.after(50*time.Microsecond, func() { l.alone(do) })
		return
	}
	l.exclusive = true
	do()
	l.exclusive = false
}

// once is a context that has ended: what tries again and again with it tries once,
// and leaves the waiting to the simulation.
var once = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// open enters the cluster and opens the store; it tries until both are done.
func (l *life) open() {
	s, n := l.node.sim, l.node
	cfg := l.config()
	var others []string
	for _, o := range s.nodes {
		others = append(others, o.name)
	}
	var err error
	if cfg.Place, err = raftstore.Enter(once, cfg, others, true); err == nil {
		l.store, err = raftstore.Open(cfg)
	} else if errors.Is(err, context.Canceled) || errors.Is(err, raftstore.ErrRefused) {
		s.after(200*time.Millisecond, func() { l.alone(l.open) })
		return
	}
	switch {
	case l.dead:
		return
	case err != nil && (l.broken || n.disk.full || n.disk.free < floorBytes):
		s.logf("%s could not start: %v", n.name, err)
		l.die(false)
		s.after(time.Second, n.start)
		return
	case err != nil:
		s.fail("%s does not start: %v", n.name, err)
		return
	}
	l.pool, err = pool.New(pool.Config{Store: l.store, Background: l, Now: n.now, Logger: cfg.Logger})
	if err != nil {
		s.fail("%s: %v", n.name, err)
		return
	}
	l.handler = l.store
	st := l.store.Stats()
	s.note(st.Member, st.Ledger.AppliedIndex, st.Ledger.Checksum)
	s.logf("%s is open: member %d at entry %d", n.name, st.Member, st.Ledger.AppliedIndex)
}

const floorBytes = 1 << 20

func (l *life) config() raftstore.Config {
	s, n := l.node.sim, l.node
	cfg := *s.cfg.Store
	cfg.Dir, cfg.NodeName, cfg.PeerAddr = "data", n.name, n.name
	cfg.FS, cfg.Transport, cfg.Background = l.disk, l, l
	cfg.FreeSpaceFloorBytes, cfg.Deterministic = floorBytes, true
	cfg.Now, cfg.Fatal = n.now, l.fatal
	cfg.Logger = slog.New(slog.DiscardHandler)
	if s.log != nil {
		cfg.Logger = slog.New(slog.NewTextHandler(withoutPebble{s.log}, &slog.HandlerOptions{Level: slog.LevelDebug, ReplaceAttr: s.noTime})).With("node", n.name)
	}
	return cfg
}

// fatal is told that the process must end. What the fault was must be known to
// the simulation.
func (l *life) fatal(err error) {
	s, n := l.node.sim, l.node
	if l.dead {
		return
	}
	s.logf("%s ends: %v", n.name, err)
	again := func() { s.after(s.between(time.Millisecond, time.Second), n.start) }
	var rejoin *raftstore.RejoinError
	switch {
	case l.broken:
	case n.disk.full && errors.Is(err, syscall.ENOSPC):
	case errors.Is(err, raftstore.ErrRemoved) && (n.removed || s.now-n.troubled < mayBeRemoved):
		forGood := n.removed && !errors.As(err, &rejoin)
		again = func() { s.after(s.between(time.Millisecond, time.Second), func() { n.leave(forGood) }) }
	case errors.Is(err, raftstore.ErrCopy) && n.rolled:
		again = func() { s.after(s.between(time.Millisecond, time.Second), func() { n.leave(true) }) }
	default:
		s.fail("%s ended: %v", n.name, err)
	}
	l.die(false)
	again()
	if strings.HasPrefix(err.Error(), "the state's store: ") {
		l.leaked, l.exclusive = true, false // Pebble must not go on
		panic(unwound{})
	}
}

// mayBeRemoved is how long after a node was last in trouble it may be told that it
// was taken for dead.
const mayBeRemoved = time.Minute

// leave gives up the node's place in the cluster, as an operator or the program
// itself does, and starts anew.
func (n *node) leave(wipe bool) {
	if n.life != nil {
		return
	}
	if wipe {
		n.disk, n.removed, n.rolled = newDisk(), false, false
	} else {
		dir, err := datadir.Open("data", datadir.Options{FS: n.disk, NodeName: n.name})
		if err == nil {
			err = errors.Join(dir.Leave(), dir.Close())
		}
		if err != nil {
			n.sim.fail("%s can't leave: %v", n.name, err)
		}
	}
	n.start()
}

// die ends the process at once. With power the machine loses what was not synced.
func (l *life) die(power bool) {
	s, n := l.node.sim, l.node
	if l.dead {
		return
	}
	l.dead = true
	s.logf("%s dies, power lost: %v", n.name, power)
	n.disk = l.disk.crashed(power, s.rng)
	n.life = nil
	n.troubled = s.now
	l.hangUp()
	s.after(0, l.bury)
}

// hangUp tells the callers that the connection broke.
func (l *life) hangUp() {
	for _, a := range sortedAttempts(l.requests) {
		a.end(quipu.CodeUnknown)
	}
}

// bury frees what a dead process held.
func (l *life) bury() {
	s := l.node.sim
	if l.blocked > 0 || l.exclusive {
		s.after(time.Millisecond, l.bury)
		return
	}
	if l.store != nil && !l.leaked {
		l.store.Kill()
	}
	l.store, l.pool = nil, nil
}

// stop ends the process in order.
func (l *life) stop() {
	s, n := l.node.sim, l.node
	if !n.serves() || n.life != l {
		return
	}
	l.store.StepDown()
	s.after(s.between(0, time.Second), func() {
		l.alone(func() {
			if !n.serves() || n.life != l {
				return
			}
			l.pool.Shutdown(once)
			err := l.store.Close()
			if l.dead {
				return
			}
			l.dead, n.life, n.troubled = true, nil, s.now
			l.hangUp()
			l.disk.before, l.disk.after = nil, nil
			if err != nil && !l.broken && !n.disk.full && n.disk.free > floorBytes {
				s.fail("%s does not stop well: %v", n.name, err)
			}
			s.logf("%s has stopped", n.name)
		})
	})
}

var errDisk = errors.New("input/output error")

// beforeWrite is called before each change of the disk.
func (l *life) beforeWrite(op operation, name string) error {
	s := l.node.sim
	if l.dead {
		return nil
	}
	l.writes++
	if inState(name) {
		l.stateWrites++
	}
	if l.writes == l.crashAt || l.stateWrites == l.stateCrashAt && inState(name) {
		l.die(true)
		return nil
	}
	if l.failAt > 0 && l.writes >= l.failAt && (op == opSync || op == opDurable) && !(l.store == nil && inState(name)) {
		l.failAt, l.broken = 0, true
		if op == opSync || !l.failLate {
			return fmt.Errorf("%s: %w", name, errDisk)
		}
		l.loseAnswer = true
	}
	if !l.exclusive && (op == opDurable || op == opEntry && strings.Contains(name, "/checkpoint-")) && !l.store.Alone() {
		l.blocked++
		s.block(s.between(0, 400*time.Microsecond) + l.slow)
		l.blocked--
	}
	return nil
}

// afterWrite is called when a write of the log is durable; its answer may be lost.
func (l *life) afterWrite(name string) error {
	if l.dead || !l.loseAnswer {
		return nil
	}
	return fmt.Errorf("%s: %w", name, errDisk)
}

// task is one of the node's background tasks.
type task struct {
	life    *life
	name    string
	step    background.Step
	pending bool          // a step is due
	at      time.Duration // when
	serial  uint64        // of what is due
	running bool
	again   bool
}

// Start implements background.Runner.
func (l *life) Start(name string, first time.Duration, step background.Step) background.Task {
	t := &task{life: l, name: name, step: step}
	l.tasks = append(l.tasks, t)
	t.due(first)
	return t
}

// Close implements background.Runner.
func (l *life) Close() {
	for _, t := range l.tasks {
		t.step = nil
	}
	l.tasks = nil
}

// Wake implements background.Task.
func (t *task) Wake() {
	if t.running {
		t.again = true
		return
	}
	t.due(t.life.node.sim.between(0, 50*time.Microsecond))
}

// due has the step run after a time, or sooner if it was due before.
func (t *task) due(d time.Duration) {
	s := t.life.node.sim
	if d == background.Never || t.pending && t.at <= s.now+d {
		return
	}
	t.pending, t.at = true, s.now+d
	t.serial++
	serial := t.serial
	s.after(d, func() {
		if serial != t.serial || !t.pending {
			return
		}
		// These take locks that others hold while they wait for the disk.
		if t.name == "fetch snapshot" || t.name == "serve snapshots" {
			t.life.alone(t.run)
			return
		}
		t.run()
	})
}

func (t *task) run() {
	if t.step == nil || t.life.dead || t.running {
		return
	}
	t.life.steps++
	t.pending, t.running, t.again = false, true, false
	d := t.step()
	t.running = false
	if t.again {
		d = 0
	}
	t.due(d)
}
