package respapi

import (
	"bufio"
	"io"
	"testing"

	"github.com/quipudb/quipu/internal/pool"
)

// TestCommandsCountOnceAnswered: the node's own figures count a command that is
// under way with its batch; the edge counts it when it is answered.
func TestCommandsCountOnceAnswered(t *testing.T) {
	onBoth(t, func(t *testing.T, portable bool) {
		submitted := make(chan func())
		addr, s := serve(t, portable, func(c *Config) {
			next := c.Backend
			c.Backend = between{next, func(s *pool.Submission) { go func() { submitted <- func() { next.Submit(s) } }() }}
		})
		c := dial(t, addr)
		if _, err := io.WriteString(c, "INCR a\r\nGET a\r\n"); err != nil {
			t.Fatal(err)
		}
		release := <-submitted
		if got := s.Stats().Commands; got != 0 {
			t.Errorf("%d commands are counted while they are under way", got)
		}
		release()
		r := bufio.NewReader(c)
		for range 3 { // ":1", "$1", "1"
			if _, err := r.ReadString('\n'); err != nil {
				t.Fatal(err)
			}
		}
		if got := s.Stats().Commands; got != 2 {
			t.Errorf("%d commands are counted once they are answered, want 2", got)
		}
	})
}
