//go:build integration && !race

package faults

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/limit"
)

const (
	memoryTestNames = 500_000
	maxRSSBytes     = 640 << 20
	slowConnections = 10_000
)

// TestMemoryLimit checks that a node with --memory-limit 512MiB stays below 640 MiB and serves normal
// clients during attacks on its memory and its connection slots.
func TestMemoryLimit(t *testing.T) {
	s := e2e.NewServer(t)
	s.Args = []string{"--memory-limit", "512MiB"}
	s.Start("--deadline", "2m") // a busy machine cannot list all names within the default
	m := newMemoryTest(s)
	m.fill(t)
	m.run(t, "largest requests", m.sendLargestRequests)

	s.Stop()
	s.Start()
	m.fill(t) // so that the attacks meet full caches
	m.run(t, "HTTP bodies", m.sendBodies)
	m.run(t, "slow HTTP connections", m.slowHTTP(slowConnections))
	m.run(t, "unfinished arguments", m.sendUnfinishedArguments)
	m.run(t, "unread replies", m.ignoreReplies)
	m.run(t, "slow RESP connections", m.slowRESP(slowConnections))
	m.run(t, "expansion", m.sendExpandingRequests, m.sendExpandingCommands, m.slowHTTP(2000), m.slowRESP(2000))

	s.Stop()
	s.Start("--portable-resp")
	m.run(t, "portable", m.sendUnfinishedArguments, m.ignoreReplies, m.sendExpandingCommands, m.slowRESP(slowConnections))
}

func (m *memoryTest) slowHTTP(n int) func(*testing.T) {
	return func(t *testing.T) {
		m.open(t, m.HTTPAddr, n, "", "GET /readyz HTTP/1.1\r\nHo", "GET / HTTP/1.1\r\n"+denseHeader())
	}
}

func (m *memoryTest) slowRESP(n int) func(*testing.T) {
	return func(t *testing.T) {
		m.open(t, m.RESPAddr, n, "", "*2\r\n$4\r\nINCR\r\n$", "ECHO "+strings.Repeat("x", 30_000))
	}
}

func (m *memoryTest) sendUnfinishedArguments(t *testing.T) {
	const size = limit.CommandBytes - 100
	m.open(t, m.RESPAddr, 200, fmt.Sprintf("*2\r\n$4\r\nECHO\r\n$%d\r\n%s", size, strings.Repeat("x", size-1)))
}

func (m *memoryTest) ignoreReplies(t *testing.T) {
	m.open(t, m.RESPAddr, 120, "KEYS *\r\nKEYS *\r\n", strings.Repeat("SMEMBERS set\r\n", 10))
}

// sendExpandingCommands sends commands that take much more memory when they are parsed or answered.
func (m *memoryTest) sendExpandingCommands(t *testing.T) {
	m.open(t, m.RESPAddr, 60,
		largestMGET(),
		"MULTI\r\n"+strings.Repeat("ECHO "+strings.Repeat("x", 60_000)+"\r\n", 270),
		"MULTI\r\n"+strings.Repeat("COMMAND\r\n", limit.BatchOps)+"EXEC\r\n",
		strings.Repeat("EXISTS"+strings.Repeat(" a", 30_000)+"\r\nCOMMAND\r\n", 10))
}

// memoryTest is a node under attack, and its normal clients.
type memoryTest struct {
	*e2e.Server
	redis   *redis.Client
	senders sync.WaitGroup // attackers that are still sending
}

func newMemoryTest(s *e2e.Server) *memoryTest {
	client := redis.NewClient(&redis.Options{
		Addr: s.RESPAddr, ReadTimeout: e2e.WaitTimeout, WriteTimeout: e2e.WaitTimeout, MaxRetries: -1,
	})
	s.T.Cleanup(func() { client.Close() })
	s.Client.Timeout = e2e.WaitTimeout
	return &memoryTest{Server: s, redis: client}
}

func (m *memoryTest) fill(t *testing.T) {
	const step = 10_000
	for first := 0; first < memoryTestNames; first += step {
		var pairs, members []any
		for i := first; i < first+step; i++ {
			name := fmt.Sprintf("counter:%012d", i)
			pairs, members = append(pairs, name, 1), append(members, name)
		}
		err := errors.Join(m.redis.MSet(t.Context(), pairs...).Err(),
			m.redis.SAdd(t.Context(), "set", members[:step/5]...).Err())
		if err != nil {
			t.Fatal(err)
		}
	}
}

