package guard

import (
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestClockAfterSleep: when the machine has slept, or its clock was set, the database is
// asked before a time is told, and nobody is told a wrong one if it does not answer.
func TestClockAfterSleep(t *testing.T) {
	db := memtable.New()
	theirs := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	db.SetNow(func() time.Time { return theirs })
	c := NewClock(db)
	if now, err := c.Now(t.Context()); err != nil || now < theirs.UnixMilli() {
		t.Fatal(now, err)
	}
	for _, slept := range []time.Duration{time.Hour, -time.Hour} {
		theirs = theirs.Add(time.Hour)
		r := *c.last.Load()
		r.wall = r.wall.Add(-slept)
		c.last.Store(&r)
		db.Fail(func(memtable.Call) memtable.Fault { return memtable.Refuse })
		if now, err := c.Now(t.Context()); err == nil {
			t.Errorf("after %v: %v without asking", slept, time.UnixMilli(now))
		}
		db.Fail(nil)
		if now, err := c.Now(t.Context()); err != nil || now < theirs.UnixMilli() {
			t.Errorf("after %v: %v, %v; the database's time is %v", slept, time.UnixMilli(now), err, theirs)
		}
	}
}
