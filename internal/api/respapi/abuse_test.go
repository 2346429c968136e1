package respapi

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/limit"
	"github.com/quipudb/quipu/internal/store"
)

// TestEndlessReads: clients that read without a pause leave room for others.
func TestEndlessReads(t *testing.T) {
	onBoth(t, func(t *testing.T, portable bool) {
		addr, _ := serve(t, portable, nil)
		other := dial(t, addr)
		talk(t, other, "INCR a")
		var greedy sync.WaitGroup
		defer greedy.Wait()
		for n := 1; n <= 64; n *= 4 {
			c := dial(t, addr)
			defer c.Close()
			greedy.Go(func() { io.Copy(io.Discard, c) })
			greedy.Go(func() {
				send := []byte(strings.Repeat("EXISTS"+strings.Repeat(" a", n)+"\r\n", 100_000/n))
				for {
					if _, err := c.Write(send); err != nil {
						return
					}
				}
			})
		}
		for range 10 {
			other.SetDeadline(time.Now().Add(time.Minute))
			if got := talk(t, other, "GET a"); got != "$1 1 " {
				t.Errorf("beside them: %q", got)
			}
		}
	})
}

// TestLastAnswers: what was answered arrives, though the client had sent more
// when the server ended the connection.
func TestLastAnswers(t *testing.T) {
	onBoth(t, func(t *testing.T, portable bool) {
		const answers = 100
		text := strings.Repeat("x", 10_000)
		more := strings.Repeat("PING\r\n", 100_000)
		for _, end := range []struct{ name, send, last string }{
			{"quit", "QUIT\r\n", "+OK\r\n"},
			{"protocol error", "*1\r\nX\r\n", "-ERR Protocol error: expected '$', got 'X'\r\n"},
		} {
			addr, _ := serve(t, portable, nil)
			c := dial(t, addr)
			c.(*net.TCPConn).SetReadBuffer(64 << 10) // so that answers wait on the server's side
			sent := make(chan struct{})
			go func() {
				defer close(sent)
				io.WriteString(c, strings.Repeat("ECHO "+text+"\r\n", answers)+end.send)
				io.WriteString(c, more)
			}()
			want := answers*(len(text)+len("$10000\r\n\r\n")) + len(end.last)
			got, err := io.ReadAll(c)
			<-sent
			if len(got) != want || !strings.HasSuffix(string(got), end.last) {
				t.Errorf("%s: %d bytes of %d came, then %v", end.name, len(got), want, err)
			}
		}
	})
}

// TestShared: a command that fits into a log entry is not refused for what was
// sent before it, whichever way its size comes about.
func TestShared(t *testing.T) {
	key := strings.Repeat("k", 500)
	members := func(n int) string {
		var b strings.Builder
		for i := range n {
			fmt.Fprintf(&b, " %d", i)
		}
		return b.String()
	}
	onBoth(t, func(t *testing.T, portable bool) {
		addr, _ := serve(t, portable, nil)
		for _, row := range []struct{ name, one string }{
			{"many members of a long key", "SADD " + key + members(7000) + "\r\n"},
			{"many members under a request id", "QUIPU.ONCE id SADD " + key + members(6000) + "\r\n"},
			{"a transaction", "MULTI\r\nSADD " + key + members(7000) + "\r\nEXEC\r\n"},
		} {
			if got := talk(t, dial(t, addr), strings.Repeat("SADD "+key+members(1500)+"\r\n"+row.one, 5)); strings.Contains(got, "-") {
				t.Errorf("%s: %.200q", row.name, got)
			}
		}
	})
}

