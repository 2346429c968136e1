//go:build integration

package balancer

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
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
	"github.com/quipudb/quipu/internal/network/proxyline"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/testutil/testcert"
)

// fakeNode imitates a node's HTTP and RESP listeners, with faults that the test controls. Every write
// has a unique name in its body, so that duplicate deliveries can be detected.
type fakeNode struct {
	t                  *testing.T
	name               string
	httpAddr, respAddr string
	writes             *sync.Map // write name to delivery count (*atomic.Int64); shared by all nodes

	// beforeRead, if set, runs before a request's body is read. Health checks skip it.
	beforeRead atomic.Pointer[func(*http.Request)]
	// handler serves all requests except health checks. If it is nil, the status is 200.
	handler          atomic.Pointer[http.HandlerFunc]
	hangUntil        atomic.Pointer[chan struct{}] // if set, all requests block until the channel is closed
	tls              atomic.Pointer[tls.Config]    // of the HTTP listener; nil without TLS
	unready          atomic.Bool
	onProbation      atomic.Bool
	foreign          atomic.Bool  // the node fails health checks that name a cluster
	received, served atomic.Int64 // request counts, excluding health checks

	mu        sync.Mutex
	listeners []net.Listener
	conns     map[net.Conn]bool
}

func (n *fakeNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	isHealthCheck := r.URL.Path == "/readyz" || r.URL.Path == "/livez"
	if !isHealthCheck {
		n.received.Add(1)
	}
	if wait := n.hangUntil.Load(); wait != nil {
		<-*wait
	}
	handler := n.handler.Load()
	if isHealthCheck {
		switch {
		case n.foreign.Load() && r.URL.Query().Get("cluster") == testCluster:
			http.Error(w, "another cluster", http.StatusServiceUnavailable)
		case r.URL.Path == "/livez":
			fmt.Fprintln(w, "ok")
		case n.unready.Load():
			http.Error(w, "not ready", http.StatusServiceUnavailable)
		case n.onProbation.Load():
			http.Error(w, "not ready: "+store.ErrProbation.Error(), http.StatusServiceUnavailable)
		default:
			fmt.Fprintln(w, "ready")
		}
		return
	}
	if hook := n.beforeRead.Load(); hook != nil {
		(*hook)(r)
	}
	if name, complete := strings.CutSuffix(readAll(r.Body), padding); complete {
		count, _ := n.writes.LoadOrStore(strings.Clone(name), new(atomic.Int64))
		count.(*atomic.Int64).Add(1)
	}
	n.served.Add(1)
	if handler != nil {
		(*handler)(w, r)
	}
}

// padding ends the body of every write. It is large enough to span several reads.
var padding = strings.Repeat("x", 20_000)

func readAll(r io.Reader) string {
	text, _ := io.ReadAll(r)
	return string(text)
}

func (n *fakeNode) setHandler(handler http.HandlerFunc) {
	if handler == nil {
		n.handler.Store(nil)
		return
	}
	n.handler.Store(&handler)
}

// ethernet listens with the segment size of Ethernet. With that of the loopback interface, the
// kernel would buffer megabytes, and a write to a hung node would not block.
var ethernet = net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
	return c.Control(func(fd uintptr) {
		syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, 1460)
	})
}}

// start opens the HTTP and RESP listeners.
func (n *fakeNode) start() {
	n.t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, addr := range []string{n.httpAddr, n.respAddr} {
		// If a parallel test is starting a process, that process briefly holds a copy of the port's previous listener.
		poll.UntilNoError(n.t, addr+" to be free", func() error {
			l, err := ethernet.Listen(n.t.Context(), "tcp", addr)
			if err == nil {
				n.listeners = append(n.listeners, l)
			}
			return err
		})
	}
	server := &http.Server{Handler: n, ConnState: func(c net.Conn, cs http.ConnState) {
		n.trackConn(c, cs != http.StateClosed)
	}}
	server.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug) // failed handshakes
	server.Protocols = new(http.Protocols)
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetHTTP2(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	l := n.listeners[0]
	if n.tls.Load() != nil {
		current := func(*tls.ClientHelloInfo) (*tls.Config, error) { return n.tls.Load(), nil }
		l = tls.NewListener(l, &tls.Config{GetConfigForClient: current})
	}
	go server.Serve(l)
	go n.serveRESP(n.listeners[1])
}

func (n *fakeNode) trackConn(c net.Conn, open bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if open {
		n.conns[c] = true
	} else {
		delete(n.conns, c)
	}
}

// serveRESP replies to each command with the node's name.
func (n *fakeNode) serveRESP(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		n.trackConn(c, true)
		go func() {
			for lines := bufio.NewScanner(c); lines.Scan(); {
				if !proxyline.Names(lines.Text(), testCluster) {
					fmt.Fprintf(c, "+%s\r\n", n.name)
				}
			}
			n.trackConn(c, false)
		}()
	}
}

