package respapi

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/auth/authtest"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
)

// deferTails returns a backend that runs at most allowed() deferrable calls of each submission.
func deferTails(t *testing.T, b Backend, allowed func() int) Backend {
	return interceptBackend{b, func(s *pool.Submission) {
		end, deferrable, allowed := len(s.Ops), 0, allowed()
		for i, op := range s.Ops {
			if op.Kind == store.OpCall && store.IsDeferrable(store.Payload(&op)) {
				if deferrable++; deferrable == allowed+1 {
					end = i
				}
			} else if deferrable > 0 {
				t.Errorf("the operation %+v follows a deferrable call", op)
			}
		}
		b.Submit(&pool.Submission{Ops: s.Ops[:end], Groups: s.Groups, Done: func(head *pool.Submission) {
			s.Results = head.Results
			for range s.Ops[end:] {
				s.Results = append(s.Results, store.Result{Code: store.CodeDeferred})
			}
			s.Done(s)
		}})
	}}
}

func three() int { return 3 }

// TestDeferredCalls checks that deferred scripts run exactly once, in order, and count once toward
// statistics and rate limits.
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
				add("MULTI\r\n"+strings.Repeat(incr, 5)+"EXEC\r\n",
					"+OK "+strings.Repeat("+QUEUED ", 5)+"*5 "+next()+next()+next()+next()+next())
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
		addr, s := startServer(t, portable, func(c *Config) { c.Backend, c.Limits = deferTails(t, c.Backend, three), limits })
		c := dial(t, addr)
		if got := roundTrip(t, c, send.String()); got != want.String() {
			t.Errorf("got %q\nwant %q", got, want.String())
		}
		if got := s.Stats().Commands; got != uint64(commands) {
			t.Errorf("got %d commands, want %d", got, commands)
		}
	})
}

// TestStalledBurstIsResubmitted checks that only progress gives a connection a new deadline and a
// new place in the queue.
func TestStalledBurstIsResubmitted(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		allowed, resubmitted := []int{0, 0, 1, 0, 1}, make(chan bool, 5)
		addr, _ := startServer(t, portable, func(c *Config) {
			deferring := deferTails(t, c.Backend, func() int { return allowed[len(resubmitted)-1] })
			c.Backend = interceptBackend{c.Backend, func(s *pool.Submission) {
				resubmitted <- s.Resubmitted
				deferring.Submit(s)
			}}
		})
		c := dial(t, addr)
		fmt.Fprint(c, strings.Repeat("EVAL return(1) 0\r\n", 2))
		if _, err := io.ReadFull(c, make([]byte, 8)); err != nil {
			t.Fatal(err)
		}
		for i, want := range []bool{false, true, true, false, true} {
			if got := <-resubmitted; got != want {
				t.Errorf("submission %d: got Resubmitted = %t, want %t", i, got, want)
			}
		}
	})
}

// TestDeferredCallsBeforePartialCommand checks that the parser forgets the incomplete command that
// follows deferred calls.
func TestDeferredCallsBeforePartialCommand(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		addr, _ := startServer(t, portable, func(c *Config) { c.Backend = deferTails(t, c.Backend, three) })
		c := dial(t, addr)
		fmt.Fprint(c, strings.Repeat("*3\r\n$4\r\nEVAL\r\n$8\r\nreturn 1\r\n$1\r\n0\r\n", 10)+"*2\r\n$4\r\nECHO\r\n$1\r\n")
		got := make([]byte, 40)
		if _, err := io.ReadFull(c, got); err != nil || string(got) != strings.Repeat(":1\r\n", 10) {
			t.Fatalf("got %q and error %v", got, err)
		}
		checkPipeline(t, c, "x", "$1 x")
	})
}

