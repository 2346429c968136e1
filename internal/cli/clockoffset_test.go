//go:build !testhooks

package cli

import "testing"

// TestClockOffsetIgnored checks that a normal build ignores QUIPU_TEST_CLOCK_OFFSET. A node whose
// clock was that far behind would reject the request ID as being from the future.
func TestClockOffsetIgnored(t *testing.T) {
	t.Setenv("QUIPU_TEST_CLOCK_OFFSET", "-100h")
	startNode(t)
	expectOutput(t, "add hits", "1")
}
