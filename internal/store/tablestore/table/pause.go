package table

import (
	"context"
	"math/rand/v2"
	"time"
)

// longestPause bounds a pause.
const longestPause = 200 * time.Millisecond

// Pause waits before another try of what failed, or in which others were quicker: a random
// time, the longer the more tries there were, and none before the first, try 0. It fails
// if ctx ends first.
func Pause(ctx context.Context, try int) error {
	if try == 0 {
		return nil
	}
	wait := time.NewTimer(rand.N(min(time.Millisecond<<min(try, 8), longestPause)))
	defer wait.Stop()
	select {
	case <-wait.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
