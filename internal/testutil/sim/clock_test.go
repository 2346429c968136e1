package sim

import (
	"testing"
	"time"
)

func TestReading(t *testing.T) {
	before := reading(epoch, time.Second)
	after := reading(epoch.Add(-5*time.Hour+time.Millisecond), 3*time.Second)
	if d := after.Sub(before); d != 2*time.Second {
		t.Errorf("the monotonic clocks are %v apart, want 2s", d)
	}
	if !before.Round(0).Equal(epoch) || after.UnixMilli() != epoch.Add(-5*time.Hour).UnixMilli()+1 {
		t.Errorf("the wall clocks show %v and %v", before, after)
	}
}
