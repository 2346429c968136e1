package spread

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/store/tablestore/redo"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestLivingCount: plain adds that nodes have acknowledged are there once, some time after the database has died and lost
// its last seconds, also twice, whatever became of the nodes' lives meanwhile, as long as the nodes live or have stopped in order.
func TestLivingCount(t *testing.T) {
	for _, seed := range memtable.Seeds(6) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				c.logged = true
				l := &livingWorld{cluster: c, chaos: memtable.NewChaos(seed), ids: quipu.NewIDSource(nil)}
				l.run()
			})
		})
	}
}

const livingCounters = 20

type livingWorld struct {
	*cluster
	chaos *memtable.Chaos
	dead  atomic.Bool
	mu    sync.Mutex
	nodes []*node
	known [livingCounters]facts
	log   []string
	ids   *quipu.IDSource
	keyed []keyedAdd
}

// keyedAdd is an add with a request id from long before the database dies. It is sent again afterwards.
type keyedAdd struct {
	op      Op
	counter int
	me      set
	code    quipu.Code // its first answer
}

func (l *livingWorld) note(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.log = append(l.log, time.Now().Format("04:05.000 ")+fmt.Sprintf(format, args...))
}

func (l *livingWorld) begin(name string) {
	for l.dead.Load() {
		time.Sleep(time.Second)
	}
	n := l.start(name, Config{FoldAt: 1 + l.chaos.IntN(2), Counters: 2 + 100*l.chaos.IntN(2)})
	var late atomic.Int64
	// For so long it may be away alone.
	most := []time.Duration{2 * time.Second, 2 * time.Second, 30 * time.Second, redo.LateNodes - 30*time.Second}[l.chaos.IntN(4)]
	n.db.Fail(func(memtable.Call) memtable.Fault {
		time.Sleep(time.Duration(l.chaos.IntN(int(4 * time.Millisecond))))
		if l.dead.Load() {
			if time.Now().UnixNano() > late.Load() {
				late.Store(time.Now().Add(time.Duration(l.chaos.IntN(int(most)))).UnixNano())
			}
			return memtable.Refuse
		}
		if time.Now().UnixNano() < late.Load() {
			return memtable.Refuse
		}
		return memtable.None
	})
	l.mu.Lock()
	l.nodes = append(l.nodes, n)
	i := len(l.nodes) - 1
	l.mu.Unlock()
	l.note("node %d begins as %s, %d", i, name, n.registry.Self().Epoch)
}

func (l *livingWorld) add() {
	i := l.chaos.IntN(livingCounters)
	l.mu.Lock()
	at := l.chaos.IntN(len(l.nodes))
	n, k := l.nodes[at], &l.known[i]
	if k.next == 126 || n == nil {
		l.mu.Unlock()
		return
	}
	which := k.next
	me := bit(which)
	k.next++
	l.mu.Unlock()
	ctx, cancel := context.WithTimeout(l.Context(), 5*time.Second)
	defer cancel()
	life := n.registry.Self().Epoch
	a := n.Do(ctx, []Op{{Name: named(fmt.Sprint(i)), Kind: quipu.KindAdd, Sum: Int128{int64(me.hi), me.lo}, Times: 1}})[0]
	l.note("counter %d: node %d (%d) adds %d: %s", i, at, life, which, a.Code)
	l.mu.Lock()
	defer l.mu.Unlock()
	k.sent = k.sent.or(me)
	switch a.Code.Outcome() {
	case quipu.Applied:
		k.applied = k.applied.or(me)
	case quipu.NotApplied:
		k.refused = k.refused.or(me)
	}
}

// some does an operation on a counter through some node.
func (l *livingWorld) some(op Op) Answer {
	l.mu.Lock()
	at := l.chaos.IntN(len(l.nodes))
	n := l.nodes[at]
	l.mu.Unlock()
	ctx, cancel := context.WithTimeout(l.Context(), 5*time.Second)
	defer cancel()
	a := n.Do(ctx, []Op{op})[0]
	l.note("counter %s: node %d: %s with id %x: %s, before %s", op.Name.Name(), at, op.Kind, op.ID.Key, a.Code, setOf(a.Before.Sum))
	return a
}

func (l *livingWorld) addKeyed() {
	i := l.chaos.IntN(livingCounters)
	k := &l.known[i]
	me := bit(k.next)
	k.next++
	op := Op{Name: named(fmt.Sprint(i)), Kind: quipu.KindAdd, Sum: Int128{int64(me.hi), me.lo}, Times: 1, ID: l.ids.Next()}
	code := l.some(op).Code
	l.keyed = append(l.keyed, keyedAdd{op, i, me, code})
	if k.sent = k.sent.or(me); code == quipu.CodeOK {
		k.applied = k.applied.or(me)
	}
}