// kill imitates a crash: it closes the listeners and resets all connections.
func (n *fakeNode) kill() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, l := range n.listeners {
		l.Close()
	}
	n.listeners = nil
	for c := range n.conns {
		if tc, ok := c.(*tls.Conn); ok {
			c = tc.NetConn()
		}
		c.(*net.TCPConn).SetLinger(0)
		c.Close()
	}
	clear(n.conns)
}

// fixture is a real load balancer in front of three fake nodes.
type fixture struct {
	t                  *testing.T
	httpAddr, respAddr string
	grpcAddr           string
	url                string              // base URL of httpAddr
	ca                 *testcert.Authority // nil without TLS
	haproxySocket      string              // path of the admin socket; empty for NGINX
	reloads            atomic.Int64
	nodes              []*fakeNode
	writes             sync.Map
	writeSeq           atomic.Int64
	client             *http.Client
}

func (f *fixture) isHAProxy() bool { return f.haproxySocket != "" }

func freeAddr(t *testing.T) string {
	t.Helper()
	addr, err := freeport.Addr()
	if err != nil {
		t.Fatal(err)
	}
	return addr
}

// forEachBalancer runs test as a subtest for HAProxy and for NGINX. For edits, see newFixtureWithDeadline.
func forEachBalancer(t *testing.T, test func(t *testing.T, f *fixture), edits ...string) {
	for _, kind := range []string{"haproxy", "nginx"} {
		t.Run(kind, func(t *testing.T) { test(t, newFixtureWithDeadline(t, kind, time.Second, edits...)) })
	}
}

// forEachBalancerAndTLS is like forEachBalancer, but also runs test with TLS. For edits, see newFixtureWithDeadline.
func forEachBalancerAndTLS(t *testing.T, test func(t *testing.T, f *fixture), edits ...string) {
	for _, kind := range []string{"haproxy", "nginx", "haproxy with TLS", "nginx with TLS"} {
		t.Run(kind, func(t *testing.T) { test(t, newFixtureWithDeadline(t, kind, time.Second, edits...)) })
	}
}

// newFixture starts a load balancer. The kind is "haproxy", "nginx", or "watched nginx" for NGINX with
// an NGINXWatcher. The suffix " with TLS" enables TLS for HTTP, and " with cluster ID" sets Config.Cluster.
func newFixture(t *testing.T, kind string) *fixture {
	return newFixtureWithDeadline(t, kind, time.Second)
}

// newFixtureWithDeadline is like newFixture, for nodes with the given operation deadline. edits has pairs of a text in
// the configuration and its replacement.
func newFixtureWithDeadline(t *testing.T, kind string, deadline time.Duration, edits ...string) *fixture {
	dir := t.TempDir()
	f := &fixture{t: t, httpAddr: freeAddr(t), respAddr: freeAddr(t), grpcAddr: freeAddr(t)}
	f.client = &http.Client{Timeout: poll.Timeout, Transport: &http.Transport{MaxIdleConnsPerHost: 100}}
	t.Cleanup(f.client.CloseIdleConnections)

	// Start the nodes.
	b := Config{HTTP: f.httpAddr, RESP: f.respAddr, GRPC: f.grpcAddr, TempDir: dir, Deadline: deadline, Foreground: true}
	b.HTTP2Directive = strings.Contains(kind, "nginx") && HasHTTP2Directive(t.Context(), "nginx")
	f.url = "http://" + f.httpAddr
	kind, useCluster := strings.CutSuffix(kind, " with cluster ID")
	if useCluster {
		b.Cluster = testCluster
	}
	kind, useTLS := strings.CutSuffix(kind, " with TLS")
	if useTLS {
		b.TLS = f.enableTLS(dir)
	}
	for i := range 3 {
		n := &fakeNode{
			t: t, name: fmt.Sprintf("n%d", i+1), httpAddr: freeAddr(t), respAddr: freeAddr(t),
			writes: &f.writes, conns: map[net.Conn]bool{},
		}
		if useTLS {
			config := f.ca.ServerConfig(t, withName(nodeName))
			config.NextProtos = []string{"http/1.1", "h2"}
			n.tls.Store(config)
		}
		n.start()
		t.Cleanup(n.kill)
		f.nodes = append(f.nodes, n)
		b.Nodes = append(b.Nodes, Node{n.name, n.httpAddr, n.respAddr})
	}

	// Write the configuration.
	path := filepath.Join(dir, "balancer.conf")
	var out bytes.Buffer
	cmd := exec.Command("nginx", "-e", "stderr", "-g", "daemon off; master_process off; pid "+path+".pid;", "-c", path)
	render := b.NGINX
	switch kind {
	case "watched nginx": // reloading requires a master process
		cmd = exec.Command("nginx", "-e", "stderr", "-g", "daemon off; pid "+path+".pid;", "-c", path)
	case "haproxy":
		f.grpcAddr = f.httpAddr
		f.haproxySocket = filepath.Join(dir, "control")
		b.ControlSocket = f.haproxySocket
		cmd = exec.Command("haproxy", "-db", "-f", path)
		render = b.HAProxy
	}
	text, err := render()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(strings.NewReplacer(edits...).Replace(string(text))), 0o644); err != nil {
		t.Fatal(err)
	}

	// Start the load balancer.
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	exited := make(chan struct{})
	go func() {
		cmd.Wait()
		close(exited)
	}()
	t.Cleanup(func() {
		cmd.Process.Signal(syscall.SIGTERM)
		<-exited
		if t.Failed() {
			t.Logf("%s output:\n%s", kind, &out)
		}
	})
	poll.Until(t, "the load balancer to start", func() bool {
		select {
		case <-exited:
			t.Fatal(NGINXError(errors.New("load balancer exited"), out.Bytes()))
		default:
		}
		return f.send("GET", "/balancer", "") == http.StatusOK
	})
	if f.isHAProxy() {
		// Until a node has passed a check, its state is "UP 1/2", and a single slow check marks it down.
		for _, n := range f.nodes {
			poll.Until(t, n.name+" to pass a check", func() bool { return f.serverState("http", n.name) == "UP" })
		}
	}

	if kind == "watched nginx" {
		w := NGINXWatcher{Config: b, Path: path, Interval: 100 * time.Millisecond, Logger: slog.New(slog.DiscardHandler)}
		w.Reload = func(context.Context) error {
			f.reloads.Add(1)
			return cmd.Process.Signal(syscall.SIGHUP)
		}
		ctx, stop := context.WithCancel(context.Background())
		var wg sync.WaitGroup
		wg.Go(func() {
			if err := w.Run(ctx); err != nil {
				t.Error(err)
			}
		})
		t.Cleanup(func() { stop(); wg.Wait() })
	}
	return f
}

