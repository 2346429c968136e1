package redo

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestRandom has nodes write and read over a table that loses, delays and repeats calls,
// while nodes are killed, hang, come back as zombies and are replaced, and logs are trimmed,
// closed and struck off all the time. Each writer has cells of its own, whose values only rise:
//
//  1. a read holds what was acknowledged, to anybody, before it began;
//  2. and what another read had shown by then;
//  3. what was answered as not written is never there;
//  4. when all logs are closed the table itself holds it all.
//
// With every third seed the database dies in between, and loses the last seconds. Then this holds for what
// came before them, and again some minutes later for what has come since.
//
// QUIPU_SEEDS=n runs n seeds, QUIPU_SEED=s one; the order of goroutines is not repeated with it.
func TestRandom(t *testing.T) {
	defer func(records uint64, parts int) { perSegment, carriedSteps = records, parts }(perSegment, carriedSteps)
	perSegment, carriedSteps = 4, 2
	for _, seed := range memtable.Seeds(8) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := &world{T: t, db: memtable.New(), chaos: memtable.NewChaos(seed), ended: make(map[string]bool), dies: seed%3 == 0}
				w.run()
			})
		})
	}
}

const (
	randomNodes      = 3
	randomClients    = 6
	randomOps        = 200 // of each client
	randomPartitions = 5
	randomRestarts   = 15 // or there would be ever more zombies
)

type world struct {
	*testing.T
	db    *memtable.Table
	chaos *memtable.Chaos

	mu    sync.Mutex
	nodes []*randomNode
	ended map[string]bool // owners
	cells [randomPartitions]map[string]*known
	stamp int64
	dies  bool
	// forgetful: the database may yet lose what it acknowledges, or the nodes have yet to notice that.
	forgetful bool
}

// known is what is known of a writer's cell.
type known struct {
	sent, shown int64
	refused     map[int64]bool // answered as not written
}

type randomNode struct {
	*Table
	db    *memtable.Table
	owner string
	dead  bool
}

