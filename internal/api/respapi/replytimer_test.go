package respapi

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/memstore"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// startFaultyServer is like startServer, with a store that calls fault for each batch.
func startFaultyServer(
	t *testing.T, portable bool, fault func() memstore.Fault, options ...func(*Config),
) (string, *Server) {
	t.Helper()
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{
		Evaluator: newTestEvaluator(), Fault: func(*store.Batch) memstore.Fault { return fault() },
	})})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Close)
	return startServer(t, portable, func(cfg *Config) {
		cfg.Backend = p
		for _, option := range options {
			option(cfg)
		}
	})
}

// incrementInPipeline sends n INCRs in one pipeline, and returns how many succeeded and how many may have been applied.
func incrementInPipeline(ctx context.Context, client *redis.Client, n int) (applied, unknown int, err error) {
	pipeline := client.Pipeline()
	for range n {
		pipeline.Incr(ctx, "n")
	}
	commands, _ := pipeline.Exec(ctx)
	for _, c := range commands {
		switch {
		case c.Err() == nil:
			applied++
		case redis.HasErrorPrefix(c.Err(), "UNKNOWN"):
			unknown++
		case !redis.HasErrorPrefix(c.Err(), "BUSY"):
			err = c.Err()
		}
	}
	return applied, unknown, err
}

// TestGoRedisPipelineWithFailure checks that go-redis does not resend a pipeline whose first burst is rejected.
func TestGoRedisPipelineWithFailure(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		var batches atomic.Int64
		addr, _ := startFaultyServer(t, portable, func() memstore.Fault {
			if batches.Add(1) == 1 {
				return memstore.FailBefore
			}
			return memstore.NoFault
		})
		client := redis.NewClient(&redis.Options{Addr: addr})
		defer client.Close()
		const n = 20_000
		applied, unknown, err := incrementInPipeline(t.Context(), client, n)
		counted, _ := client.Get(t.Context(), "n").Int()
		if err != nil || unknown > 0 || applied == 0 || applied == n || counted != applied {
			t.Errorf("counted %d, with %d applied, %d unknown and error %v; want a part applied once",
				counted, applied, unknown, err)
		}
	})
}

// TestRepliesWhileStoreHangs checks that single commands and long pipelines all get their replies while a commit
// blocks the goroutine that submitted it. The store resumes only afterward.
func TestRepliesWhileStoreHangs(t *testing.T) {
	t.Parallel()
	forEachIOModel(t, func(t *testing.T, portable bool) {
		t.Parallel()
		hung, resume := context.WithCancel(t.Context())
		defer resume()
		var batches atomic.Int64
		addr, _ := startFaultyServer(t, portable, func() memstore.Fault {
			if batches.Add(1) > 1 {
				<-hung.Done()
			}
			return memstore.NoFault
		})
		// The long pipeline has dozens of bursts, so it runs into this timeout if each of them waits.
		client := redis.NewClient(&redis.Options{Addr: addr, ReadTimeout: 5 * defaultReplyTimeout})
		defer client.Close()
		var wg sync.WaitGroup
		var applied, unknown atomic.Int64
		for _, n := range []int{1, 1, 10, 100_000} {
			wg.Go(func() {
				a, u, err := incrementInPipeline(t.Context(), client, n)
				if err != nil {
					t.Errorf("pipeline of %d: %v", n, err)
				}
				applied.Add(int64(a))
				unknown.Add(int64(u))
			})
		}
		wg.Wait()
		resume()
		counted, err := client.Incr(t.Context(), "n").Result()
		if want := applied.Load() + unknown.Load() + 1; err != nil || counted != want || unknown.Load() == 0 {
			t.Errorf("counted %d, %v; want %d, of which %d are unknown", counted, err, want, unknown.Load())
		}
	})
}

// TestSlowPipelineWithTLS checks that a pipeline shares one timeout, although each read returns only one TLS record.
func TestSlowPipelineWithTLS(t *testing.T) {
	t.Parallel()
	const n = 10_000
	_, _, dialTLS := startTLSServer(t, func(cfg *Config) {
		backend := cfg.Backend
		cfg.Backend = interceptBackend{backend, func(sub *pool.Submission) {
			time.Sleep(2 * slowBurst)
			backend.Submit(sub)
		}}
	})
	c := dialTLS()
	for range n / 100 {
		io.WriteString(c, strings.Repeat("INCR n\r\n", 100))
	}
	replies := bufio.NewScanner(c)
	for i := 0; i < n && replies.Scan(); i++ {
		if strings.HasPrefix(replies.Text(), "-BUSY") {
			return
		}
	}
	t.Errorf("got the last reply %q and error %v, want BUSY", replies.Text(), replies.Err())
}

