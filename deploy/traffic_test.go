package deploy

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/network/freeport"
)

// patience bounds each wait for what has to come.
const patience = time.Minute

// fakeNode is a node as the balancer sees it. Its clients write a text of their own
// each, so that a write that arrives twice is seen.
type fakeNode struct {
	t          *testing.T
	name       string
	http, resp string
	writes     *sync.Map // all nodes' : name of the write → *atomic.Int64, how often it arrived whole

	// answer decides about requests other than checks; nil answers 200.
	answer        atomic.Pointer[http.HandlerFunc]
	hangs         atomic.Pointer[chan struct{}] // not nil: all requests wait for it
	unready       atomic.Bool
	asked, served atomic.Int64 // requests other than checks: begun, answered

	mu        sync.Mutex
	listeners []net.Listener
	conns     map[net.Conn]bool
}

func (n *fakeNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	check := r.URL.Path == "/readyz" || r.URL.Path == "/livez"
	if !check {
		n.asked.Add(1)
	}
	if wait := n.hangs.Load(); wait != nil {
		<-*wait
	}
	answer := n.answer.Load()
	if check {
		if n.unready.Load() && r.URL.Path == "/readyz" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		return
	}
	if name, whole := strings.CutSuffix(readAll(r.Body), filler); whole {
		times, _ := n.writes.LoadOrStore(strings.Clone(name), new(atomic.Int64))
		times.(*atomic.Int64).Add(1)
	}
	n.served.Add(1)
	if answer != nil {
		(*answer)(w, r)
	}
}

// filler has a write come in several pieces.
var filler = strings.Repeat("x", 20_000)

func readAll(r io.Reader) string {
	text, _ := io.ReadAll(r)
	return string(text)
}

func (n *fakeNode) respond(answer http.HandlerFunc) {
	if answer == nil {
		n.answer.Store(nil)
		return
	}
	n.answer.Store(&answer)
}

// start listens on both edges.
func (n *fakeNode) start() {
	n.t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, addr := range []string{n.http, n.resp} {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			n.t.Fatal(err)
		}
		n.listeners = append(n.listeners, l)
	}
	server := &http.Server{Handler: n, ConnState: func(c net.Conn, s http.ConnState) { n.note(c, s != http.StateClosed) }}
	go server.Serve(n.listeners[0])
	go n.serveRESP(n.listeners[1])
}

func (n *fakeNode) note(c net.Conn, open bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if open {
		n.conns[c] = true
	} else {
		delete(n.conns, c)
	}
}

// serveRESP answers each line with the node's name.
func (n *fakeNode) serveRESP(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		n.note(c, true)
		go func() {
			for lines := bufio.NewScanner(c); lines.Scan(); {
				fmt.Fprintf(c, "+%s\r\n", n.name)
			}
			n.note(c, false)
		}()
	}
}

// kill ends all at once, as kill -9 does: connections are reset.
func (n *fakeNode) kill() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, l := range n.listeners {
		l.Close()
	}
	n.listeners = nil
	for c := range n.conns {
		c.(*net.TCPConn).SetLinger(0)
		c.Close()
	}
	clear(n.conns)
}

// site is a balancer with three fake nodes behind it.
type site struct {
	t          *testing.T
	http, resp string
	control    string // HAProxy's
	reloads    atomic.Int64
	nodes      []*fakeNode
	writes     sync.Map
	next       atomic.Int64
	client     *http.Client
}

func freeAddr(t *testing.T) string {
	t.Helper()
	addr, err := freeport.Addr()
	if err != nil {
		t.Fatal(err)
	}
	return addr
}

// forEach runs a test behind each balancer.
func forEach(t *testing.T, test func(t *testing.T, s *site)) {
	if os.Getenv("QUIPU_WITHOUT_BALANCERS") != "" {
		t.Skip("needs haproxy and nginx")
	}
	for _, kind := range []string{"haproxy", "nginx"} {
		t.Run(kind, func(t *testing.T) { test(t, newSite(t, kind)) })
	}
}