// repeat sends all adds with request ids again, until they are answered.
func (l *livingWorld) repeat() {
	for _, k := range l.keyed {
		a := l.some(k.op)
		for ; a.Code != quipu.CodeOK; a = l.some(k.op) {
			time.Sleep(time.Second)
		}
		if k.code == quipu.CodeOK && !a.Replayed {
			l.Errorf("counter %d: %s is added again", k.counter, k.me)
		}
		l.known[k.counter].applied = l.known[k.counter].applied.or(k.me)
	}
}

// reset takes what was added before: that does not come back either.
func (l *livingWorld) reset() {
	i := l.chaos.IntN(livingCounters)
	a := l.some(Op{Name: named(fmt.Sprint(i)), Kind: quipu.KindReset})
	l.mu.Lock()
	defer l.mu.Unlock()
	k := &l.known[i]
	if a.Code.Outcome() == quipu.Applied {
		k.taken = k.taken.or(setOf(a.Before.Sum))
	} else {
		k.lost = true
	}
}

func (l *livingWorld) run() {
	for i := range 4 {
		l.begin(fmt.Sprint(i))
	}
	for range l.chaos.IntN(60) {
		time.Sleep(time.Duration(l.chaos.IntN(int(600 * time.Millisecond))))
		l.addKeyed()
	}
	time.Sleep(30 * time.Second)
	stop := make(chan struct{})
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			for {
				select {
				case <-stop:
					return
				case <-time.After(time.Duration(l.chaos.IntN(int(300 * time.Millisecond)))):
					l.add()
				}
			}
		})
	}
	all.Go(func() { // lives end
		for range 12 {
			select {
			case <-stop:
				return
			case <-time.After(time.Duration(l.chaos.IntN(int(12 * time.Second)))):
			}
			if l.chaos.IntN(2) == 0 {
				l.begin(fmt.Sprint(l.chaos.IntN(4)))
				continue
			}
			l.mu.Lock()
			one, other := l.nodes[l.chaos.IntN(len(l.nodes))], l.nodes[l.chaos.IntN(len(l.nodes))]
			l.mu.Unlock()
			l.note("ends %d: %v", other.registry.Self().Epoch, one.registry.End(l.Context(), other.registry.Self().ID))
		}
	})
	for range l.chaos.IntN(60) { // long enough before the database dies
		time.Sleep(time.Duration(l.chaos.IntN(int(600 * time.Millisecond))))
		l.reset()
	}
	time.Sleep(17 * time.Second)
	all.Go(func() { // other request ids take the place of the first ones
		for {
			select {
			case <-stop:
				return
			case <-time.After(time.Duration(l.chaos.IntN(int(time.Second)))):
				l.some(Op{Name: named(fmt.Sprint(l.chaos.IntN(livingCounters))), Kind: quipu.KindAdd, Times: 1, ID: l.ids.Next()})
			}
		}
	})
	apart := l.chaos.IntN(4) > 0
	for range 1 + l.chaos.IntN(2) {
		time.Sleep(time.Duration(l.chaos.IntN(int(30 * time.Second))))
		lose := l.chaos.Checkpoint(l.db, apart)
		l.dead.Store(true)
		time.Sleep(10 * time.Millisecond)
		l.note("the database dies")
		lose()
		time.Sleep(5*time.Second + time.Duration(l.chaos.IntN(int(40*time.Second))))
		l.note("the database is back")
		l.dead.Store(false)
	}
	time.Sleep(time.Duration(l.chaos.IntN(int(20 * time.Second))))
	close(stop)
	all.Wait()
	time.Sleep(6 * time.Minute)
	if !apart { // else ids that were copied in the last seconds may be forgotten
		l.repeat()
	}
	last := l.start("last", eager)
	for round := range 2 {
		for i := range l.known {
			k := &l.known[i]
			if k.lost {
				continue
			}
			v := setOf(last.total(fmt.Sprint(i)).Sum)
			missing, extra := k.applied.without(v).without(k.taken), v.without(k.sent).or(v.and(k.refused)).or(v.and(k.taken))
			if missing != (set{}) || extra != (set{}) {
				l.Errorf("round %d, counter %d lacks %s, and has %s beyond", round, i, missing, extra)
				if round == 0 && len(l.log) > 0 {
					for _, line := range l.log {
						l.Log(line)
					}
					l.log = nil
				}
			}
		}
		time.Sleep(25 * time.Minute)
	}
}
