//go:build integration

package deployment

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	quipuclient "github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/auth"
	"github.com/quipudb/quipu/internal/store"
	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/testutil/testcert"
)

// secureCluster is three nodes with tokens and TLS behind a load balancer, set up as in the guide.
type secureCluster struct {
	e2e.Cluster
	dir                string
	ca                 *testcert.Authority
	files              testcert.Files
	authFile           string
	monitorToken       string // may read the state of the nodes
	shopToken          string // may write to the tenant shop
	httpAddr, respAddr string // of the load balancer
	grpcAddr           string
	balancerLog        e2e.OutputBuffer
}

// startSecureCluster uses the embedded store if db is zero.
func startSecureCluster(t *testing.T, lb string, db e2e.Database) *secureCluster {
	c := &secureCluster{
		Cluster: e2e.Cluster{T: t}, dir: t.TempDir(), ca: testcert.NewAuthority(t),
		httpAddr: e2e.FreeAddr(t), respAddr: e2e.FreeAddr(t),
	}
	c.authFile = filepath.Join(c.dir, "tokens.json")
	c.files = c.issueCertificate(100)
	var errs [2]error
	c.monitorToken, errs[0] = auth.Create(c.authFile, auth.Token{
		Name: "monitor", Permission: auth.Read, Tenants: []string{"_node"},
	})
	c.shopToken, errs[1] = auth.Create(c.authFile, auth.Token{
		Name: "shop", Permission: auth.Write, Tenants: []string{"shop"},
	})
	if err := errors.Join(errs[:]...); err != nil {
		t.Fatal(err)
	}

	peers := []string{e2e.FreeAddr(t), e2e.FreeAddr(t), e2e.FreeAddr(t)}
	for i, peer := range peers {
		n := db.NewNode(t, fmt.Sprint("n", i+1), "--peer", peer, "--peer-secret", "0123456789abcdef",
			"--auth-file", c.authFile, "--tls-cert", c.files.Cert, "--tls-key", c.files.Key)
		if db.Args == nil {
			others := slices.Concat(peers[:i], peers[i+1:])
			n.Args = append(n.Args, "--join", strings.Join(others, ","), fmt.Sprint("--bootstrap=", i == 0))
		}
		n.Dial = func(addr string) (net.Conn, error) { return tls.Dial("tcp", addr, c.ca.ClientConfig()) }
		n.Client.Transport = bearerTransport{n.Client.Transport, c.monitorToken}
		c.Nodes = append(c.Nodes, n)
	}
	if db.Args == nil {
		c.StartAll()
	} else {
		const shards = 4
		db.Init(t, "--shards", fmt.Sprint(shards))
		(&e2e.TableCluster{Cluster: c.Cluster, Shards: shards}).StartAll()
	}
	c.startBalancer(lb)
	return c
}

// bearerTransport adds a token to every request.
type bearerTransport struct {
	next  http.RoundTripper
	token string
}

func (b bearerTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	req = req.Clone(req.Context())
	req.Header.Set("Authorization", "Bearer "+b.token)
	return b.next.RoundTrip(req)
}

// StartBalancer runs haproxy or nginx, with the configuration from quipu balancer, until the test ends.
func (c *secureCluster) startBalancer(kind string) {
	args := []string{"balancer", kind, "--http", c.httpAddr, "--resp", c.respAddr,
		"--tls-cert", c.files.Cert, "--tls-key", c.files.Key, "--tls-ca", c.files.CA}
	c.grpcAddr = c.httpAddr
	if kind == "nginx" {
		c.grpcAddr = e2e.FreeAddr(c.T)
		args = append(args, "--grpc", c.grpcAddr)
	}
	for _, n := range c.Nodes {
		_, respPort, _ := net.SplitHostPort(n.RESPAddr)
		args = append(args, "--nodes", n.HTTPAddr+":"+respPort)
	}
	path := filepath.Join(c.dir, "balancer.conf")
	if err := os.WriteFile(path, []byte(c.Nodes[0].MustRun(args...)+"\n"), 0o600); err != nil {
		c.T.Fatal(err)
	}
	cmd := exec.CommandContext(c.T.Context(), kind, map[string][]string{
		"haproxy": {"-db", "-f", path},
		"nginx":   {"-e", "stderr", "-c", path, "-g", "daemon off; master_process off; pid " + path + ".pid;"},
	}[kind]...)
	c.balancerLog.File = c.T.Output()
	cmd.Stdout, cmd.Stderr = &c.balancerLog, &c.balancerLog
	if err := cmd.Start(); err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(func() { cmd.Wait() })
	client := c.goClient()
	e2e.WaitFor(c.T, kind+" to start", func() error { return client.Ready(c.T.Context()) })
}