// TestSharedEntry: what one burst holds fits into a log entry where each of its commands, or
// transactions, does.
func TestSharedEntry(t *testing.T) {
	_, server := serve(t, true, nil)
	long := strings.Repeat("n", quipu.MaxNameBytes)
	sadd := func(key string, members int) string { return "SADD " + key + strings.Repeat(" m", members) + "\r\n" }
	watch := make([]store.Watch, maxWatches)
	for i := range watch {
		watch[i] = store.Watch{Tenant: long, Name: long}
	}
	for _, row := range []struct {
		name, tenant, one string
		watches           []store.Watch
	}{
		{"many members of a long key", quipu.DefaultTenant, sadd(long, 7000), nil},
		{"many members in a long tenant", long, sadd("s", 7000), nil},
		{"a transaction on a long key", quipu.DefaultTenant, "MULTI\r\n" + sadd(long, 7000) + "EXEC\r\n", nil},
		{"a transaction in a long tenant", long, "MULTI\r\n" + strings.Repeat("INCR c\r\n", 7000) + "EXEC\r\n", nil},
		{"a transaction with watches", long, "MULTI\r\n" + sadd(long, 2100) + "EXEC\r\n", watch},
	} {
		s := server.newSession(1, "")
		s.tenant, s.watches = row.tenant, row.watches
		for buf := []byte(sadd(long, 900) + row.one); len(buf) > 0; {
			n, _, _, err := s.gather(buf)
			if err != nil {
				t.Fatal(err)
			}
			buf = buf[n:]
			bytes := 0
			for i := range s.sub.Ops {
				bytes += store.EncodedBound(&s.sub.Ops[i])
			}
			for i := range s.sub.Groups {
				bytes += store.GroupBound(&s.sub.Groups[i])
			}
			if bytes > limit.EntryBytes-4<<10 { // the node's own figures go with it
				t.Errorf("%s: %d operations take %d bytes", row.name, len(s.sub.Ops), bytes)
			}
		}
	}
}

// TestMemory: a client can't make the node keep or write much more than it
// sends.
func TestMemory(t *testing.T) {
	onBoth(t, func(t *testing.T, portable bool) {
		addr, _ := serve(t, portable, nil)
		long := strings.Repeat("n", 513)
		for _, row := range []struct{ send, want string }{
			{"CLIENT SETNAME " + long[1:] + "\r\nCLIENT GETNAME", "+OK $512 " + long[1:] + " "},
			{"CLIENT SETNAME " + long, "-ERR Client names have at most 512 bytes "},
			{"HELLO 2 SETNAME " + long, "-ERR Client names have at most 512 bytes "},
			{"HELLO 2 SETNAME \"a b\"", "-ERR Client names cannot contain spaces, newlines or special characters. "},
		} {
			if got := talk(t, dial(t, addr), row.send); got != row.want {
				t.Errorf("%.40s: %.200q", row.send, got)
			}
		}
		echo := "ECHO " + strings.Repeat("x", 60_000) + "\r\n"
		fit := limit.MultiBytes / (len("ECHO") + 60_000 + 2*argOverhead)
		got := talk(t, dial(t, addr), "MULTI\r\n"+strings.Repeat(echo, fit+2)+"EXEC")
		want := "+OK " + strings.Repeat("+QUEUED ", fit) + "-ERR MULTI holds at most 16 MiB of commands "
		if !strings.HasPrefix(got, want) || !strings.HasSuffix(got, "-EXECABORT Transaction discarded because of previous errors. ") {
			t.Errorf("MULTI of %d commands: %d bytes that end in %.200q", fit+2, len(got), got[max(0, len(got)-200):])
		}
	})
}