// newSite starts haproxy, nginx, or nginx with a Watch.
func newSite(t *testing.T, kind string) *site {
	dir := t.TempDir()
	s := &site{t: t, http: freeAddr(t), resp: freeAddr(t), client: &http.Client{Timeout: patience, Transport: &http.Transport{MaxIdleConnsPerHost: 100}}}
	t.Cleanup(s.client.CloseIdleConnections)
	b := Balancer{HTTP: s.http, RESP: s.resp, Temp: dir, Deadline: time.Second, Foreground: true}
	for i := range 3 {
		n := &fakeNode{t: t, name: fmt.Sprintf("n%d", i+1), http: freeAddr(t), resp: freeAddr(t), writes: &s.writes, conns: map[net.Conn]bool{}}
		n.start()
		t.Cleanup(n.kill)
		s.nodes = append(s.nodes, n)
		b.Nodes = append(b.Nodes, Node{n.name, n.http, n.resp})
	}
	path := filepath.Join(dir, "balancer.conf")
	var text, out bytes.Buffer
	cmd := exec.Command("nginx", "-e", "stderr", "-g", "daemon off; master_process off; pid "+path+".pid;", "-c", path)
	write := b.NGINX
	switch kind {
	case "watched nginx": // only with a master it can reload
		cmd = exec.Command("nginx", "-e", "stderr", "-g", "daemon off; pid "+path+".pid;", "-c", path)
	case "haproxy":
		s.control = filepath.Join(dir, "control")
		b.Control = s.control
		cmd, write = exec.Command("haproxy", "-db", "-f", path), b.HAProxy
	}
	if err := write(&text); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, text.Bytes(), 0o644); err != nil {
		t.Fatal(err)
	}
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		cmd.Wait()
		close(ended)
	}()
	t.Cleanup(func() {
		cmd.Process.Signal(syscall.SIGTERM)
		<-ended
		if t.Failed() {
			t.Logf("%s said:\n%s", kind, &out)
		}
	})
	s.await("the balancer serves", func() bool {
		select {
		case <-ended:
			t.Fatal(ExplainNGINX(errors.New("the balancer does not start"), out.Bytes()))
		default:
		}
		return s.send("GET", "/balancer", "") == http.StatusOK
	})
	if kind == "watched nginx" {
		w := Watch{Balancer: b, Path: path, Period: 100 * time.Millisecond, Logger: slog.New(slog.DiscardHandler), Reload: func(context.Context) error {
			s.reloads.Add(1)
			return cmd.Process.Signal(syscall.SIGHUP)
		}}
		ctx, stop := context.WithCancel(context.Background())
		var watching sync.WaitGroup
		watching.Go(func() {
			if err := w.Run(ctx); err != nil {
				t.Error(err)
			}
		})
		t.Cleanup(func() { stop(); watching.Wait() })
	}
	return s
}

// await polls for what comes by itself.
func (s *site) await(what string, done func() bool) {
	s.t.Helper()
	for deadline := time.Now().Add(patience); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			s.t.Fatalf("%s: not within %v", what, patience)
		}
	}
}

// send sends a request, with a body that no other has, and returns the status, 0 for
// no answer.
func (s *site) send(method, path, key string) int {
	status, _ := s.exchange(method, path, key)
	return status
}

// exchange also returns the name of the write, for arrived.
func (s *site) exchange(method, path, key string) (status int, name string) {
	var body io.Reader
	if method != "GET" {
		name = fmt.Sprintf("%s %d ", method, s.next.Add(1))
		body = strings.NewReader(name + filler)
	}
	req, err := http.NewRequest(method, "http://"+s.http+path, body)
	if err != nil {
		s.t.Error(err)
		return 0, name
	}
	req.GetBody = nil // the client sends nothing again
	if key != "" {
		req.Header.Set("Idempotency-Key", key)
	}
	resp, err := s.client.Do(req)
	if err != nil {
		return 0, name
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, name
	}
	if resp.StatusCode >= 502 {
		var problem struct{ Type, Outcome string }
		if err := json.Unmarshal(answer, &problem); err != nil || problem.Outcome != "unknown" || problem.Type != "urn:quipu:problem:unknown" {
			s.t.Errorf("%s is answered with status %d: %s", method, resp.StatusCode, answer)
		}
	}
	return resp.StatusCode, name
}

