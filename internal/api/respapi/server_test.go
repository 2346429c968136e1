package respapi

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/quipudb/quipu/internal/pool"
	"github.com/quipudb/quipu/internal/testutil/memstore"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// interceptBackend passes every submission to submit instead of the embedded Backend.
type interceptBackend struct {
	Backend
	submit func(*pool.Submission)
}

func (b interceptBackend) Submit(s *pool.Submission) { b.submit(s) }

func (b interceptBackend) SubmitAll(ss []*pool.Submission) {
	for _, s := range ss {
		b.submit(s)
	}
}

// startServer runs a server with an in-memory store on a loopback port until the test ends. If
// configure is not nil, it can modify the configuration first.
func startServer(t testing.TB, portable bool, configure func(*Config)) (addr string, s *Server) {
	t.Helper()
	p, err := pool.New(pool.Config{Store: memstore.New(memstore.Config{Evaluator: newTestEvaluator()})})
	if err != nil {
		t.Fatal(err)
	}
	cfg := Config{Backend: p, AllowFlush: func() bool { return true }, Portable: portable}
	if configure != nil {
		configure(&cfg)
	}
	s, err = New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	serveErr := make(chan error, 1)
	go func() { serveErr <- s.Serve(l) }()
	t.Cleanup(func() {
		if err := s.Shutdown(context.Background()); err != nil {
			t.Error(err)
		}
		if err := <-serveErr; err != nil {
			t.Error(err)
		}
		p.Close()
		poll.Until(t, "all memory to be released", func() bool {
			stats := s.cfg.Memory.Stats()
			return stats.Connections.Used == 0 && stats.Large.Used == 0 && stats.Waiting == 0
		})
	})
	return l.Addr().String(), s
}

// forEachIOModel runs test with the event loop and with a goroutine per connection.
func forEachIOModel(t *testing.T, test func(t *testing.T, portable bool)) {
	t.Run("loop", func(t *testing.T) { test(t, false) })
	t.Run("portable", func(t *testing.T) { test(t, true) })
}

func dial(t testing.TB, addr string) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(time.Minute))
	return c
}

// roundTrip sends inline commands and returns their raw replies, with each CRLF replaced by a space.
// It detects the end of the replies by appending an ECHO command.
func roundTrip(t testing.TB, c net.Conn, lines string) string {
	t.Helper()
	if _, err := io.WriteString(c, lines+"\r\nECHO --end--\r\n"); err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	buf := make([]byte, 4096)
	for !strings.HasSuffix(out.String(), "$7\r\n--end--\r\n") {
		n, err := c.Read(buf)
		out.Write(buf[:n])
		if err != nil {
			t.Fatalf("read failed after %q: %v", out.String(), err)
		}
	}
	return strings.ReplaceAll(strings.TrimSuffix(out.String(), "$7\r\n--end--\r\n"), "\r\n", " ")
}