// randomPipeline returns about n commands. Most are calls, whose replies depend on all earlier writes.
func randomPipeline(r *rand.Rand, n int) (commands []string) {
	const mix = "return{redis.call('incrby','n',redis.call('incr','m')*ARGV[1]),#ARGV[2]}"
	sha := digestOf([]byte(mix))
	others := []string{
		"INCR m", "GET n", "SELECT 0", "SELECT 1", "HELLO 4", "AUTH x", "SMEMBERS s", "WATCH n",
		"MULTI", "EXEC", "EXEC", "DISCARD",
		"SCRIPT FLUSH", "SCRIPT LOAD " + mix, "SCRIPT KILL", "EVALSHA x 0", "EVAL syntax( 0",
		"EVAL redis.call('incr','m')error() 1 m", "",
	}
	for len(commands) < n {
		for range r.IntN(14) {
			prefix := []string{"", "", "QUIPU.ONCE k%d ", "QUIPU.ONCE k%d REPLAYED "}[r.IntN(4)]
			if prefix != "" {
				prefix = fmt.Sprintf(prefix, r.IntN(n/4))
			}
			call := []string{"EVAL " + mix, "EVALSHA " + string(sha[:])}[r.IntN(2)]
			commands = append(commands,
				fmt.Sprintf("%s%s 2 n m %d %s", prefix, call, r.IntN(2)+1, strings.Repeat("x", 1+r.IntN(9)/8*5000)))
		}
		commands = append(commands, others[r.IntN(len(others))])
	}
	for i, c := range commands {
		commands[i] += "\r\n"
		if words := strings.Fields(c); r.IntN(2) == 0 || strings.Contains(c, "'") { // an inline command would lose its quotes
			commands[i] = fmt.Sprintf("*%d\r\n", len(words))
			for _, w := range words {
				commands[i] += fmt.Sprintf("$%d\r\n%s\r\n", len(w), w)
			}
		}
	}
	return commands
}

// TestRandomDeferrals checks that neither deferrals nor the fragmentation of the input change any
// reply, even if the client closes its side of the connection while calls wait.
func TestRandomDeferrals(t *testing.T) {
	t.Parallel()
	forEachIOModel(t, func(t *testing.T, portable bool) {
		for seed := range uint64(10) {
			r, deferrals := rand.New(rand.NewPCG(seed, 0)), rand.New(rand.NewPCG(seed, 1))
			input := strings.Join(randomPipeline(r, 400), "") + []string{"", "*2\r\n$4\r\nEC", "*x\r\n"}[seed%3]
			run := func(configure func(*Config), maxWrite int) string {
				addr, _ := startServer(t, portable, configure)
				c := dial(t, addr)
				for rest := input; rest != ""; {
					n, err := io.WriteString(c, rest[:min(1+r.IntN(maxWrite), len(rest))])
					if rest = rest[n:]; err != nil {
						t.Fatal(err)
					}
				}
				c.(*net.TCPConn).CloseWrite()
				replies, err := io.ReadAll(c)
				if err != nil {
					t.Fatal(err)
				}
				return string(replies)
			}
			want := run(nil, len(input))
			got := run(func(c *Config) {
				c.Backend = deferTails(t, c.Backend, func() int { return deferrals.IntN(4) })
			}, 20<<seed)
			if got != want {
				t.Fatalf("seed %d: got %q\nwant %q", seed, got, want)
			}
		}
	})
}

// TestRepliesBeforeDeferredCalls checks that a client gets the earlier replies while its other calls wait.
func TestRepliesBeforeDeferredCalls(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		var received atomic.Bool
		allowed := 1
		addr, _ := startServer(t, portable, func(c *Config) {
			c.Backend = deferTails(t, c.Backend, func() (n int) {
				if n, allowed = allowed, 0; received.Load() {
					return 1
				}
				return n
			})
		})
		defer received.Store(true)
		c := dial(t, addr)
		fmt.Fprint(c, strings.Repeat("EVAL return(1) 0\r\n", 2))
		got := make([]byte, 4)
		if _, err := io.ReadFull(c, got); err != nil || string(got) != ":1\r\n" {
			t.Fatalf("got %q and error %v", got, err)
		}
	})
}

// TestRevocationWhileDeferred checks that the connection closes if a deferred command exceeds the
// limits of unauthenticated clients.
func TestRevocationWhileDeferred(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		tokens := authtest.New(t)
		addr, _ := startServer(t, portable, func(c *Config) {
			c.Auth, c.Backend = tokens.Guard, deferTails(t, c.Backend, func() int { tokens.Revoke("write-t"); return 0 })
		})
		c := dial(t, addr)
		checkPipeline(t, c, "AUTH "+tokens.Secret("write-t"), "+OK")
		fmt.Fprint(c, "*11\r\n$4\r\nEVAL\r\n$6\r\nreturn\r\n"+strings.Repeat("$1\r\n0\r\n", 9))
		const want = "-ERR Protocol error: unauthenticated multibulk length\r\n"
		if got, err := io.ReadAll(c); err != nil || string(got) != want {
			t.Errorf("got %q and error %v, want %q", got, err, want)
		}
	})
}
