package guard

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quipudb/quipu/internal/testutil/memtable"
)

// TestCache: a key has one user at a time, who finds what the one before left, and the
// keys that nobody uses don't grow in number.
func TestCache(t *testing.T) {
	c := NewCache[int, int](10)
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 1000 {
				v, _ := c.Lock(context.Background(), 0)
				*v++
				c.Unlock(0)
			}
		})
	}
	wg.Wait()
	v, err := c.Lock(t.Context(), 0)
	if err != nil || *v != 8000 {
		t.Errorf("%d, %v", *v, err)
	}
	for key := range 1000 {
		c.Lock(t.Context(), key+1)
		c.Unlock(key + 1)
	}
	if n := len(c.entries); n > 10 {
		t.Errorf("%d keys are kept", n)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := c.Lock(ctx, 0); !errors.Is(err, context.Canceled) {
		t.Errorf("a key in use: %v", err)
	}
	c.Unlock(0)
	if v, err := c.Lock(t.Context(), 0); err != nil || *v != 8000 {
		t.Errorf("%d, %v after others", *v, err)
	}
}

// TestClock: the time is the database's, which is asked once a minute, and goes on when
// the database does not answer.
func TestClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memtable.New()
		ahead := time.Hour
		db.SetNow(func() time.Time { return time.Now().Add(ahead) })
		asked, down := 0, true
		db.Fail(func(memtable.Call) memtable.Fault {
			asked++
			if down {
				return memtable.Refuse
			}
			return memtable.None
		})
		c := NewClock(db)
		if _, err := c.Now(t.Context()); err == nil {
			t.Error("a time from a database that does not answer")
		}
		down = false
		check := func(ahead time.Duration, times int) {
			t.Helper()
			now, err := c.Now(t.Context())
			if want := time.Now().Add(ahead).UnixMilli(); err != nil || now != want || asked != times {
				t.Errorf("it is %d (%v), want %d; asked %d times, want %d", now, err, want, asked, times)
			}
		}
		check(time.Hour, 2)
		ahead = 2 * time.Hour
		time.Sleep(30 * time.Second)
		check(time.Hour, 2)
		time.Sleep(31 * time.Second)
		check(2*time.Hour, 3)
		down = true
		time.Sleep(2 * time.Minute)
		check(2*time.Hour, 4)
	})
}