// TestCommands checks the replies to short pipelines, each of which starts with an empty database.
func TestCommands(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		addr, _ := startServer(t, portable, nil)
		for _, row := range []struct{ send, want string }{
			{"INCR a\r\nGET a\r\nINCR a", ":1 $1 1 :2 "},
			{"SET a 5\r\nINCRBY a 10\r\nDECRBY a 3\r\nDECR a\r\nGET a", "+OK :15 :12 :11 $2 11 "},
			{"SET a x", "-" + errNotNumber + " "},
			{"SET a 1 NX\r\nSET a 2 NX\r\nSET a 3 XX GET\r\nGET a", "+OK $-1 $1 1 $1 3 "},
			{"SET a 1 EX 100\r\nTTL a\r\nPERSIST a\r\nTTL a\r\nTTL none", "+OK :100 :1 :-1 :-2 "},
			{"SET a 1 EX 0", "-ERR invalid expire time in 'set' command "},
			{"SETNX a 1\r\nSETNX a 2\r\nGETSET a 3\r\nGETDEL a\r\nGET a", ":1 :0 $1 1 $1 3 $-1 "},
			{
				"MSET a 1 b 2\r\nMGET a b c\r\nMSETNX c 1 a 1\r\nMSETNX c 1 d 1\r\nEXISTS a b c d e",
				"+OK *3 $1 1 $1 2 $-1 :0 :1 :4 ",
			},
			{
				"SADD s x y x\r\nSCARD s\r\nSISMEMBER s x\r\nSMISMEMBER s x z\r\nSREM s x y\r\nEXISTS s",
				":2 :2 :1 *2 :1 :0 :2 :0 ",
			},
			{
				"SADD s x\r\nINCR s\r\nTYPE s\r\nGET s\r\nSET s 1\r\nTYPE s",
				":1 -WRONGTYPE Operation against a key holding the wrong kind of value +set " +
					"-WRONGTYPE Operation against a key holding the wrong kind of value +OK +string ",
			},
			{
				"SET a 9223372036854775807\r\nINCR a\r\nGET a",
				"+OK -ERR increment or decrement would overflow $19 9223372036854775807 ",
			},
			{
				"MULTI\r\nINCR a\r\nSET b x\r\nGET a\r\nEXEC",
				"+OK +QUEUED +QUEUED +QUEUED *3 :1 -" + errNotNumber + " $1 1 ",
			},
			{
				"MULTI\r\nINCR\r\nEXEC",
				"+OK -ERR wrong number of arguments for 'incr' command " +
					"-EXECABORT Transaction discarded because of previous errors. ",
			},
			{
				"EXEC\r\nDISCARD\r\nMULTI\r\nMULTI\r\nDISCARD",
				"-ERR EXEC without MULTI -ERR DISCARD without MULTI +OK -ERR MULTI calls can not be nested +OK ",
			},
			{"SET w 1\r\nWATCH w v\r\nSET w 2\r\nMULTI\r\nINCR w\r\nEXEC\r\nGET w", "+OK +OK +OK +OK +QUEUED *-1 $1 2 "},
			{"SET w 1\r\nWATCH w v\r\nMULTI\r\nINCR w\r\nEXEC\r\nGET w", "+OK +OK +OK +QUEUED *1 :2 $1 2 "},
			// SELECT in a transaction takes effect only if the transaction is executed.
			{
				"WATCH w\r\nINCR w\r\nMULTI\r\nSELECT 1\r\nEXEC\r\nINCR here\r\nSELECT 0\r\nGET here",
				"+OK :1 +OK +QUEUED *-1 :1 +OK $1 1 ",
			},
			{
				"WATCH w\r\nMULTI\r\nSELECT 1\r\nEXEC\r\nINCR there\r\nSELECT 0\r\nGET there", "+OK +OK +QUEUED *1 +OK :1 +OK $-1 ",
			},
			{
				"WATCH w\r\nMULTI\r\nSELECT 1\r\nMSETNX a 1\r\nEXEC\r\nINCR here\r\nSELECT 0\r\nGET here",
				"+OK +OK +QUEUED +QUEUED -ERR MSETNX is not supported in MULTI after WATCH :1 +OK $1 1 ",
			},
			{
				"INCREX a BYINT 5 UBOUND 7\r\nINCREX a BYINT 5 UBOUND 7\r\nINCREX a BYINT 5 UBOUND 7 SATURATE",
				"*2 :5 :5 *2 :5 :0 *2 :7 :2 ",
			},
			{
				"QUIPU.ONCE k1 INCR a\r\nQUIPU.ONCE k1 INCR a\r\nQUIPU.ONCE k1 REPLAYED INCR a\r\n" +
					"QUIPU.ONCE k1 INCRBY a 2\r\nGET a",
				":1 :1 *2 :1 :1 -IDREUSED the request ID was already used for a different operation on this key $1 1 ",
			},
			{"QUIPU.ONCE k1 GET a", "-ERR QUIPU.ONCE requires a write command, not 'get' "},
			{"MSET k1 1 k2 2 x 3\r\nDBSIZE\r\nSCAN 0 MATCH k* COUNT 100\r\nKEYS x*", "+OK :3 *2 $1 0 *2 $2 k1 $2 k2 *1 $1 x "},
			{"SELECT _node\r\nINCR a\r\nSELECT 0", "+OK -ERR tenants whose names begin with _ are read-only +OK "},
			{"HELLO 3 SETNAME", "-ERR Syntax error in HELLO option 'SETNAME' "},
			{"FOO a b", "-ERR unknown command 'FOO', with args beginning with: 'a' 'b'  "},
			{
				"EXPIRE a 10\r\nINCR a\r\nEXPIRE a 10 NX\r\nEXPIRE a 5 GT\r\nEXPIRE a 20 GT\r\nEXPIRE a -1\r\nEXISTS a",
				":0 :1 :1 :0 :1 :1 :0 ",
			},
		} {
			c := dial(t, addr)
			if got := roundTrip(t, c, "FLUSHALL\r\n"+row.send); got != "+OK "+row.want {
				t.Errorf("sent %q\n got %q\nwant %q", row.send, got, "+OK "+row.want)
			}
		}
	})
}

