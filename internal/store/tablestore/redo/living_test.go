package redo

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestLivingKeep: what nodes had acknowledged is there again some time after the database has died, if they
// live on, under another name where others have ended them, or have stopped in order: whatever parts of the last
// seconds its partitions have forgotten, and also where calls are slow to end.
func TestLivingKeep(t *testing.T) {
	for _, seed := range memtable.Seeds(6) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := &living{T: t, db: memtable.New(), chaos: memtable.NewChaos(seed), ended: make(map[string]bool), acked: make(map[string]int64)}
				l.run(seed%2 == 0)
			})
		})
	}
}

// living is a database that forgets, and nodes that live.
type living struct {
	*testing.T
	db    *memtable.Table
	chaos *memtable.Chaos
	dead  atomic.Bool
	mu    sync.Mutex
	ended map[string]bool  // owners
	acked map[string]int64 // the last value that was acknowledged, by partition and client
}

const livingPartitions = 40

func (l *living) start(name string) *Table {
	way := l.db.Share()
	way.Fail(func(memtable.Call) memtable.Fault {
		if !l.dead.Load() {
			time.Sleep(time.Duration(l.chaos.IntN(int(4 * time.Millisecond))))
			return memtable.None
		}
		if l.chaos.IntN(3) == 0 { // no answer
			time.Sleep(time.Duration(l.chaos.IntN(int(9 * time.Second))))
		}
		return memtable.Lose
	})
	return New(way, Config{
		Families: "1", Ended: l.hasEnded, CarryEvery: 3 * time.Second, Parts: 8,
		limits: limits{each: 5, soonDue: 2000, mostDue: 4000, soonBytes: 2000, mostBytes: 1 << 20, keep: mostLost},
		Owner: func() string {
			if l.hasEnded(name) {
				return name + "'"
			}
			return name
		},
	})
}

func (l *living) hasEnded(owner string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.ended[owner]
}

// end has a node's owner end in the next seconds.
func (l *living) end(owner string) {
	time.AfterFunc(time.Duration(l.chaos.IntN(int(40*time.Second))), func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.ended[owner] = true
	})
}

// count has clients write through a node until stop is closed.
func (l *living) count(n *Table, name string, clients *sync.WaitGroup, stop chan struct{}) {
	clients.Go(func() {
		for value := int64(1); ; value++ {
			select {
			case <-stop:
				return
			case <-time.After(time.Duration(l.chaos.IntN(int(60 * time.Millisecond)))):
			}
			p := l.chaos.IntN(livingPartitions)
			if l.chaos.IntN(2) == 0 {
				p %= 5 // some are written all the time
			}
			ctx, cancel := context.WithTimeout(l.Context(), 30*time.Second)
			errs := n.Write(ctx, []table.Write{{Key: keyOf(p), Stamp: value, Cells: []table.Cell{{Name: name, Value: []byte(fmt.Sprint(value))}}}})
			cancel()
			if errs == nil {
				l.mu.Lock()
				l.acked[fmt.Sprint(p, "/", name)] = value
				l.mu.Unlock()
			}
		}
	})
}

// die has the database lose its last seconds, and be away.
func (l *living) die() {
	lose := l.chaos.Checkpoint(l.db, true)
	l.dead.Store(true)
	time.Sleep(10 * time.Millisecond) // calls that are under way
	lose()
	time.Sleep(5*time.Second + time.Duration(l.chaos.IntN(int(10*time.Second))))
	l.dead.Store(false)
}

func (l *living) run(stops bool) {
	var first, second sync.WaitGroup
	one, two, stopOne, stopTwo := l.start("one"), l.start("two"), make(chan struct{}), make(chan struct{})
	for i := range 3 {
		l.count(one, fmt.Sprint("one ", i), &first, stopOne)
		l.count(two, fmt.Sprint("two ", i), &second, stopTwo)
	}
	time.Sleep(time.Duration(l.chaos.IntN(int(40 * time.Second))))
	stopped := make(chan error, 1)
	if stops {
		close(stopTwo)
		second.Wait()
		time.AfterFunc(time.Duration(l.chaos.IntN(int(6*time.Second))), func() { stopped <- stopInTime(two) })
	}
	for _, owner := range []string{"one", "two"} {
		if l.chaos.IntN(2) == 0 {
			l.end(owner)
		}
	}
	l.die()
	time.Sleep(time.Duration(l.chaos.IntN(int(10 * time.Second))))
	if close(stopOne); !stops {
		close(stopTwo)
	}
	first.Wait()
	second.Wait()
	time.Sleep(2 * time.Minute)
	l.check(one)
	if !stops {
		l.check(two)
		stopped <- two.Stop(l.Context())
	}
	if err := <-stopped; err != nil {
		l.Error(err)
	}
	if err := one.Stop(l.Context()); err != nil {
		l.Error(err)
	}
	last := New(l.db.Share(), Config{Families: "1", Owner: func() string { return "last" }, Ended: func(owner string) bool { return owner != "last" }})
	l.check(last)
	time.Sleep(2 * time.Minute)
	l.check(last)
	last.Stop(l.Context())
}

func (l *living) check(n *Table) {
	l.Helper()
	for p := range livingPartitions {
		contents, err := n.Read(l.Context(), []table.Read{{Key: keyOf(p), Plain: true}})
		if err != nil {
			l.Fatal(err)
		}
		found := make(map[string]int64)
		for _, c := range contents[0].Plain {
			found[c.Name], _ = strconv.ParseInt(string(c.Value), 10, 64)
		}
		for i := range 6 {
			client := fmt.Sprint([]string{"one ", "two "}[i/3], i%3)
			if want := l.acked[fmt.Sprint(p, "/", client)]; found[client] < want {
				l.Errorf("%s: partition %d has %d of client %s, which had %d acknowledged", n.cfg.Owner(), p, found[client], client, want)
			}
		}
	}
}