// run starts attacks and checks the normal clients during them. It then ends the attacks, and checks the peak
// RSS and that the memory is released.
func (m *memoryTest) run(t *testing.T, name string, attacks ...func(*testing.T)) {
	t.Run(name, func(t *testing.T) {
		existing := []*e2e.RawClient{m.NewRawClient("http"), m.NewRawClient("resp")}
		counter, count := strings.NewReplacer(" ", "-").Replace(name), int64(0)
		add := func(c *e2e.RawClient) {
			t.Helper()
			count++
			id := fmt.Sprint(counter, count)
			e2e.WaitFor(t, "a normal request", func() error { // a retry is safe because of the ID
				result, err := c.Call(e2e.AddOp(counter, 1), id)
				if err == nil && result.Code == quipu.CodeOK && result.Value != quipu.Int(count) {
					t.Errorf("got the count %d, want %d", result.Value.Floor(), count)
				}
				return errors.Join(err, result.Err())
			})
		}
		for _, c := range existing {
			defer c.Close()
			add(c)
		}
		conns := []net.Conn{existing[0].Conn, existing[1].Conn}

		t.Run("attack", func(t *testing.T) {
			t.Cleanup(m.senders.Wait) // runs after the attackers' connections are closed
			for _, attack := range attacks {
				attack(t)
			}
			// The attack lasts long enough for the node to start evicting stalled connections.
			for end := time.Now().Add(2500 * time.Millisecond); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
				for _, c := range []*e2e.RawClient{m.NewRawClient("http"), m.NewRawClient("resp")} {
					add(c)
					c.Close()
				}
				add(existing[0])
				add(existing[1])
				e2e.WaitFor(t, "readiness", func() error { return m.Call(http.MethodGet, "/readyz", nil) })
			}
			e2e.WaitFor(t, "a listing", func() error {
				return m.Call(http.MethodGet, "/v1/tenants/default/counters?limit=1000", nil)
			})
		})
		if existing[0].Conn != conns[0] || existing[1].Conn != conns[1] {
			t.Log("an existing connection had to reconnect") // possible if the machine is too slow for the timeouts
		}
		e2e.WaitFor(t, "the memory to be released", m.checkReleased)
		peak := m.peakRSS(t)
		if t.Logf("peak RSS: %d MiB", peak>>20); peak > maxRSSBytes {
			t.Errorf("got a peak RSS of %d MiB, want at most %d MiB", peak>>20, maxRSSBytes>>20)
		}
	})
}

// open opens n connections, each of which sends one of the payloads in turn and never reads.
func (m *memoryTest) open(t *testing.T, addr string, n int, payloads ...string) {
	var data [][]byte
	for _, p := range payloads {
		data = append(data, []byte(p))
	}
	for i := range n {
		var c net.Conn
		e2e.WaitFor(t, "a connection", func() (err error) {
			c, err = e2e.DialTCP(addr)
			return err
		})
		c.(*net.TCPConn).SetLinger(0) // leaves no port in TIME_WAIT
		t.Cleanup(func() { c.Close() })
		m.senders.Go(func() { c.Write(data[i%len(data)]) })
	}
}

func post(path, body string) string {
	return fmt.Sprintf("POST %s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", path, len(body), body)
}

// largestBatch returns a valid batch with the maximum size and number of operations.
func largestBatch() string {
	op := fmt.Sprintf(`{"op":"get","tenant":%[1]q,"name":%[1]q}`, strings.Repeat("n", quipu.MaxNameBytes))
	ops := "[" + strings.Repeat(op+",", limit.BatchOps-1) + op
	return ops + strings.Repeat(" ", limit.BodyBytes-len(ops)-1) + "]"
}

// largestMGET returns a command with the maximum number of arguments, and nearly the maximum size.
func largestMGET() string {
	key := "$320\r\n" + strings.Repeat("k", 320) + "\r\n"
	return fmt.Sprintf("*%d\r\n$4\r\nMGET\r\n%s", limit.CommandArgs, strings.Repeat(key, limit.CommandArgs-1))
}

// denseHeader returns nearly 16 KiB of short, distinct header lines.
func denseHeader() string {
	var b strings.Builder
	for i := int64(0); b.Len() < limit.HeaderBytes-100; i++ {
		b.WriteString(strconv.FormatInt(i, 36) + ":\n")
	}
	return b.String()
}

