//go:build !testhooks

package cli

import "time"

// testClockOffset returns 0. Only builds with the testhooks tag can shift a node's clock.
func testClockOffset() (time.Duration, error) { return 0, nil }
