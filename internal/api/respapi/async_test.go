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

// newAsyncBackend returns a backend that completes submissions on other goroutines, as a cluster does.
func newAsyncBackend(b Backend) Backend {
	return interceptBackend{b, func(s *pool.Submission) { go b.Submit(s) }}
}

// TestAsyncCompletion checks that each client gets its own replies in order when bursts complete while
// the event loop sleeps. Clients repeatedly connect, and disconnect with a command in flight.
func TestAsyncCompletion(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		for _, clients := range []int{1, 2, 7} {
			t.Run(strconv.Itoa(clients), func(t *testing.T) {
				addr, s := startServer(t, portable, func(c *Config) { c.Backend = newAsyncBackend(c.Backend) })
				reconnects, adds := 20, 50
				if testing.Short() {
					reconnects = 5
				}
				var wg sync.WaitGroup
				var sent atomic.Int64
				for i := range clients {
					wg.Go(func() {
						want := 0
						for range reconnects {
							c := dial(t, addr)
							r := bufio.NewReader(c)
							for range adds {
								want++
								fmt.Fprintf(c, "INCR own%d\r\nINCR all\r\n", i)
								sent.Add(1)
								if line, err := r.ReadString('\n'); line != fmt.Sprintf(":%d\r\n", want) {
									t.Errorf("client %d: got %q, %v; want %d", i, line, err, want)
									return
								}
								r.ReadString('\n') // skip the reply to "INCR all"
							}
							io.WriteString(c, "INCR all\r\n")
							c.Close() // without reading the reply
						}
					})
				}
				wg.Wait()
				c := dial(t, addr)
				got := roundTrip(t, c, "GET all")
				c.Close() // or Shutdown would wait for halfCloseTimeout
				value, err := strconv.ParseInt(strings.Fields(got)[1], 10, 64)
				if err != nil || value < sent.Load() || value > sent.Load()+int64(clients*reconnects) {
					t.Errorf("got total %q, want %d acknowledged adds plus at most %d unacknowledged",
						got, sent.Load(), clients*reconnects)
				}
				if err := s.Shutdown(context.Background()); err != nil || s.Stats().Connections != 0 {
					t.Errorf("after Shutdown: got %d connections and error %v, want 0 and nil", s.Stats().Connections, err)
				}
			})
		}
	})
}
