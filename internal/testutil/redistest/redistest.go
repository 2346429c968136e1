// Package redistest compares the replies of a Quipu server with those of a real Redis server.
package redistest

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"os/exec"
	"slices"
	"sort"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/network/freeport"
	"github.com/quipudb/quipu/internal/testutil/poll"
)

// Start runs redis-server without persistence until the test ends.
func Start(t *testing.T) (addr string) {
	t.Helper()
	addr, err := freeport.Addr()
	if err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(addr)
	cmd := exec.Command("redis-server", "--port", port, "--bind", "127.0.0.1", "--save", "", "--dir", t.TempDir())
	if err := cmd.Start(); err != nil {
		t.Fatalf("start redis-server (make test-integration installs it): %v", err)
	}
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	poll.UntilNoError(t, "redis-server to listen", func() error {
		c, err := net.Dial("tcp", addr)
		if err != nil {
			return err
		}
		return c.Close()
	})
	return addr
}

// ReadValue returns the raw text of one command or reply, in RESP2 or RESP3.
func ReadValue(r *bufio.Reader) (string, error) { return readReply(r, 0) }

// readReply returns the raw text of one reply. If entryLen is positive, the reply is a listing whose entries have that
// many elements, and readReply sorts them.
func readReply(r *bufio.Reader, entryLen int) (string, error) {
	line, err := r.ReadString('\n')
	if err != nil {
		return "", err
	}
	n, _ := strconv.Atoi(strings.TrimSpace(line[1:]))
	switch {
	case (line[0] == '$' || line[0] == '=') && n >= 0:
		body := make([]byte, n+2)
		_, err = io.ReadFull(r, body)
		return line + string(body), err
	case line[0] == '*' || line[0] == '~' || line[0] == '%':
		if line[0] == '%' {
			n *= 2
		}
		entries, err := readEntries(r, n, max(entryLen, 1))
		if entryLen > 0 {
			sort.Strings(entries)
		}
		return line + strings.Join(entries, ""), err
	}
	return line, nil
}

// readEntries reads n elements, and concatenates every entryLen of them.
func readEntries(r *bufio.Reader, n, entryLen int) (entries []string, err error) {
	for i := range n {
		element, err := readReply(r, 0)
		if err != nil {
			return nil, err
		}
		if i%entryLen == 0 {
			entries = append(entries, "")
		}
		entries[len(entries)-1] += element
	}
	return entries, nil
}

// testClient is a minimal RESP client.
type testClient struct {
	conn net.Conn
	r    *bufio.Reader
}

// connect returns a client of the server at addr, and deletes all of the server's keys.
func connect(t *testing.T, addr string) *testClient {
	t.Helper()
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	c := &testClient{conn, bufio.NewReader(conn)}
	if reply, err := c.do([]string{"FLUSHALL"}, false /* inline */); reply != "+OK\r\n" {
		t.Fatalf("FLUSHALL on %s: got %q, %v", addr, reply, err)
	}
	return c
}

func (c *testClient) do(cmd []string, inline bool) (string, error) {
	c.conn.SetDeadline(time.Now().Add(time.Minute))
	if _, err := io.WriteString(c.conn, EncodeCommand(cmd, inline)); err != nil {
		return "", err
	}
	return readReply(c.r, entryLens[strings.ToUpper(cmd[0])])
}

// exists sends EXISTS for the keys and returns the reply.
func (c *testClient) exists(keys []string) (string, error) {
	return c.do(append([]string{"EXISTS"}, keys...), false /* inline */)
}

// scanAll repeats a SCAN, SSCAN or HSCAN until the cursor, cmd[cursorIndex], is 0. It returns the sorted
// distinct entries, or the server's error reply.
func (c *testClient) scanAll(cmd []string, cursorIndex int) (string, error) {
	cmd = slices.Clone(cmd)
	seen := make(map[string]bool)
	for {
		if _, err := io.WriteString(c.conn, EncodeCommand(cmd, false /* inline */)); err != nil {
			return "", err
		}
		line, err := c.r.ReadString('\n')
		if err != nil || line != "*2\r\n" {
			return line, err // I/O error or error reply
		}
		cursor, err := readReply(c.r, 0)
		if err != nil {
			return "", err
		}
		header, err := c.r.ReadString('\n')
		if err != nil {
			return "", err
		}
		n, _ := strconv.Atoi(strings.TrimSpace(header[1:]))
		entries, err := readEntries(c.r, n, entryLens[cmd[0]])
		if err != nil {
			return "", err
		}
		for _, entry := range entries {
			seen[entry] = true
		}
		cmd[cursorIndex] = strings.Fields(cursor)[1] // skip the bulk string's length
		if cmd[cursorIndex] == "0" {
			return fmt.Sprint(slices.Sorted(maps.Keys(seen))), nil
		}
	}
}

// timesAreClose reports whether two replies to the named command are times at most margin apart.
func timesAreClose(name, a, b string, margin time.Duration) bool {
	tolerance := int(margin / time.Second)
	if name == "PTTL" || name == "PEXPIRETIME" {
		tolerance = int(margin / time.Millisecond)
	}
	x, err := strconv.Atoi(strings.Trim(a, ":\r\n"))
	y, err2 := strconv.Atoi(strings.Trim(b, ":\r\n"))
	return err == nil && err2 == nil && x > 0 && y > 0 && max(x-y, y-x) <= tolerance
}

