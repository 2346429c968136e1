package respapi

import (
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
)

// roundRecorder records the number of operations that the event loop submits at once.
type roundRecorder struct {
	Backend
	mu     sync.Mutex
	rounds []int
}

func (r *roundRecorder) SubmitAll(ss []*pool.Submission) {
	ops := 0
	for _, s := range ss {
		ops += len(s.Ops)
	}
	r.mu.Lock()
	r.rounds = append(r.rounds, ops)
	r.mu.Unlock()
	r.Backend.SubmitAll(ss)
}

// TestLoopLimitsWorkPerIteration checks that the work of one iteration does not grow with the number of
// connections that send long pipelines, and that all of them are served.
func TestLoopLimitsWorkPerIteration(t *testing.T) {
	recorder := new(roundRecorder)
	addr, _ := startServer(t, false, func(c *Config) { recorder.Backend, c.Backend = c.Backend, recorder })
	const connections, commands = 16, 2000
	command := "SET " + strings.Repeat("k", 100) + " 1\r\n"
	var conns []net.Conn
	for range connections {
		conns = append(conns, dial(t, addr))
	}
	var wg sync.WaitGroup
	for _, c := range conns {
		wg.Go(func() {
			io.WriteString(c, strings.Repeat(command, commands))
			if _, err := io.ReadFull(c, make([]byte, commands*len("+OK\r\n"))); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	recorder.mu.Lock()
	defer recorder.mu.Unlock()
	bound := (tenantQuantumBytes + maxPipelineReadBytes + connections*shortInputBytes) / len(command)
	if got := slices.Max(recorder.rounds); got > bound {
		t.Errorf("got %d operations in one iteration, want at most %d", got, bound)
	}
}

// TestYieldedConnectionsTakeTurns checks that a connection with endless input cannot use up the quantum in every
// iteration. Its commands need no commit, so the connection never leaves the list of yielded connections.
func TestYieldedConnectionsTakeTurns(t *testing.T) {
	_, server := startServer(t, true, nil)
	discard, err := os.OpenFile(os.DevNull, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer discard.Close()
	const connections = 3
	l := &eventLoop{server: server}
	var conns []*loopConn
	for range connections {
		account, err := server.accounts.Open(loopConnBytes, func() {})
		if err != nil {
			t.Fatal(err)
		}
		defer account.Close()
		c := &loopConn{session: newSession(server, 0, "", account), loop: l, fd: int(discard.Fd())}
		c.in.buf = []byte(strings.Repeat("PING\r\n", 2*connections*limit.BatchOps))
		c.yield()
		conns = append(conns, c)
	}
	for range connections {
		l.quantum.reset()
		l.resumeYielded()
	}
	for i, c := range conns {
		if c.in.start == 0 {
			t.Errorf("connection %d was not served in %d iterations", i, connections)
		}
	}
}

func TestLoopQuantum(t *testing.T) {
	var s loopQuantum
	const long = shortInputBytes + 1
	s.charge("a", tenantQuantumBytes)
	if s.allows("a", long) || !s.allows("b", long) {
		t.Error("want the quantum of tenant a, and no other, to be used up")
	}
	s.charge("b", totalQuantumBytes)
	if s.allows("c", long) || !s.allows("a", shortInputBytes) {
		t.Error("want only short input to be allowed after the total quantum is used up")
	}
	if s.reset(); !s.allows("a", long) {
		t.Error("want a new quantum after reset")
	}
}
