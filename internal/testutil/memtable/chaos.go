package memtable

import (
	"hash/maphash"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// Seeds returns those of a random test: so many consecutive ones, from a random one on.
// QUIPU_SEEDS=n makes it n, QUIPU_SEED=s that one alone.
func Seeds(usual int) []uint64 {
	if s, err := strconv.ParseUint(os.Getenv("QUIPU_SEED"), 10, 64); err == nil {
		return []uint64{s}
	}
	if n, err := strconv.Atoi(os.Getenv("QUIPU_SEEDS")); err == nil {
		usual = n
	}
	seeds := make([]uint64, usual)
	first := rand.Uint64N(1 << 32)
	for i := range seeds {
		seeds[i] = first + uint64(i)
	}
	return seeds
}

// Chaos has calls fail, and take their time, at random. It is for tests in virtual time, and safe
// for concurrent use.
type Chaos struct {
	mu     sync.Mutex
	rand   *rand.Rand
	tables []*Table
	away   bool
	deaths int
}

// NewChaos returns one that chooses by a seed.
func NewChaos(seed uint64) *Chaos { return &Chaos{rand: rand.New(rand.NewPCG(seed, 0))} }

// IntN returns a number below n.
func (c *Chaos) IntN(n int) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.rand.IntN(n)
}

// Delay waits as long as a call takes: a moment, sometimes longer than any deadline.
func (c *Chaos) Delay() {
	most := 2 * time.Millisecond
	switch c.IntN(400) {
	case 0:
		most = 2 * time.Minute
	case 1, 2, 3:
		most = 8 * time.Second
	}
	time.Sleep(time.Duration(c.IntN(int(most))))
}

// Befall has each tenth call of a table fail, in one way or another, and all of them wait.
func (c *Chaos) Befall(t *Table) {
	t.Fail(func(Call) Fault {
		before, away := c.state()
		c.Delay()
		if deaths, _ := c.state(); away || deaths > before {
			return Refuse // it did not arrive
		}
		if chance := c.IntN(100); chance < 10 {
			return Fault(1 + chance%5) // one that is not None
		}
		return None
	})
	t.Answered(func(Call) { c.Delay() })
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tables = append(c.tables, t)
}

// Checkpoint takes up to nine seconds, and returns a function that has the database lose what it has acknowledged
// since the call. apart has each third of the partitions lose what is later than another moment of these: servers
// that die forget different times.
func (c *Chaos) Checkpoint(db *Table, apart bool) (lose func()) {
	seed, parts := maphash.MakeSeed(), uint64(1)
	if apart {
		parts = 3
	}
	var all []func()
	for part := range parts {
		all = append(all, db.CheckpointOf(func(k table.Key) bool { return maphash.Comparable(seed, k)%parts == part }))
		time.Sleep(time.Duration(c.IntN(int(9*time.Second) / int(parts))))
	}
	return func() {
		for _, lose := range all {
			lose()
		}
	}
}

// Die has the database lose its last seconds, see Checkpoint, and refuse all calls for a while.
func (c *Chaos) Die(db *Table, apart bool) {
	lose := c.Checkpoint(db, apart)
	c.setAway(true)
	c.mu.Lock()
	for _, t := range c.tables {
		t.dropLate()
	}
	c.mu.Unlock()
	lose()
	c.Away()
}

// Away has the database refuse all calls for a while.
func (c *Chaos) Away() {
	c.setAway(true)
	time.Sleep(10*time.Second + time.Duration(c.IntN(int(30*time.Second))))
	c.setAway(false)
}

// state returns how often the database has died, and whether it is away.
func (c *Chaos) state() (deaths int, away bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.deaths, c.away
}

func (c *Chaos) setAway(away bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.away = away; away {
		c.deaths++
	}
}

// Deliver has late calls take effect until stop is closed, some of them minutes later.
func (c *Chaos) Deliver(stop <-chan struct{}) {
	for {
		select {
		case <-stop:
			return
		case <-time.After(time.Duration(c.IntN(int(5 * time.Second)))):
		}
		c.mu.Lock()
		tables := c.tables[:len(c.tables):len(c.tables)]
		c.mu.Unlock()
		for _, t := range tables {
			if late := t.Late(); late > 0 && c.IntN(2) == 0 {
				t.Deliver(c.IntN(late))
			}
		}
	}
}