// TestFragmentedInput checks that replies do not depend on how the input is split into writes.
func TestFragmentedInput(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		addr, _ := startServer(t, portable, nil)
		const send = "*2\r\n$4\r\nINCR\r\n$1\r\na\r\nINCR a\r\n*3\r\n$4\r\nSADD\r\n$1\r\ns\r\n" +
			"$2\r\n\xc3\xa9\r\n*1\r\n$4\r\nPING\r\n"
		for _, size := range []int{1, 2, 3, 7, 1000} {
			c := dial(t, addr)
			roundTrip(t, c, "FLUSHALL")
			for i := 0; i < len(send); i += size {
				io.WriteString(c, send[i:min(i+size, len(send))])
			}
			if got, want := roundTrip(t, c, ""), ":1 :2 :1 +PONG "; got != want {
				t.Fatalf("in chunks of %d: got %q, want %q", size, got, want)
			}
		}
	})
}

// TestProtocolErrors checks that malformed input gets Redis's error text and closes the connection.
func TestProtocolErrors(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		addr, s := startServer(t, portable, nil)
		for _, row := range []struct{ send, want string }{
			{"*1\r\n$-1\r\n", "-ERR Protocol error: invalid bulk length\r\n"},
			{"*x\r\n", "-ERR Protocol error: invalid multibulk length\r\n"},
			{"*1\r\n:1\r\n", "-ERR Protocol error: expected '$', got ':'\r\n"},
			{"*99999999999\r\n", "-ERR Protocol error: invalid multibulk length\r\n"},
			{"GET \"a\r\n", "-ERR Protocol error: unbalanced quotes in request\r\n"},
			{"PING\r\n*1\r\n$x\r\n", "+PONG\r\n-ERR Protocol error: invalid bulk length\r\n"},
		} {
			c := dial(t, addr)
			io.WriteString(c, row.send)
			got, err := io.ReadAll(c)
			if err != nil || string(got) != row.want {
				t.Errorf("sent %q: got %q, %v; want %q", row.send, got, err, row.want)
			}
		}
		if got := s.Stats().Errors; got != 6 {
			t.Errorf("Stats().Errors: got %d, want 6", got)
		}
	})
}

// TestLongPipeline checks that every command in a pipeline of about 10 MB gets a reply.
func TestLongPipeline(t *testing.T) {
	t.Parallel()
	forEachIOModel(t, func(t *testing.T, portable bool) {
		addr, _ := startServer(t, portable, nil)
		c := dial(t, addr)
		const n = 300_000
		go func() {
			w := bufio.NewWriter(c)
			for range n {
				io.WriteString(w, "*2\r\n$4\r\nINCR\r\n$10\r\nabcdefghij\r\n")
			}
			w.Flush()
		}()
		r := bufio.NewReader(c)
		var last string
		for range n {
			line, err := r.ReadString('\n')
			if err != nil {
				t.Fatal(err)
			}
			last = line
		}
		if last != ":300000\r\n" {
			t.Fatalf("last reply: got %q, want %d", last, n)
		}
	})
}

