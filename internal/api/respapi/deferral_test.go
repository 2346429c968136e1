package respapi

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
)

// deferTails returns a backend that runs at most three deferrable calls of each submission.
func deferTails(t *testing.T, b Backend) Backend {
	return interceptBackend{b, func(s *pool.Submission) {
		end, deferrable := len(s.Ops), 0
		for i, op := range s.Ops {
			if op.Kind == quipu.KindCall && store.IsDeferrable(op.Item) {
				if deferrable++; deferrable == 4 {
					end = i
				}
			} else if deferrable > 0 {
				t.Errorf("the operation %+v follows a deferrable call", op)
			}
		}
		b.Submit(&pool.Submission{Ops: s.Ops[:end], Groups: s.Groups, Done: func(head *pool.Submission) {
			s.Results, s.Replies = head.Results, head.Replies
			for range s.Ops[end:] {
				s.Results, s.Replies = append(s.Results, quipu.Result{Code: store.CodeDeferred}), append(s.Replies, "")
			}
			s.Done(s)
		}})
	}}
}

// TestDeferredCalls checks that deferred scripts run exactly once, in order, and count once toward statistics and rate limits.
func TestDeferredCalls(t *testing.T) {
	const incr = `EVAL "return redis.call('incr','n')" 1 n` + "\r\n"
	var send, want strings.Builder
	n, commands := 0, 1 // roundTrip adds an ECHO
	add := func(command, reply string) {
		send.WriteString(command)
		want.WriteString(reply)
		commands += strings.Count(command, "\n")
	}
	next := func() string { n++; return fmt.Sprintf(":%d ", n) }
	for _, run := range []int{1, 5, 7, 8, 200} {
		for other := range 6 {
			for range run {
				add(incr, next())
			}
			switch other {
			case 0:
				add("INCR n\r\n", next())
			case 1:
				add("SMEMBERS s\r\n", "*0 ")
			case 2:
				add("MULTI\r\n"+strings.Repeat(incr, 5)+"EXEC\r\n", "+OK "+strings.Repeat("+QUEUED ", 5)+"*5 "+next()+next()+next()+next()+next())
			case 3:
				add(fmt.Sprintf("QUIPU.ONCE k%d REPLAYED %s", n, incr), "*2 :0 "+next())
			case 4:
				add("EVALSHA x 0\r\n", "-"+errNoScript+" ")
			case 5:
				add("SELECT 0\r\n", "+OK ")
			}
		}
	}
	forEachIOModel(t, func(t *testing.T, portable bool) {
		limits := new(limit.Tenants)
		limits.Set(limit.PerTenant{quipu.DefaultTenant: int64(commands)}, nil)
		addr, s := startServer(t, portable, func(c *Config) { c.Backend, c.Limits = deferTails(t, c.Backend), limits })
		c := dial(t, addr)
		if got := roundTrip(t, c, send.String()); got != want.String() {
			t.Errorf("got %q\nwant %q", got, want.String())
		}
		if got := s.Stats().Commands; got != uint64(commands) {
			t.Errorf("got %d commands, want %d", got, commands)
		}
	})
}

// TestDeferredCallsBeforePartialCommand checks that the parser forgets the incomplete command that follows deferred calls.
func TestDeferredCallsBeforePartialCommand(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		addr, _ := startServer(t, portable, func(c *Config) { c.Backend = deferTails(t, c.Backend) })
		c := dial(t, addr)
		fmt.Fprint(c, strings.Repeat("*3\r\n$4\r\nEVAL\r\n$8\r\nreturn 1\r\n$1\r\n0\r\n", 10)+"*2\r\n$4\r\nECHO\r\n$1\r\n")
		got := make([]byte, 40)
		if _, err := io.ReadFull(c, got); err != nil || string(got) != strings.Repeat(":1\r\n", 10) {
			t.Fatalf("got %q and error %v", got, err)
		}
		checkPipeline(t, c, "x", "$1 x")
	})
}