func (m *memoryTest) sendBodies(t *testing.T) {
	valid := post("/v1/batch", largestBatch())
	chunked := fmt.Sprintf(
		"POST /v1/batch HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n",
		limit.BodyBytes, largestBatch())
	m.open(t, m.HTTPAddr, 100, valid, post("/v1/batch", strings.Repeat("x", limit.BodyBytes)),
		chunked, valid[:len(valid)-1])
}

// sendExpandingRequests sends requests that take much more memory when they are decoded or answered.
func (m *memoryTest) sendExpandingRequests(t *testing.T) {
	const size = limit.BodyBytes - 100
	var members strings.Builder
	for i := int64(0); members.Len() < size-100; i++ {
		members.WriteString(`"` + strconv.FormatInt(i, 36) + `":0,`)
	}
	m.open(t, m.HTTPAddr, 60,
		post("/v1/tenants/default/quota-batch", `{"requests":[`+strings.Repeat("{},", size/3)+"{}]}"),
		post("/v1/batch", `[{"op":"`+strings.Repeat("\x7f", size)+`"}]`),
		post("/v1/batch", `[{"`+strings.Repeat("~", size)+`":1}]`),
		post("/items", `[{`+members.String()+`"":0}]`),
		strings.Repeat(post("/v1/batch",
			"["+strings.Repeat(`{"op":"get","name":"set"},`, limit.BatchOps-1)+`{"op":"get","name":"set"}]`), 5),
		strings.Repeat("GET /v1/tenants/default/counters?limit=1000 HTTP/1.1\r\nHost: localhost\r\n\r\n", 100))
}

// sendLargestRequests checks that requests of the maximum size succeed on an idle node.
func (m *memoryTest) sendLargestRequests(t *testing.T) {
	if keys, err := m.redis.Keys(t.Context(), "counter:*").Result(); err != nil || len(keys) != memoryTestNames {
		t.Errorf("KEYS: got %d names and error %v, want %d names", len(keys), err, memoryTestNames)
	}
	text := strings.Repeat("x", limit.CommandBytes-100)
	if got, err := m.redis.Echo(t.Context(), text).Result(); err != nil || got != text {
		t.Errorf("ECHO: got %d bytes and error %v, want %d bytes", len(got), err, len(text))
	}
	for _, row := range []struct{ addr, request, want string }{
		{m.RESPAddr, largestMGET(), fmt.Sprintf("*%d\r\n", limit.CommandArgs-1)},
		{m.HTTPAddr, post("/v1/batch", largestBatch()), "HTTP/1.1 200 OK\r\n"},
	} {
		e2e.WaitFor(t, "a request of the maximum size", func() error { // a slow machine may miss the deadline
			c, err := e2e.DialTCP(row.addr)
			if err != nil {
				return err
			}
			defer c.Close()
			io.WriteString(c, row.request)
			if got, err := bufio.NewReader(c).ReadString('\n'); got != row.want {
				return fmt.Errorf("got %q and error %v, want %q", got, err, row.want)
			}
			return nil
		})
	}
}

var largeBytesMetric = regexp.MustCompile(`(?m)^quipu_memory_large_requests_bytes (.*)$`)

// checkReleased returns an error if any large request holds memory.
func (m *memoryTest) checkReleased() error {
	resp, err := m.Client.Get("http://" + m.HTTPAddr + "/metrics")
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	match := largeBytesMetric.FindSubmatch(body)
	if match == nil {
		return fmt.Errorf("got %.200q and error %v, want metrics", body, err)
	}
	if string(match[1]) != "0" {
		return fmt.Errorf("large requests hold %s bytes", match[1])
	}
	return nil
}

// peakRSS returns the node's peak RSS since the previous call.
func (m *memoryTest) peakRSS(t *testing.T) int64 {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", m.Cmd.Process.Pid))
	if err != nil {
		t.Fatal(err)
	}
	// On failure, the peak carries over.
	os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", m.Cmd.Process.Pid), []byte("5"), 0)
	_, rest, _ := bytes.Cut(status, []byte("VmHWM:"))
	var kib int64
	if _, err := fmt.Sscan(string(rest), &kib); err != nil {
		t.Fatal(err)
	}
	return kib << 10
}
