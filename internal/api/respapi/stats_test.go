package respapi

import (
	"bufio"
	"io"
	"testing"

	"github.com/quipudb/quipu/internal/pool"
)

// TestCommandsCountedOnCompletion checks that Stats excludes in-flight commands. The node counters
// depend on this; see dispatcher.recordCommands.
func TestCommandsCountedOnCompletion(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		submitted := make(chan func())
		addr, s := startServer(t, portable, func(c *Config) {
			next := c.Backend
			// Hold each submission until the test releases it.
			c.Backend = interceptBackend{next, func(sub *pool.Submission) {
				release := func() { next.Submit(sub) }
				go func() { submitted <- release }()
			}}
		})
		c := dial(t, addr)
		if _, err := io.WriteString(c, "INCR a\r\nGET a\r\n"); err != nil {
			t.Fatal(err)
		}
		release := <-submitted
		if got := s.Stats().Commands; got != 0 {
			t.Errorf("while in flight: got %d commands, want 0", got)
		}
		release()
		r := bufio.NewReader(c)
		for range 3 { // ":1", "$1", "1"
			if _, err := r.ReadString('\n'); err != nil {
				t.Fatal(err)
			}
		}
		if got := s.Stats().Commands; got != 2 {
			t.Errorf("after completion: got %d commands, want 2", got)
		}
	})
}
