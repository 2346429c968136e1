package logclock

import (
	"time"

	"golang.org/x/sys/unix"
)

// suspendedTime returns how long the machine has been suspended since it booted.
func suspendedTime() time.Duration {
	var awake, total unix.Timespec
	if unix.ClockGettime(unix.CLOCK_UPTIME_RAW, &awake) != nil ||
		unix.ClockGettime(unix.CLOCK_MONOTONIC_RAW, &total) != nil {
		return 0
	}
	return time.Duration(total.Nano() - awake.Nano())
}
