package spread

import "testing"

// TestRoomOfMany: who needs one value does not get the memory of many.
func TestRoomOfMany(t *testing.T) {
	var r room[int]
	for range 100 { // the race detector has some be dropped
		r.give(make([]int, 1000))
	}
	if got := r.take(1); cap(got) > 1 {
		t.Errorf("one has the memory of %d", cap(got))
	}
}
