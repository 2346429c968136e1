package guard

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/quipudb/quipu/internal/store/tablestore/table"
)

// askEvery is how often a Clock asks the database.
const askEvery = time.Minute

// Clock tells the database's own time, which it asks for now and then. Two nodes may
// still be told different times: who keeps a time never lets it go back. It is safe
// for concurrent use.
type Clock struct {
	table  table.Table
	last   atomic.Pointer[reading]
	asking atomic.Bool
}

// reading is what the database said, and when: by the monotonic clock, which stands still
// while a machine sleeps, and by the wall clock, which may be set.
type reading struct{ said, at, wall time.Time }

// mostApart is how far the two clocks may go apart between two readings. Beyond it nobody
// knows how much time has passed.
const mostApart = time.Second

func (r *reading) doubtful() bool {
	apart := time.Now().Round(0).Sub(r.wall) - time.Since(r.at)
	return max(apart, -apart) > mostApart
}

// NewClock returns a clock that has not asked yet.
func NewClock(t table.Table) *Clock { return &Clock{table: t} }

// Now returns the time in milliseconds since the Unix epoch. It fails only if the
// database has not answered since the start, or since the machine slept.
func (c *Clock) Now(ctx context.Context) (int64, error) {
	r := c.last.Load()
	switch {
	case r == nil || r.doubtful():
		fresh, err := c.ask(ctx)
		if err != nil {
			return 0, err
		}
		r = fresh
	case time.Since(r.at) > askEvery && c.asking.CompareAndSwap(false, true):
		if fresh, err := c.ask(ctx); err == nil {
			r = fresh
		}
		c.asking.Store(false)
	}
	return r.said.Add(time.Since(r.at)).UnixMilli(), nil
}

func (c *Clock) ask(ctx context.Context) (*reading, error) {
	before := time.Now()
	said, err := c.table.Now(ctx)
	if err != nil {
		return nil, err
	}
	at := before.Add(time.Since(before) / 2)
	r := &reading{said: said, at: at, wall: at.Round(0)}
	c.last.Store(r)
	return r, nil
}
