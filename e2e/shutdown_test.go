package e2e

import (
	"errors"
	"net/http"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// shutdownLoad tracks clients that run until the server exits. Each client increments the counter
// named after its protocol.
type shutdownLoad struct {
	sent, acked map[string]*atomic.Int64 // by protocol
	truncated   atomic.Int64             // responses that were only partly received
	responses   atomic.Int64             // complete responses
	wg          sync.WaitGroup
}

// startShutdownLoad starts the given number of clients per protocol. Each sends adds until its
// connection breaks. When the number of responses equals target, the reached channel is closed.
func (s *server) startShutdownLoad(clients int, target int64, reached chan struct{}) *shutdownLoad {
	l := &shutdownLoad{sent: map[string]*atomic.Int64{}, acked: map[string]*atomic.Int64{}}
	for _, protocol := range []string{"http", "resp"} {
		sent, acked := new(atomic.Int64), new(atomic.Int64)
		l.sent[protocol], l.acked[protocol] = sent, acked
		for range clients {
			c := s.newRawClient(protocol)
			l.wg.Go(func() {
				defer c.close()
				for {
					sent.Add(1)
					res, err := c.call(addOp(protocol, 1), "")
					if errors.Is(err, errNotSent) {
						sent.Add(-1)
						return
					}
					if err != nil {
						if c.bytesRead > 0 {
							l.truncated.Add(1)
						}
						return
					}
					if res.Code == quipu.CodeOK {
						acked.Add(1)
					}
					if l.responses.Add(1) == target {
						close(reached)
					}
				}
			})
		}
	}
	return l
}

// TestGracefulShutdown checks that a node under load drains its requests on SIGTERM. Exactly the
// acknowledged adds must be applied, no response may be truncated, and the exit code must be 0.
func TestGracefulShutdown(t *testing.T) {
	cycles := sized(2, 10)
	s := newServer(t)
	total := map[string]int64{}
	for cycle := range cycles {
		s.start()
		reached := make(chan struct{})
		l := s.startShutdownLoad(8, int64(200+100*cycle), reached)
		<-reached
		s.cmd.Process.Signal(syscall.SIGTERM)
		l.wg.Wait()
		if code := s.wait(); code != 0 {
			t.Fatalf("cycle %d: got exit code %d, want 0\n%s", cycle, code, s.out.String())
		}
		if n := l.truncated.Load(); n > 0 {
			t.Errorf("cycle %d: got %d truncated responses, want 0", cycle, n)
		}

		s.start()
		for protocol := range l.sent {
			acked := l.acked[protocol].Load()
			total[protocol] += acked
			if v := s.get(protocol); v != total[protocol] {
				t.Errorf("cycle %d: %s: got value %d, want %d (%d of %d adds acknowledged in this cycle)",
					cycle, protocol, v, total[protocol], acked, l.sent[protocol].Load())
				total[protocol] = v // keeps later cycles from reporting the same difference
			}
		}
		s.kill()
	}
}

// TestShutdownDelay checks that a node fails its readiness check but keeps serving during
// --shutdown-delay, and that a second SIGTERM terminates it immediately.
func TestShutdownDelay(t *testing.T) {
	s := newServer(t)
	s.start("--shutdown-delay", "1h")
	s.cmd.Process.Signal(syscall.SIGTERM)
	var readyErr error
	poll.Until(t, "the readiness check to fail", func() bool {
		readyErr = s.call(http.MethodGet, "/readyz", nil)
		return readyErr != nil
	})
	checkContains(t, readyErr.Error(), "the node is stopping")
	if out, code := s.run("add", "hits"); code != 0 || out != "1" {
		t.Errorf("add during the delay: got %q and exit code %d, want 1 and exit code 0", out, code)
	}
	s.cmd.Process.Signal(syscall.SIGTERM)
	if code := s.wait(); code != exitBySignal {
		t.Errorf("got exit code %d, want termination by the signal", code)
	}
}