func (s *site) arrived(name string) int64 {
	times, ok := s.writes.Load(name)
	if !ok {
		return 0
	}
	return times.(*atomic.Int64).Load()
}

// state is what HAProxy thinks of a node.
func (s *site) state(backend, node string) string {
	c, err := net.Dial("unix", s.control)
	if err != nil {
		return ""
	}
	defer c.Close()
	io.WriteString(c, "show stat\n")
	all, _ := io.ReadAll(c)
	for line := range strings.Lines(string(all)) {
		if f := strings.Split(line, ","); len(f) > 17 && f[0] == backend && f[1] == node {
			return f[17]
		}
	}
	return ""
}

// unanswered is what tells that a request got no answer. HAProxy tells a client that
// has sent others on its connection before by cutting it.
func unanswered(status int) bool { return status == http.StatusBadGateway || status == 0 }

// TestLostAnswers: a node takes a request and cuts the connection. A read and a write
// with a key are sent to another node, any other write arrives once.
func TestLostAnswers(t *testing.T) {
	forEach(t, func(t *testing.T, s *site) {
		for _, c := range []struct {
			method, key string
			again       bool
		}{
			{"GET", "", true}, {"POST", "k", true}, {"PUT", "k", true}, {"DELETE", "k", true},
			{"POST", "", false}, {"PUT", "", false}, {"DELETE", "", false}, {"PATCH", "", false},
		} {
			var lost atomic.Int64
			for _, n := range s.nodes {
				n.respond(func(http.ResponseWriter, *http.Request) {
					if lost.Add(1) == 1 {
						panic(http.ErrAbortHandler)
					}
				})
			}
			status, name := s.exchange(c.method, "/v1/a%2Fb", c.key)
			if c.again && status != http.StatusOK || !c.again && !unanswered(status) {
				t.Errorf("%s with key %q: status %d", c.method, c.key, status)
			}
			if want := map[bool]int64{true: 2, false: 1}[c.again]; lost.Load() != want || c.method != "GET" && s.arrived(name) != want {
				t.Errorf("%s with key %q: arrived %d times, want %d", c.method, c.key, lost.Load(), want)
			}
		}
	})
}

// TestDeath: under load a node dies and comes back. Clients see nothing of it, but for
// the plain writes that were under way to it; nothing plain arrives twice, and the node
// takes traffic again.
func TestDeath(t *testing.T) {
	forEach(t, func(t *testing.T, s *site) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var load sync.WaitGroup
		var sent, failed atomic.Int64
		for _, c := range []struct{ method, key string }{{"GET", ""}, {"POST", "k"}, {"PUT", "k"}, {"POST", ""}, {"PUT", ""}} {
			for range 2 {
				load.Go(func() {
					for ctx.Err() == nil {
						status, name := s.exchange(c.method, "/", c.key)
						sent.Add(1)
						plain := c.method != "GET" && c.key == ""
						switch {
						case status == http.StatusOK:
						case plain && unanswered(status):
							failed.Add(1)
						default:
							t.Errorf("%s with key %q: status %d", c.method, c.key, status)
						}
						if plain && s.arrived(name) > 1 {
							t.Errorf("a plain %s arrived %d times", c.method, s.arrived(name))
						}
					}
				})
			}
		}
		more := func(count *atomic.Int64, n int64) func() bool {
			from := count.Load()
			return func() bool { return count.Load() >= from+n }
		}
		rounds := 2
		if testing.Short() {
			rounds = 1
		}
		for range rounds {
			n := s.nodes[1]
			s.await("load", more(&sent, 200))
			n.kill()
			s.await("load without the node", more(&sent, 500))
			n.start()
			s.await("load on the node that is back", more(&n.served, 50))
		}
		stop()
		load.Wait()
		t.Logf("%d requests, of which %d plain writes failed as unknown", sent.Load(), failed.Load())
		// Those under way when it died.
		if failed.Load() > int64(rounds)*10 {
			t.Errorf("%d plain writes failed", failed.Load())
		}
	})
}