// TestWatchLimit: a refused WATCH leaves the keys watched before it watched.
func TestWatchLimit(t *testing.T) {
	onBoth(t, func(t *testing.T, portable bool) {
		addr, _ := serve(t, portable, nil)
		got := talk(t, dial(t, addr), "SET a 1\r\nWATCH a"+strings.Repeat(" b", maxWatches-1)+"\r\nWATCH c\r\nINCR a\r\nMULTI\r\nINCR a\r\nEXEC\r\nGET a")
		if want := "+OK +OK -ERR too many keys are watched: at most 1000 :2 +OK +QUEUED *-1 $1 2 "; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

// TestFromBrowser: a web page can make a browser post commands here. None runs.
func TestFromBrowser(t *testing.T) {
	onBoth(t, func(t *testing.T, portable bool) {
		addr, _ := serve(t, portable, nil)
		talk(t, dial(t, addr), "SET a 1")
		for _, head := range []string{"POST / HTTP/1.1\r\n", "PUT / HTTP/1.1\r\nHost: 127.0.0.1:6380\r\n"} {
			c := dial(t, addr)
			io.WriteString(c, head+"\r\nFLUSHALL\r\n")
			if rest, err := io.ReadAll(c); err != nil || strings.Contains(string(rest), "+OK") {
				t.Errorf("%q: %q, %v", head, rest, err)
			}
		}
		if got := talk(t, dial(t, addr), "GET a"); got != "$1 1 " {
			t.Errorf("after it: %q", got)
		}
	})
}

// fullListener fails as a process without a free descriptor does, at first.
type fullListener struct {
	net.Listener
	failures atomic.Int32
}

func (l *fullListener) Accept() (net.Conn, error) {
	if l.failures.Add(-1) >= 0 {
		return nil, &net.OpError{Op: "accept", Err: os.NewSyscallError("accept4", syscall.EMFILE)}
	}
	return l.Listener.Accept()
}

// TestNoDescriptor: serving goes on when the process had no descriptor for a
// connection.
func TestNoDescriptor(t *testing.T) {
	_, s := serve(t, false, nil)
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := &fullListener{Listener: inner}
	l.failures.Store(2)
	second, err := New(s.cfg)
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- second.Serve(l) }()
	if got := talk(t, dial(t, inner.Addr().String()), "INCR a"); got != ":1 " {
		t.Errorf("got %q", got)
	}
	second.Shutdown(context.Background())
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

// stuckBackend is a store that has no leader: its reads wait.
type stuckBackend struct{ Backend }

func (stuckBackend) TryRead([]quipu.Op, []quipu.Result) bool { return false }
func (stuckBackend) Read(ctx context.Context, _ []quipu.Op, _ []quipu.Result) error {
	<-ctx.Done()
	return ctx.Err()
}
func (stuckBackend) WhenCurrent(within time.Duration, done func(error)) {
	time.AfterFunc(within, func() { done(context.DeadlineExceeded) })
}
func (stuckBackend) List(ctx context.Context, _ store.ListRequest) (store.ListPage, error) {
	<-ctx.Done()
	return store.ListPage{}, ctx.Err()
}

// TestReadDeadline: no read waits for ever.
func TestReadDeadline(t *testing.T) {
	onBoth(t, func(t *testing.T, portable bool) {
		addr, _ := serve(t, portable, func(c *Config) { c.Backend, c.Deadline = stuckBackend{c.Backend}, 10*time.Millisecond })
		for _, send := range []string{"GET a", "KEYS *", "SCAN 0", "WATCH a", "SMEMBERS s"} {
			if got := talk(t, dial(t, addr), send); !strings.HasPrefix(got, "-TRYAGAIN the deadline passed") {
				t.Errorf("%s: %q", send, got)
			}
		}
	})
}

// TestEndlessWrites: a client that sends writes without a pause leaves others their turn.
func TestEndlessWrites(t *testing.T) {
	onBoth(t, func(t *testing.T, portable bool) {
		addr, _ := serve(t, portable, nil)
		greedy := dial(t, addr)
		var streams sync.WaitGroup
		stop := make(chan struct{})
		streams.Go(func() {
			send := []byte(strings.Repeat("INCR a\r\n", 8<<10))
			for {
				select {
				case <-stop:
					greedy.(*net.TCPConn).CloseWrite()
					return
				default:
					greedy.Write(send)
				}
			}
		})
		streams.Go(func() { io.Copy(io.Discard, greedy) })
		for range 100 {
			talk(t, dial(t, addr), "INCR b")
		}
		close(stop)
		streams.Wait()
	})
}
