package respapi

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/quipudb/quipu/internal/pool"
)

// elsewhere ends what it is given on other goroutines, as a cluster does.
func elsewhere(b Backend) Backend {
	return between{b, func(s *pool.Submission) { go b.Submit(s) }}
}

// TestAnsweredElsewhere: clients whose answers come while the loop sleeps get them, each
// its own and in order, while others come, and go with a command under way.
func TestAnsweredElsewhere(t *testing.T) {
	onBoth(t, func(t *testing.T, portable bool) {
		for _, clients := range []int{1, 2, 7} {
			t.Run(strconv.Itoa(clients), func(t *testing.T) {
				addr, s := serve(t, portable, func(c *Config) { c.Backend = elsewhere(c.Backend) })
				const lives, adds = 20, 50
				var all sync.WaitGroup
				var sent atomic.Int64
				for i := range clients {
					all.Go(func() {
						own := 0
						for range lives {
							c := dial(t, addr)
							r := bufio.NewReader(c)
							for range adds {
								own++
								fmt.Fprintf(c, "INCR own%d\r\nINCR all\r\n", i)
								sent.Add(1)
								if line, err := r.ReadString('\n'); line != fmt.Sprintf(":%d\r\n", own) {
									t.Errorf("client %d: %q, %v, want %d", i, line, err, own)
									return
								}
								r.ReadString('\n')
							}
							io.WriteString(c, "INCR all\r\n")
							c.Close() // nobody waits for this one
						}
					})
				}
				all.Wait()
				got := talk(t, dial(t, addr), "GET all")
				value, err := strconv.ParseInt(strings.Fields(got)[1], 10, 64)
				if err != nil || value < sent.Load() || value > sent.Load()+int64(clients*lives) {
					t.Errorf("%q after %d acknowledged, %d more sent", got, sent.Load(), clients*lives)
				}
				if err := s.Shutdown(context.Background()); err != nil || s.Stats().Connections != 0 {
					t.Errorf("after the end %d connections are left, %v", s.Stats().Connections, err)
				}
			})
		}
	})
}
