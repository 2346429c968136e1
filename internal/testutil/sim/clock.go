package sim

import (
	"time"
	"unsafe"
)

// runStartTime is the wall clock time at the start of a run.
var runStartTime = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)

// makeTime returns a time with independent wall and monotonic clock readings, like the result of
// time.Now. This lets the simulation step the wall clock without affecting elapsed time. Package time
// has no such constructor, so makeTime relies on the layout of time.Time, which TestMakeTime checks.
func makeTime(wall time.Time, monotonic time.Duration) time.Time {
	const (
		hasMonotonic = 1 << 63
		// Seconds from 1885 to the Unix epoch. A time with a monotonic reading counts from 1885.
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