// send sends a request through the load balancer and returns the status, or 0 if the connection fails.
// key is the Idempotency-Key, and may be empty. A status of 502 or above fails the test unless the
// body reports an unknown outcome.
func (f *fixture) send(method, path, key string) int {
	status, _ := f.sendTracked(method, path, key)
	return status
}

// sendTracked is like send, but also returns the name of the write, for use with deliveries.
func (f *fixture) sendTracked(method, path, key string) (status int, name string) {
	var body io.Reader
	if method != "GET" {
		name = fmt.Sprintf("%s %d ", method, f.writeSeq.Add(1))
		body = strings.NewReader(name + padding)
	}
	req, err := http.NewRequest(method, f.url+path, body)
	if err != nil {
		f.t.Error(err)
		return 0, name
	}
	req.GetBody = nil // disables the transport's automatic retry
	if key != "" {
		req.Header.Set("Idempotency-Key", key)
	}
	resp, err := f.client.Do(req)
	if err != nil {
		return 0, name
	}
	defer resp.Body.Close()
	response, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, name
	}
	if resp.StatusCode >= http.StatusBadGateway && resp.StatusCode <= http.StatusGatewayTimeout {
		var problem struct{ Type, Outcome string }
		err := json.Unmarshal(response, &problem)
		if err != nil || problem.Outcome != "unknown" || problem.Type != "urn:quipu:problem:unknown" {
			f.t.Errorf("%s: got status %d with body %s, want an unknown outcome", method, resp.StatusCode, response)
		}
	}
	return resp.StatusCode, name
}

// failFirstAttempt makes the nodes lose the response to the next request, and answer later ones with status.
// It returns the number of attempts.
func (f *fixture) failFirstAttempt(status int) *atomic.Int64 {
	attempts := new(atomic.Int64)
	for _, n := range f.nodes {
		n.setHandler(func(w http.ResponseWriter, _ *http.Request) {
			if attempts.Add(1) == 1 {
				panic(http.ErrAbortHandler)
			}
			w.WriteHeader(status)
		})
	}
	return attempts
}

// deliveries returns how many times the nodes have received the complete write.
func (f *fixture) deliveries(name string) int64 {
	count, ok := f.writes.Load(name)
	if !ok {
		return 0
	}
	return count.(*atomic.Int64).Load()
}

// waitUntilDown waits until HAProxy has marked n down in the given backends.
func (f *fixture) waitUntilDown(n *fakeNode, backends ...string) {
	f.t.Helper()
	for _, backend := range backends {
		poll.Until(f.t, backend+"/"+n.name+" to be down", func() bool { return f.serverState(backend, n.name) == "DOWN" })
	}
}

// serverState returns HAProxy's status for a node, such as "UP" or "DOWN".
func (f *fixture) serverState(backend, node string) string {
	c, err := net.Dial("unix", f.haproxySocket)
	if err != nil {
		return ""
	}
	defer c.Close()
	io.WriteString(c, "show stat\n")
	stats, _ := io.ReadAll(c)
	const backendColumn, serverColumn, statusColumn = 0, 1, 17
	for line := range strings.Lines(string(stats)) {
		fields := strings.Split(line, ",")
		if len(fields) > statusColumn && fields[backendColumn] == backend && fields[serverColumn] == node {
			return fields[statusColumn]
		}
	}
	return ""
}