var (
	// timeCommands have replies that depend on the clock.
	timeCommands = map[string]bool{"TTL": true, "PTTL": true, "EXPIRETIME": true, "PEXPIRETIME": true}
	// entryLens has the number of elements per entry for the commands that list entries in arbitrary order.
	entryLens = map[string]int{
		"KEYS": 1, "SMEMBERS": 1, "HKEYS": 1, "HVALS": 1, "HGETALL": 2, "SCAN": 1, "SSCAN": 1, "HSCAN": 2,
	}
)

// Compare empties both servers, sends them the same random commands, and fails the test unless the replies
// are byte-identical. Times may differ by two seconds plus the delays between the servers, and listings are
// compared as sets. Odd seeds use RESP3.
func Compare(t *testing.T, quipuAddr, redisAddr string, seed uint64, commands int) {
	t.Helper()
	gen := commandGenerator{rng: rand.New(rand.NewPCG(seed, 9)), lastTTL: 10_000}
	clients := [2]*testClient{connect(t, quipuAddr), connect(t, redisAddr)}
	for _, c := range clients {
		if _, err := c.do([]string{"HELLO", fmt.Sprint(2 + seed%2)}, false /* inline */); err != nil {
			t.Fatal(err)
		}
	}
	var history []string
	var slowest time.Duration // of one command on both servers
	watched, inMulti := false, false
	for n := range commands {
		cmd := gen.next()
		name := strings.ToUpper(cmd[0])
		// compare calls send for both servers, and fails the test if the replies differ.
		compare := func(send func(c *testClient) (string, error)) {
			t.Helper()
			var got [2]string
			start := time.Now()
			for i := range clients {
				var err error
				if got[i], err = send(clients[i]); err != nil {
					t.Fatalf("seed %d, command %d, %q: %v", seed, n, cmd, err)
				}
			}
			slowest = max(slowest, time.Since(start))
			margin := 2*time.Second + 2*slowest // one command set the expiry, and another reads it
			history = append(history, fmt.Sprintf("%q → %q", cmd, got[1]))
			if got[0] != got[1] && !(timeCommands[name] && timesAreClose(name, got[0], got[1], margin)) {
				t.Fatalf("seed %d, command %d, %q:\nQuipu %q\nRedis %q\nrecent commands:\n%s",
					seed, n, cmd, got[0], got[1], strings.Join(history[max(0, len(history)-25):], "\n"))
			}
		}

		// Track the transaction state, and skip the commands for which the servers are known to differ.
		switch name {
		case "MULTI":
			inMulti = true
		case "EXEC", "DISCARD":
			watched = watched && !inMulti // outside MULTI, the command fails and the watches remain
			inMulti = false
		case "UNWATCH":
			watched = watched && inMulti // inside MULTI, the command is only queued
		case "MSETNX":
			if inMulti && watched {
				continue // Quipu rejects MSETNX in a transaction with watches
			}
		case "WATCH":
			if len(cmd) > 1 && !inMulti {
				// Watch only existing keys. With an absent key, Quipu may abort when Redis does not.
				existing, err := clients[1].exists(cmd[1:])
				if err != nil || existing != fmt.Sprintf(":%d\r\n", len(cmd)-1) {
					continue
				}
				watched = true
			}
		case "DBSIZE":
			if inMulti {
				continue // Quipu rejects barrier commands in MULTI
			}
			// Redis counts expired keys until they are accessed, so access every key first.
			compare(func(c *testClient) (string, error) { return c.exists(allKeys) })
		}
		if inMulti && (entryLens[name] > 0 || timeCommands[name]) {
			continue // nested replies cannot be sorted, or compared by timesAreClose
		}

		inline := gen.rng.IntN(4) == 0
		switch name {
		case "SCAN":
			compare(func(c *testClient) (string, error) { return c.scanAll(cmd, 1) })
		case "SSCAN", "HSCAN":
			compare(func(c *testClient) (string, error) { return c.scanAll(cmd, 2) })
		default:
			compare(func(c *testClient) (string, error) { return c.do(cmd, inline) })
		}
	}
}

// EncodeCommand encodes cmd as an array of bulk strings, or as an inline command. The inline form
// hex-escapes some bytes to exercise the parser.
func EncodeCommand(cmd []string, inline bool) string {
	var b strings.Builder
	if !inline {
		fmt.Fprintf(&b, "*%d\r\n", len(cmd))
		for _, a := range cmd {
			fmt.Fprintf(&b, "$%d\r\n%s\r\n", len(a), a)
		}
		return b.String()
	}
	for _, a := range cmd {
		b.WriteString(" \"")
		for i := range len(a) {
			if a[i] == 'a' || a[i] > 'z' {
				fmt.Fprintf(&b, "\\x%02x", a[i])
			} else {
				b.WriteByte(a[i])
			}
		}
		b.WriteByte('"')
	}
	return b.String() + "\r\n"
}
