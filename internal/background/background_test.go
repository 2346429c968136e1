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
		nextDelay := atomic.Int64{}
		nextDelay.Store(int64(time.Second))
		task := r.Start("count", time.Second, func() time.Duration {
			steps.Add(1)
			return time.Duration(nextDelay.Load())
		})
		checkSteps := func(n int32) {
			t.Helper()
			synctest.Wait()
			if got := steps.Load(); got != n {
				t.Fatalf("got %d steps, want %d", got, n)
			}
		}
		checkSteps(0)
		time.Sleep(1500 * time.Millisecond)
		checkSteps(1)
		task.Wake()
		checkSteps(2)
		time.Sleep(999 * time.Millisecond)
		checkSteps(2)
		nextDelay.Store(int64(Never))
		time.Sleep(time.Millisecond)
		checkSteps(3)
		time.Sleep(time.Hour)
		checkSteps(3)
		task.Wake()
		checkSteps(4)
		r.Close()
		r.Close()
		task.Wake()
		checkSteps(4)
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
			steps++
			if steps < 3 {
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