// TestConcurrent checks that counts are exact when many connections pipeline a mix of increments,
// reads and barrier commands.
func TestConcurrent(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		addr, _ := startServer(t, portable, nil)
		const conns, rounds, hotIncrs = 40, 50, 14
		var wg sync.WaitGroup
		for i := range conns {
			c := dial(t, addr)
			wg.Go(func() {
				send := strings.Repeat("INCR hot\r\n", hotIncrs) + fmt.Sprintf("GET own%d\r\nINCR own%d\r\n", i, i)
				if i%10 == 0 {
					send += "DBSIZE\r\n"
				}
				r := bufio.NewReader(c)
				for n := range rounds {
					io.WriteString(c, send)
					// Skip the replies to "INCR hot" and to GET, whose reply has a second line unless it is null.
					for range hotIncrs {
						r.ReadString('\n')
					}
					if line, _ := r.ReadString('\n'); line != "$-1\r\n" {
						r.ReadString('\n')
					}
					if line, err := r.ReadString('\n'); line != fmt.Sprintf(":%d\r\n", n+1) {
						t.Errorf("connection %d, round %d: got %q, %v; want %d", i, n, line, err, n+1)
						return
					}
					if i%10 == 0 {
						r.ReadString('\n') // skip the reply to DBSIZE
					}
				}
			})
		}
		wg.Wait()
		want := strconv.Itoa(conns * rounds * hotIncrs)
		if got := roundTrip(t, dial(t, addr), "GET hot"); got != fmt.Sprintf("$%d %s ", len(want), want) {
			t.Fatalf("got %q, want %s", got, want)
		}
	})
}

// TestUnreadReplies checks that a client that never reads its replies is throttled and eventually
// disconnected, without blocking other clients.
func TestUnreadReplies(t *testing.T) {
	t.Parallel()
	forEachIOModel(t, func(t *testing.T, portable bool) {
		addr, s := startServer(t, portable, func(c *Config) { c.WriteTimeout = time.Second })
		c := dial(t, addr)
		writeErr := make(chan error, 1)
		go func() {
			send := []byte(strings.Repeat("ECHO "+strings.Repeat("x", 1000)+"\r\n", 1000))
			for {
				if _, err := c.Write(send); err != nil {
					writeErr <- err
					return
				}
			}
		}()
		if got := roundTrip(t, dial(t, addr), "INCR a"); got != ":1 " {
			t.Fatalf("INCR from another client: got %q, want 1", got)
		}
		if err := <-writeErr; errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("got %v, want the server to close the connection", err)
		}
		if st := s.Stats(); st.BytesOut > 100<<20 {
			t.Fatalf("server sent %d bytes, want at most 100 MiB", st.BytesOut)
		}
	})
}

// TestShutdown checks that Shutdown cleanly closes an idle connection and a connection that has sent
// part of a command.
func TestShutdown(t *testing.T) {
	t.Parallel()
	forEachIOModel(t, func(t *testing.T, portable bool) {
		addr, s := startServer(t, portable, nil)
		idle, partial := dial(t, addr), dial(t, addr)
		roundTrip(t, idle, "INCR a")
		io.WriteString(partial, "*2\r\n$4\r\nINCR")
		const sentBytes = 34 // on both connections, including roundTrip's ECHO
		poll.Until(t, "the server to read the partial command", func() bool { return s.Stats().BytesIn >= sentBytes })
		if err := s.Shutdown(context.Background()); err != nil {
			t.Fatal(err)
		}
		for _, c := range []net.Conn{idle, partial} {
			if rest, err := io.ReadAll(c); len(rest) > 0 || err != nil {
				t.Errorf("read after Shutdown: got %q, %v; want EOF", rest, err)
			}
		}
		if st := s.Stats(); st.Connections != 0 {
			t.Errorf("got %d open connections, want 0", st.Connections)
		}
	})
}

// TestHalfClosed checks that a client that closes its write side still gets all its replies.
func TestHalfClosed(t *testing.T) {
	forEachIOModel(t, func(t *testing.T, portable bool) {
		addr, _ := startServer(t, portable, nil)
		for range 50 {
			c := dial(t, addr)
			io.WriteString(c, "PING\r\nINCR a\r\nKEYS none\r\nPING\r\n")
			c.(*net.TCPConn).CloseWrite()
			got, err := io.ReadAll(c)
			if err != nil || !strings.HasPrefix(string(got), "+PONG\r\n:") ||
				!strings.HasSuffix(string(got), "\r\n*0\r\n+PONG\r\n") {
				t.Fatalf("got %q, %v; want all four replies", got, err)
			}
		}
	})
}
