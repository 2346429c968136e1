package background

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestStepsRunAfterDelayOrWake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := Goroutines()
		var steps atomic.Int32
		next := atomic.Int64{}
		next.Store(int64(time.Second))
		task := r.Start("count", time.Second, func() time.Duration {
			steps.Add(1)
			return time.Duration(next.Load())
		})
		want := func(n int32) {
			t.Helper()
			synctest.Wait()
			if got := steps.Load(); got != n {
				t.Fatalf("got %d steps, want %d", got, n)
			}
		}
		want(0)
		time.Sleep(1500 * time.Millisecond)
		want(1)
		task.Wake()
		want(2)
		time.Sleep(999 * time.Millisecond)
		want(2)
		next.Store(int64(Never))
		time.Sleep(time.Millisecond)
		want(3)
		time.Sleep(time.Hour)
		want(3)
		task.Wake()
		want(4)
		r.Close()
		r.Close()
		task.Wake()
		want(4)
	})
}

// TestWakeDuringStep checks that calling Wake during a step schedules another step.
func TestWakeDuringStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := Goroutines()
		steps := 0
		var task Task
		started := make(chan struct{})
		task = r.Start("wakes itself", 0, func() time.Duration {
			<-started
			if steps++; steps < 3 {
				task.Wake()
			}
			return Never
		})
		close(started)
		synctest.Wait()
		r.Close()
		if steps != 3 {
			t.Fatalf("got %d steps, want 3", steps)
		}
	})
}