// TestWriteAfterDisconnect checks that a client can write until it has read the end of the connection. If a write
// failed, ioredis and Lettuce would resend the commands whose replies they have not read yet.
func TestWriteAfterDisconnect(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		addr, s := startServer(t, portable, nil)
		c := dial(t, addr)
		roundTrip(t, c, "INCR n")
		start := time.Now()
		s.Disconnect(time.Hour)
		if _, err := io.ReadAll(c); err != nil {
			t.Fatal(err)
		}
		poll.Until(t, "a write to fail", func() bool {
			_, err := io.WriteString(c, "INCR n\r\n")
			return err != nil
		})
		if elapsed := time.Since(start); elapsed < halfCloseTimeout {
			t.Errorf("a write failed after %v, want at least %v", elapsed, halfCloseTimeout)
		}
	})
}

// TestGoRedisPipelineOnSlowStore checks a pipeline that would outlast the client's timeout, although each of its
// commits is too fast to be taken for a stall.
func TestGoRedisPipelineOnSlowStore(t *testing.T) {
	t.Parallel()
	addr, _ := startFaultyServer(t, false /* portable */, func() memstore.Fault {
		time.Sleep(slowBurst / 2)
		return memstore.NoFault
	})
	client := redis.NewClient(&redis.Options{Addr: addr, ReadTimeout: time.Minute})
	defer client.Close()
	const n = 100_000 // over 30 commits
	applied, unknown, err := incrementInPipeline(t.Context(), client, n)
	counted, _ := client.Get(t.Context(), "n").Int()
	if err != nil || applied+unknown == n || counted < applied || counted > applied+unknown {
		t.Errorf("counted %d, with %d applied, %d unknown and error %v; want the end of the pipeline rejected",
			counted, applied, unknown, err)
	}
}

// TestDeadlinesOfWrites checks which bursts get the short deadline.
func TestDeadlinesOfWrites(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		timeouts := make(chan time.Duration, 1)
		addr, s := startServer(t, portable, func(cfg *Config) {
			backend := cfg.Backend
			cfg.Deadline = time.Hour
			cfg.Backend = interceptBackend{backend, func(sub *pool.Submission) {
				timeouts <- time.Until(sub.Deadline)
				backend.Submit(sub)
			}}
		})
		c := dial(t, addr)
		expect := func(commands string, above, atMost time.Duration) {
			t.Helper()
			roundTrip(t, c, commands)
			if got := <-timeouts; got <= above || got > atMost {
				t.Errorf("%q: got a timeout of %v, want more than %v and at most %v", commands, got, above, atMost)
			}
		}
		const anyTime = -time.Hour
		expect("INCR a", anyTime, defaultReplyTimeout)
		expect("QUIPU.ONCE 1 INCR a", defaultReplyTimeout, time.Hour)
		expect("QUIPU.ONCE 2 INCR a\r\nSET b 1", anyTime, defaultReplyTimeout)
		expect("MULTI\r\nINCR a\r\nEXEC", anyTime, defaultReplyTimeout)
		expect(`EVAL "return 1" 0`, anyTime, defaultReplyTimeout)
		s.ExpectDisconnect(time.Now())
		expect("INCR a", anyTime, minBurstTimeout)
	})
}

func TestReplyTimer(t *testing.T) {
	const ms = time.Millisecond
	type burst struct {
		emptied bool          // the read that preceded the burst emptied the socket
		write   bool          // the burst has a write without an ID
		takes   time.Duration // how long it runs
		timeout time.Duration // the time that it should get, or 0 if it should be rejected
	}
	for name, bursts := range map[string][]burst{
		"one pipeline shares the time": {
			{false, true, 1000 * ms, 2800 * ms}, {false, false, 1800 * ms, 1800 * ms},
			{true, true, 0, 0}, {true, true, 0, 0},
		},
		"a slow read uses up the time of a later write": {
			{false, false, 4000 * ms, time.Hour}, {true, true, 0, 0},
		},
		"a client that keeps sending waits only for the burst before its own": {
			{true, true, 900 * ms, 2800 * ms}, {true, true, 900 * ms, 1900 * ms},
			{true, true, 900 * ms, 1900 * ms}, {true, true, 900 * ms, 1900 * ms},
		},
		"fast bursts count up to a limit": {
			{false, true, 200 * ms, 2800 * ms}, {false, true, 200 * ms, 2600 * ms}, {false, true, 200 * ms, 2400 * ms},
			{false, true, 200 * ms, 2200 * ms}, {false, true, 200 * ms, 2000 * ms}, {false, true, 200 * ms, 1800 * ms},
			{true, true, 200 * ms, 1800 * ms}, {true, true, 200 * ms, 2800 * ms}, {true, true, 0, 2800 * ms},
		},
		"a stream earns the time back": {
			{false, true, 2800 * ms, 2800 * ms}, {false, true, 200 * ms, 0},
			{false, true, 100 * ms, 200 * ms}, {false, true, 0, 300 * ms},
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			timer := replyTimer{replyTimeout: defaultReplyTimeout}
			for i, b := range bursts {
				timer.received(b.emptied)
				timer.start(time.Now(), b.write, time.Time{})
				got := timer.timeout(time.Hour)
				if timer.expired() {
					got = 0
				}
				if got != b.timeout {
					t.Errorf("%s: burst %d got %v, want %v", name, i, got, b.timeout)
				}
				time.Sleep(b.takes)
				timer.stop()
			}
		})
	}
}