func (c *secureCluster) issueCertificate(serial int64) testcert.Files {
	return c.ca.WriteFiles(c.T, c.dir, func(cert *x509.Certificate) {
		cert.DNSNames, cert.SerialNumber = []string{"localhost"}, big.NewInt(serial)
	})
}

// An incrementer adds 1 to a counter with the given request ID, and returns the new value.
type incrementer func(id string) (int64, error)

// parseValue returns the integer that a program printed, or an error with its output.
func parseValue(out []byte, err error) (int64, error) {
	value, parseErr := strconv.ParseInt(strings.TrimSpace(string(out)), 10, 64)
	if err != nil || parseErr != nil {
		return 0, fmt.Errorf("got output %q, error %v", out, err)
	}
	return value, nil
}

func (c *secureCluster) curl(id string) (int64, error) {
	out, err := exec.Command("curl", "-sS", "--noproxy", "*", "--max-time", "30", "--cacert", c.files.CA, "-X", "POST",
		"-H", "Authorization: Bearer "+c.shopToken, "-H", "Idempotency-Key: "+id,
		"https://"+c.httpAddr+"/v1/tenants/shop/counters/curl/add").CombinedOutput()
	var response struct{ Value json.RawMessage }
	if json.Unmarshal(out, &response) == nil && response.Value != nil {
		out = response.Value
	}
	return parseValue(out, err)
}

func (c *secureCluster) redisCLI(id string) (int64, error) {
	_, port, _ := net.SplitHostPort(c.respAddr)
	cmd := exec.Command("redis-cli", "--tls", "--cacert", c.files.CA, "-p", port, "QUIPU.ONCE", id, "INCR", "redis-cli")
	cmd.Env = append(os.Environ(), "REDISCLI_AUTH="+c.shopToken)
	return parseValue(cmd.CombinedOutput())
}

// redisPy starts one process, so that its connection is open when a node is killed.
func (c *secureCluster) redisPy() incrementer {
	_, port, _ := net.SplitHostPort(c.respAddr)
	cmd := exec.CommandContext(c.T.Context(), e2e.RedisPyPython(c.T), "testdata/secure_client.py", port,
		c.files.CA, "redis-py")
	cmd.Env, cmd.Stderr = append(os.Environ(), "TOKEN="+c.shopToken), c.T.Output()
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(func() { cmd.Wait() })
	lines := bufio.NewReader(out)
	return func(id string) (int64, error) {
		fmt.Fprintln(in, id)
		return parseValue(lines.ReadBytes('\n'))
	}
}

func (c *secureCluster) goClient() *quipuclient.Client {
	client, err := quipuclient.New(quipuclient.Config{
		Servers: []string{c.httpAddr}, Tenant: "shop", Token: c.shopToken, TLS: c.ca.ClientConfig(), Timeout: time.Minute,
	})
	if err != nil {
		c.T.Fatal(err)
	}
	c.T.Cleanup(client.CloseIdle)
	return client
}

// incrementUntilDone increments a counter until ctx is done, and retries each write until it is
// acknowledged. The nth write must return n.
func incrementUntilDone(ctx context.Context, t *testing.T, name string, increment incrementer, count *atomic.Int64) {
	for ids := store.NewIDSource(nil); ctx.Err() == nil; time.Sleep(5 * time.Millisecond) {
		id, value := ids.Next().String(), int64(0)
		err := poll.Within(e2e.WaitTimeout, func() (err error) {
			value, err = increment(id)
			return err
		})
		if want := count.Add(1); value != want {
			t.Errorf("%s: got %d, %v; want %d", name, value, err, want)
			return
		}
	}
}

