//go:build testhooks

package cli

import (
	"cmp"
	"fmt"
	"os"
	"time"
)

// testClockOffset returns the duration in QUIPU_TEST_CLOCK_OFFSET, such as 90s or -3h. End-to-end
// tests use it to simulate clock skew between nodes on one machine.
func testClockOffset() (time.Duration, error) {
	offset, err := time.ParseDuration(cmp.Or(os.Getenv("QUIPU_TEST_CLOCK_OFFSET"), "0"))
	if err != nil {
		return 0, fmt.Errorf("QUIPU_TEST_CLOCK_OFFSET: %w", err)
	}
	return offset, nil
}
