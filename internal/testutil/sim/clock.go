package sim

import (
	"time"
	"unsafe"
)

// epoch is the wall clock's time when a run begins.
var epoch = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

// reading makes a time as time.Now returns it: a wall clock's beside a monotonic
// one's, which tells how much time passed though the wall clock jumps. Package
// time has no way to make one; clock_test.go holds that this is it.
func reading(wall time.Time, monotonic time.Duration) time.Time {
	const (
		hasMonotonic = 1 << 63
		// From year 1885, in which the seconds beside a monotonic reading begin, to
		// the Unix epoch.
		since1885 = 2682288000
	)
	t := struct {
		wall uint64
		ext  int64
		loc  *time.Location
	}{
		wall: hasMonotonic | uint64(wall.Unix()+since1885)<<30 | uint64(wall.Nanosecond()),
		ext:  int64(monotonic) + 1,
	}
	return *(*time.Time)(unsafe.Pointer(&t))
}
