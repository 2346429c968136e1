package background

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// TestEvery checks that the time spent in the body does not shift the schedule, and that the end of the context stops
// both the loop and a Sleep.
func TestEvery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 22*time.Second)
		defer cancel()
		start := time.Now()
		var starts []time.Duration
		var slept []bool
		for range Every(ctx, 10*time.Second) {
			starts = append(starts, time.Since(start)/time.Second)
			slept = append(slept, Sleep(ctx, 3*time.Second))
		}
		if !slices.Equal(starts, []time.Duration{0, 10, 20}) || !slices.Equal(slept, []bool{true, true, false}) {
			t.Errorf("got starts at %d seconds and sleeps %v, want 0, 10 and 20, with the last sleep interrupted", starts, slept)
		}
	})
}