// TestOverload: nodes that refuse for load stay in use.
func TestOverload(t *testing.T) {
	forEach(t, func(t *testing.T, s *site) {
		for _, n := range s.nodes {
			n.respond(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTooManyRequests) })
		}
		for i := range 300 {
			if status := s.send([]string{"GET", "POST"}[i%2], "/", ""); status != http.StatusTooManyRequests {
				t.Fatalf("request %d: status %d, want the node's 429", i, status)
			}
		}
		served := make(map[string]int64)
		for _, n := range s.nodes {
			n.respond(nil)
			served[n.name] = n.served.Load()
		}
		for range 30 {
			if status := s.send("POST", "/", ""); status != http.StatusOK {
				t.Errorf("status %d after the overload", status)
			}
		}
		for _, n := range s.nodes {
			if n.served.Load() == served[n.name] {
				t.Errorf("%s is left out after the overload", n.name)
			}
		}
	})
}

// TestNotReady: a node that refuses a request as not ready, though its check says that it
// is, as just after its start, is passed over.
func TestNotReady(t *testing.T) {
	forEach(t, func(t *testing.T, s *site) {
		for i, method := range []string{"POST", "DELETE", "GET"} { // each meets another node
			refusals := new(atomic.Int64)
			s.nodes[i].respond(func(w http.ResponseWriter, _ *http.Request) {
				refusals.Add(1)
				w.WriteHeader(http.StatusServiceUnavailable)
				io.WriteString(w, `{"type":"urn:quipu:problem:unknown","outcome":"unknown"}`)
			})
			for range 6 {
				if status := s.send(method, "/", ""); status != http.StatusOK {
					t.Errorf("%s: status %d", method, status)
				}
			}
			if refusals.Load() == 0 {
				t.Errorf("%s: the node was not asked", method)
			}
			s.nodes[i].respond(nil)
		}
	})
}

// TestDead: what was not sent to a node since it is dead goes to another, also a plain
// write, and also where the next one is dead, too.
func TestDead(t *testing.T) {
	forEach(t, func(t *testing.T, s *site) {
		s.nodes[0].kill()
		s.nodes[1].kill()
		for _, method := range []string{"PUT", "POST", "DELETE", "GET"} {
			if status, name := s.exchange(method, "/", ""); status != http.StatusOK || method != "GET" && s.arrived(name) != 1 {
				t.Errorf("%s: status %d, arrived %d times", method, status, s.arrived(name))
			}
		}
	})
}

// TestNoneReady: while no node is ready, as between two leaders, requests still go to
// them, and what a node itself says comes through.
func TestNoneReady(t *testing.T) {
	forEach(t, func(t *testing.T, s *site) {
		const why = `{"type":"urn:quipu:problem:unknown","outcome":"unknown"}`
		for _, n := range s.nodes {
			n.unready.Store(true)
		}
		if s.control != "" {
			for _, n := range s.nodes {
				s.await("the check finds it", func() bool { return s.state("http", n.name) == "DOWN" })
			}
		}
		if status := s.send("POST", "/", ""); status != http.StatusOK {
			t.Errorf("status %d, want the nodes to be asked", status)
		}
		if status := s.send("GET", "/", ""); status != http.StatusOK {
			t.Errorf("status %d, want the nodes to be asked", status)
		}
		for _, n := range s.nodes {
			n.respond(func(w http.ResponseWriter, _ *http.Request) {
				w.WriteHeader(http.StatusServiceUnavailable)
				io.WriteString(w, why)
			})
		}
		for range 10 { // also when all have refused
			if status := s.send("GET", "/", ""); status != http.StatusServiceUnavailable {
				t.Errorf("status %d, want the nodes' 503", status)
			}
		}
	})
}

