//go:build !linux && !darwin

package logclock

import "time"

// suspendedTime returns 0, so a suspend is treated as a step of the wall clock.
func suspendedTime() time.Duration { return 0 }