// TestDisconnectEndsPipeline checks that go-redis does not resend a pipeline of which the server has read only a part.
func TestDisconnectEndsPipeline(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		var server atomic.Pointer[Server]
		var once sync.Once
		addr, s := startFaultyServer(t, portable, func() memstore.Fault {
			once.Do(func() { server.Load().Disconnect(time.Hour) })
			return memstore.NoFault
		})
		server.Store(s)
		client := redis.NewClient(&redis.Options{Addr: addr})
		defer client.Close()
		const n = 500 // more than the first reads of a connection
		applied, _, err := incrementInPipeline(t.Context(), client, n)
		counted, getErr := client.Get(t.Context(), "n").Int()
		if err := errors.Join(err, getErr); err != nil || applied != n || counted != n {
			t.Errorf("counted %d, with %d applied and error %v; want %d", counted, applied, err, n)
		}
		if got := s.Stats().Accepted; got != 2 {
			t.Errorf("got %d connections, want 2", got)
		}
	})
}

// longDrain gives even a busy machine the time to reject the rest of a pipeline.
const longDrain = 5 * defaultDrainTimeout

// TestDisconnectOnSlowStore checks that go-redis does not resend a pipeline that would outlast its drain.
func TestDisconnectOnSlowStore(t *testing.T) {
	t.Parallel()
	for _, commitTime := range []time.Duration{longDrain / 8, longDrain + longDrain/10} {
		t.Run(commitTime.String(), func(t *testing.T) { testDisconnectOnSlowStore(t, commitTime) })
	}
}

func testDisconnectOnSlowStore(t *testing.T, commitTime time.Duration) {
	t.Parallel()
	forEachIOModel(t, func(t *testing.T, portable bool) {
		var server atomic.Pointer[Server]
		var once sync.Once
		addr, s := startFaultyServer(t, portable, func() memstore.Fault {
			once.Do(func() { server.Load().Disconnect(time.Hour) })
			time.Sleep(commitTime)
			return memstore.NoFault
		}, withoutDeadlines, func(cfg *Config) { cfg.DrainTimeout = longDrain })
		server.Store(s)
		client := redis.NewClient(&redis.Options{Addr: addr, ReadTimeout: time.Minute})
		defer client.Close()
		applied, unknown, err := incrementInPipeline(t.Context(), client, 20_000)
		if got := s.Stats().Accepted; got != 1 {
			t.Errorf("the pipeline was sent on %d connections, want 1", got)
		}
		counted, getErr := client.Get(t.Context(), "n").Int()
		if err := errors.Join(err, getErr); err != nil || counted < applied || counted > applied+unknown {
			t.Errorf("counted %d, with %d applied, %d unknown and error %v", counted, applied, unknown, err)
		}
	})
}

// TestDisconnectAwaitsPause checks that a pipeline may continue after its first part has been answered.
func TestDisconnectAwaitsPause(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		addr, s := startServer(t, portable, nil)
		c := dial(t, addr)
		start := time.Now()
		roundTrip(t, c, "INCR n")
		s.Disconnect(time.Hour)
		const drainGap = defaultDrainTimeout / 10
		if _, err := io.ReadAll(c); err != nil || time.Since(start) < drainGap {
			t.Errorf("closed after %v with error %v, want at least %v", time.Since(start), err, drainGap)
		}
	})
}

// TestDjangoIncrementErrors checks the replies to the script of django-redis. e2e/clients runs the real client.
func TestDjangoIncrementErrors(t *testing.T) {
	script := "\n" + string(djangoIncrement)
	eval := fmt.Sprintf("*5\r\n$4\r\nEVAL\r\n$%d\r\n%s\r\n$1\r\n1\r\n$1\r\nn\r\n$1\r\n2\r\n", len(script), script)
	var fault atomic.Int64
	addr, _ := startFaultyServer(t, false /* portable */, func() memstore.Fault { return memstore.Fault(fault.Load()) })
	c := dial(t, addr)
	for _, row := range []struct {
		fault      memstore.Fault
		send, want string
	}{
		{memstore.NoFault, eval, ":2\r\n"},
		{memstore.FailBefore, eval, "-LOADING BUSY the node is not ready"},
		{memstore.LoseResult, eval, "?UNKNOWN the command may have been applied"},
		{memstore.FailBefore, eval + eval, "-BUSY "}, // a client may resend a pipeline after LOADING
		{memstore.NoFault, "SET n 9223372036854775807\r\n", "+OK"},
		{memstore.NoFault, eval, "-LOADING ERR increment or decrement would overflow"},
	} {
		fault.Store(int64(row.fault))
		fmt.Fprint(c, row.send)
		buf := make([]byte, 1024)
		n, err := c.Read(buf)
		if got := string(buf[:n]); err != nil || !strings.HasPrefix(got, row.want) {
			t.Errorf("with fault %d: got %q, %v; want %q", row.fault, got, err, row.want)
		}
	}
}