// TestHang: a node takes connections and answers nothing. What waits for it goes to
// another one when the time is up, and HAProxy's checks find it.
func TestHang(t *testing.T) {
	forEach(t, func(t *testing.T, s *site) {
		n := s.nodes[1]
		hang := make(chan struct{})
		n.hangs.Store(&hang)
		for i := range 12 {
			if status := s.send([]string{"GET", "POST"}[i%2], "/", "k"); status != http.StatusOK {
				t.Errorf("status %d while a node hangs", status)
			}
		}
		if s.control != "" {
			s.await("the check finds it", func() bool { return s.state("http", n.name) == "DOWN" })
			asked := n.asked.Load()
			for range 30 {
				if status := s.send("POST", "/", ""); status != http.StatusOK {
					t.Errorf("status %d though the hung node was found", status)
				}
			}
			if n.asked.Load() != asked {
				t.Error("the hung node is still asked")
			}
		}
		n.hangs.Store(nil)
		close(hang)
		served := n.served.Load()
		s.await("the node takes traffic again", func() bool { s.send("GET", "/", ""); return n.served.Load() > served })
	})
}

// respClient is a connection of the Redis protocol, and the node that it leads to.
type respClient struct {
	net.Conn
	node string
}

func (s *site) connect() *respClient {
	s.t.Helper()
	c, err := net.Dial("tcp", s.resp)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(patience))
	fmt.Fprint(c, "PING\r\n")
	line, err := bufio.NewReader(c).ReadString('\n')
	if err != nil {
		s.t.Fatalf("a new connection gets no answer: %v", err)
	}
	return &respClient{c, strings.Trim(line, "+\r\n")}
}

// TestRESP: connections are spread over the nodes; when one dies the next connection
// goes to another, and HAProxy cuts those to a node that stays unready.
func TestRESP(t *testing.T) {
	forEach(t, func(t *testing.T, s *site) {
		cut := func(c *respClient) {
			t.Helper()
			if _, err := c.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
				t.Errorf("the connection to %s is not cut: %v", c.node, err)
			}
		}
		clients := make(map[string]*respClient)
		for range 3 {
			c := s.connect()
			clients[c.node] = c
		}
		if len(clients) != 3 {
			t.Fatalf("three connections go to %d nodes", len(clients))
		}
		s.nodes[0].kill()
		cut(clients["n1"])
		for range 5 {
			if c := s.connect(); c.node == "n1" {
				t.Error("a dead node answers")
			}
		}
		if s.control == "" {
			return // NGINX knows nothing of readiness here
		}
		s.nodes[1].unready.Store(true)
		cut(clients["n2"])
		if c := s.connect(); c.node != "n3" {
			t.Errorf("a new connection goes to %s", c.node)
		}
	})
}

// TestRESPNoneReady: while no node is ready connections stay where they are, and are told by their
// nodes what is wrong. One that hangs is left all the same.
func TestRESPNoneReady(t *testing.T) {
	if os.Getenv("QUIPU_WITHOUT_BALANCERS") != "" {
		t.Skip("needs haproxy")
	}
	s := newSite(t, "haproxy")
	var clients []*respClient
	for range 3 {
		clients = append(clients, s.connect())
	}
	time.Sleep(2 * time.Second) // until each was checked: one that fails the first check is down
	for _, n := range s.nodes {
		n.unready.Store(true)
	}
	time.Sleep(8 * time.Second) // later it takes five of them
	for _, c := range clients {
		fmt.Fprint(c, "PING\r\n")
		if _, err := c.Read(make([]byte, 1)); err != nil {
			t.Errorf("the connection to %s is cut: %v", c.node, err)
		}
	}
	hang := make(chan struct{})
	defer close(hang)
	s.nodes[0].hangs.Store(&hang)
	s.await("the check finds the one that hangs", func() bool { return s.state("resp", "n1") == "DOWN" })
	if got := s.state("resp", "n2"); got != "UP" {
		t.Errorf("n2 is %s", got)
	}
}
