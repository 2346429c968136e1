package background

import (
	"context"
	"time"
)

// Sleep waits for d, and returns false if ctx is done first. Like Every, it is for goroutines that no Runner schedules.
func Sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

// Every returns an iterator that runs a loop's body immediately, and then once per period until ctx is done.
func Every(ctx context.Context, period time.Duration) func(yield func() bool) {
	return func(yield func() bool) {
		ticker := time.NewTicker(period)
		defer ticker.Stop()
		for ctx.Err() == nil && yield() {
			select {
			case <-ticker.C:
			case <-ctx.Done():
			}
		}
	}
}