func (w *world) start() {
	db := w.db.Share()
	w.mu.Lock()
	owner := fmt.Sprint("life ", len(w.nodes))
	w.mu.Unlock()
	w.chaos.Befall(db)
	mostBytes := 10_000
	if w.dies { // a log that is too long is shortened at once, and then the partitions may have forgotten more
		mostBytes = 1 << 20
	}
	n := &randomNode{db: db, owner: owner}
	n.Table = New(db, Config{
		Families: "1", Parts: 2, CarryEvery: 3 * time.Second,
		limits: limits{each: 2, soonDue: 200, mostDue: 400, mostBytes: mostBytes, keep: mostLost}, // and the log is written anew all the time
		Owner: func() string { // a node that hears of its end goes on under another name
			w.mu.Lock()
			defer w.mu.Unlock()
			if w.ended[n.owner] {
				n.owner += "'"
			}
			return n.owner
		},
		Ended: func(owner string) bool {
			w.mu.Lock()
			defer w.mu.Unlock()
			return w.ended[owner]
		},
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes = append(w.nodes, n)
}

func (n *randomNode) kill() {
	n.db.Close()
	ctx, end := context.WithCancel(context.Background())
	end()
	n.Stop(ctx)
}

func (w *world) node() *randomNode {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := randomNodes
	if w.chaos.IntN(8) == 0 {
		n = len(w.nodes) // maybe a zombie
	}
	return w.nodes[len(w.nodes)-1-w.chaos.IntN(n)]
}

func (w *world) run() {
	for i := range w.cells {
		w.cells[i] = make(map[string]*known)
	}
	for range randomNodes {
		w.start()
	}
	if w.dies {
		w.count(0, randomOps/2, func() {
			time.Sleep(time.Duration(w.chaos.IntN(int(time.Minute))))
			w.setForgetful(true)
			w.chaos.Die(w.db, w.chaos.IntN(2) == 0)
		})
		time.Sleep(5 * time.Minute)
		w.setForgetful(false)
	}
	w.count(randomOps/2, randomOps, func() {})
	w.finish()
}

func (w *world) setForgetful(forgetful bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.forgetful = forgetful
}

// count has clients take their steps from one to another, and beside them something else.
func (w *world) count(from, to int, beside func()) {
	stop := make(chan struct{})
	var clients, others sync.WaitGroup
	others.Go(func() { w.restart(stop) })
	others.Go(func() { w.chaos.Deliver(stop) })
	others.Go(beside)
	for c := range randomClients {
		clients.Go(func() {
			for i := from; i < to; i++ {
				if w.chaos.IntN(3) == 0 {
					w.read(w.node(), w.chaos.IntN(randomPartitions))
				} else {
					w.write(w.node(), w.chaos.IntN(randomPartitions), fmt.Sprint(c), int64(i+1))
				}
			}
		})
	}
	clients.Wait()
	close(stop)
	others.Wait()
}

func (w *world) restart(stop chan struct{}) {
	for range randomRestarts {
		select {
		case <-stop:
			return
		case <-time.After(time.Duration(w.chaos.IntN(int(20 * time.Second)))):
		}
		w.mu.Lock()
		old := w.nodes[len(w.nodes)-randomNodes]
		w.mu.Unlock()
		w.start()
		if w.chaos.IntN(2) == 0 {
			old.dead = true
			old.kill()
		}
		w.end(old)
	}
}

func (w *world) end(n *randomNode) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ended[n.owner] = true
}

func keyOf(partition int) table.Key { return table.Key{Family: '1', ID: fmt.Sprint(partition)} }

// write writes a value to the client's cell. Half of the writes are followed by a read, as their
// callers say.
func (w *world) write(n *randomNode, partition int, client string, value int64) {
	ctx, cancel := context.WithTimeout(w.Context(), 20*time.Second)
	defer cancel()
	followed := w.chaos.IntN(2) == 0
	w.mu.Lock()
	w.stamp++
	stamp := w.stamp
	k := w.cells[partition][client]
	if k == nil {
		k = &known{refused: make(map[int64]bool)}
		w.cells[partition][client] = k
	}
	k.sent = value
	w.mu.Unlock()
	errs := n.Write(ctx, []table.Write{{
		Key: keyOf(partition), Cells: []table.Cell{{Name: client, Value: []byte(strconv.FormatInt(value, 10))}}, Stamp: stamp, Followed: followed,
	}})
	if errs != nil {
		if !errors.Is(errs[0], table.ErrUnknown) {
			w.mu.Lock()
			defer w.mu.Unlock()
			k.refused[value] = true
		}
		return
	}
	if followed {
		if _, err := n.Read(ctx, []table.Read{{Key: keyOf(partition)}}); err != nil {
			return
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.show(k, value)
}

// show notes that somebody was told of a value.
func (w *world) show(k *known, value int64) {
	if !w.forgetful {
		k.shown = max(k.shown, value)
	}
}

func (w *world) read(n *randomNode, partition int) {
	ctx, cancel := context.WithTimeout(w.Context(), 20*time.Second)
	defer cancel()
	before := make(map[string]int64)
	w.mu.Lock()
	for client, k := range w.cells[partition] {
		before[client] = k.shown
	}
	w.mu.Unlock()
	contents, err := n.Read(ctx, []table.Read{{Key: keyOf(partition), Plain: w.chaos.IntN(2) == 0}})
	if err != nil {
		return
	}
	w.check(partition, before, contents[0].Plain, "a read by "+n.owner)
}

func (w *world) check(partition int, before map[string]int64, cells []table.Cell, what string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	found := make(map[string]int64)
	for _, c := range cells {
		found[c.Name], _ = strconv.ParseInt(string(c.Value), 10, 64)
	}
	for client, value := range before {
		if found[client] < value {
			w.Errorf("partition %d: %s has %d of client %s, after %d", partition, what, found[client], client, value)
		}
	}
	for client, value := range found {
		k := w.cells[partition][client]
		if value > k.sent {
			w.Errorf("partition %d: %s has %d of client %s, who sent %d", partition, what, value, client, k.sent)
		}
		if k.refused[value] {
			w.Errorf("partition %d: %s has %d of client %s, who was told that it was not written", partition, what, value, client)
		}
		w.show(k, value)
	}
}

// finish lets all end that is under way, and looks at what is left in the table itself.
func (w *world) finish() {
	for _, n := range w.nodes {
		n.db.Fail(nil)
		n.db.Answered(nil)
	}
	time.Sleep(5 * time.Minute) // a call and its answer may take two each
	for i := range w.cells {
		w.read(w.nodes[len(w.nodes)-1], i)
	}
	for _, n := range w.nodes {
		if n.dead {
			w.end(n) // maybe it had just begun to go on
			continue
		}
		if err := stopInTime(n.Table); err != nil {
			w.Errorf("stop %s: %v", n.owner, err)
		}
		w.end(n)
	}
	last := New(w.db, Config{
		Families: "1", CarryEvery: time.Second, Owner: func() string { return "last" }, Ended: func(string) bool { return true },
	})
	time.Sleep(time.Minute)
	last.Stop(w.Context())
	logs, err := w.db.Read(w.Context(), []table.Read{{Key: listKey}})
	left, malformed := parseList(logs[0].Guarded)
	if err != nil || malformed != nil || len(left.logs) > 0 {
		w.Errorf("%d logs are left in the list, %v, %v", len(left.logs), err, malformed)
	}
	if !w.dies { // or it may have lost the end of a log, and that there was one
		w.expectNoLogs()
	}
	for i := range w.cells {
		before := make(map[string]int64)
		for client, k := range w.cells[i] {
			before[client] = k.shown
		}
		contents, err := w.db.Read(w.Context(), []table.Read{{Key: keyOf(i)}})
		if err != nil {
			w.Fatal(err)
		}
		w.check(i, before, contents[0].Plain, "the table")
	}
}

// expectNoLogs looks for records that are left. A node that ends while it begins a log or a segment
// may leave the mark with which that would have begun, a zombie a fence.
func (w *world) expectNoLogs() {
	ids, _, err := w.db.Scan(w.Context(), family, "", 10_000)
	if err != nil {
		w.Fatal(err)
	}
	for _, id := range ids {
		left, err := w.db.Read(w.Context(), []table.Read{{Key: table.Key{Family: family, ID: id}, Plain: true}})
		if err != nil {
			w.Fatal(err)
		}
		for _, c := range left[0].Plain {
			if len(c.Name) == 9 && len(c.Value) > 0 {
				w.Errorf("segment %x holds %x still", id, c.Name)
			}
		}
	}
}