// TestSecureCluster checks that four clients count exactly with tokens and TLS through a load balancer, while every
// node is killed in turn and the certificate is rotated.
func TestSecureCluster(t *testing.T) {
	t.Run("haproxy-raft", func(t *testing.T) { testSecureCluster(t, startSecureCluster(t, "haproxy", e2e.Database{})) })
	if e2e.LongTier {
		t.Run("nginx-bigtable", func(t *testing.T) {
			testSecureCluster(t, startSecureCluster(t, "nginx", e2e.NewBigtable(t)))
		})
	}
}

func testSecureCluster(t *testing.T, c *secureCluster) {
	client := c.goClient()
	clients := map[string]incrementer{"curl": c.curl, "redis-cli": c.redisCLI, "redis-py": c.redisPy()}
	clients["go"] = func(id string) (int64, error) { return client.Add(t.Context(), "go", 1, quipuclient.WithID(id)) }
	ctx, stop := context.WithCancel(t.Context())
	var load sync.WaitGroup
	defer load.Wait()
	defer stop()
	counts := make(map[string]*atomic.Int64)
	for name, increment := range clients {
		count := new(atomic.Int64)
		counts[name] = count
		load.Go(func() { incrementUntilDone(ctx, t, name, increment, count) })
	}
	waitForProgress := func() {
		for name, count := range counts {
			before := count.Load()
			e2e.WaitUntil(c.T, name+" to count", func() bool { return t.Failed() || count.Load() >= before+2 })
		}
	}

	waitForProgress()
	for _, n := range c.Nodes {
		n.Kill()
		waitForProgress()
		n.Start()
		waitForProgress()
	}
	c.rotateCertificate()
	waitForProgress()
	stop()
	load.Wait()
	for name, count := range counts {
		if got, err := client.Get(t.Context(), name); got != count.Load() || err != nil {
			t.Errorf("%s: got %d, %v; want %d", name, got, err, count.Load())
		}
	}
	c.checkAdministration()

	if err := auth.Revoke(c.authFile, "shop"); err != nil {
		t.Fatal(err)
	}
	for name, increment := range clients {
		e2e.WaitUntil(c.T, name+" to be rejected", func() bool {
			_, err := increment("revoked")
			text := fmt.Sprint(err)
			return strings.Contains(text, "revoked") || strings.Contains(text, "NOAUTH") ||
				strings.Contains(text, "AuthenticationError")
		})
	}
}

// rotateCertificate replaces the certificate, and waits until the nodes and Redis clients see it.
func (c *secureCluster) rotateCertificate() {
	const serial = 101
	c.issueCertificate(serial)
	for _, addr := range []string{c.Nodes[0].HTTPAddr, c.Nodes[1].HTTPAddr, c.Nodes[2].HTTPAddr, c.respAddr} {
		e2e.WaitUntil(c.T, "the new certificate at "+addr, func() bool {
			conn, err := tls.Dial("tcp", addr, c.ca.ClientConfig())
			if err != nil {
				return false
			}
			defer conn.Close()
			return conn.ConnectionState().PeerCertificates[0].SerialNumber.Int64() == serial
		})
	}
}

// checkAdministration checks that quipu node status works through the load balancer, and that no process has
// logged a token.
func (c *secureCluster) checkAdministration() {
	status := c.Nodes[0].MustRun("node", "status", "n3", "--server", c.httpAddr,
		"--tls-ca", c.files.CA, "--token", c.monitorToken)
	e2e.CheckContains(c.T, status, "  requests")
	logs := c.balancerLog.String()
	for _, n := range c.Nodes {
		logs += n.Out.String()
	}
	if strings.Contains(logs, c.monitorToken) || strings.Contains(logs, c.shopToken) {
		c.T.Errorf("a log contains a token:\n%s", logs)
	}
}
