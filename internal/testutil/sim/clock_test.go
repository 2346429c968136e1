package sim

import (
	"testing"
	"time"
)

// TestMakeTime checks that the wall clock and monotonic readings are independent.
func TestMakeTime(t *testing.T) {
	before := makeTime(runStartTime, time.Second)
	after := makeTime(runStartTime.Add(-5*time.Hour+time.Millisecond), 3*time.Second)
	if d := after.Sub(before); d != 2*time.Second {
		t.Errorf("got elapsed time %v, want 2s", d)
	}
	if !before.Round(0).Equal(runStartTime) || after.UnixMilli() != runStartTime.Add(-5*time.Hour).UnixMilli()+1 {
		t.Errorf("got wall times %v and %v, want runStartTime and 5h minus 1ms earlier", before, after)
	}
}
