//go:build integration

package clients

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-redis/redis_rate/v10"
	"github.com/redis/go-redis/v9"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/testutil/redistest"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// This file tests the unmodified packages and tools of docs/use/redis.md. redis_load_test.go adds node failures.

// packageChecks check the public API of packages, on the empty database at a URL.
var packageChecks = map[string]func(t *testing.T, url string){
	"python":     func(t *testing.T, url string) { runToEnd(t, pythonProgram(t, "api.py", "REDIS_URL="+url)) },
	"javascript": func(t *testing.T, url string) { runToEnd(t, javascriptProgram(t, "api.js", "REDIS_URL="+url)) },
	"go":         checkRedisRate,
	"tools":      checkRedisTools,
}

// checkPackages runs packageChecks concurrently, each in its own database.
func checkPackages(t *testing.T, addr string) {
	var wg sync.WaitGroup
	database := 0
	for name, check := range packageChecks {
		database++
		url := fmt.Sprintf("redis://%s/%d", addr, database)
		wg.Go(func() { t.Run(name, func(t *testing.T) { check(t, url) }) })
	}
	wg.Wait()
}

// TestPackagesOnRedis checks that packageChecks expect the behavior of a real Redis.
func TestPackagesOnRedis(t *testing.T) { checkPackages(t, redistest.Start(t)) }

// TestPackagesWithTokens checks the packages with the tokens that the guide recommends.
func TestPackagesWithTokens(t *testing.T) {
	n := &e2e.SecuredNode{Server: e2e.NewServer(t), FilesDir: t.TempDir()}
	tokens := make(map[string]string)
	for name := range packageChecks {
		tokens[name] = n.CreateToken(name, "--permission=write", "--tenant="+name)
	}
	tokens["tools"] = n.CreateToken("monitor", "--permission=write", "--tenant=_node", "--tenant=default")
	n.Start("--auth-file", filepath.Join(n.FilesDir, "tokens.json"))
	for name, check := range packageChecks {
		t.Run(name, func(t *testing.T) { check(t, fmt.Sprintf("redis://default:%s@%s/0", tokens[name], n.RESPAddr)) })
	}
}

// program returns a command that is killed when the test ends, or after twice WaitTimeout.
func program(t *testing.T, name string, args ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(t.Context(), 2*e2e.WaitTimeout)
	t.Cleanup(cancel)
	return exec.CommandContext(ctx, name, args...)
}

func pythonProgram(t *testing.T, file string, env ...string) *exec.Cmd {
	dir := repo.Path(t, "e2e/clients/testdata/redis/python")
	packages := e2e.PinnedDir(t, "redis-python", filepath.Join(dir, "requirements.txt"))
	cmd := program(t, filepath.Join(packages, "bin", "python"), "-B", filepath.Join(dir, file))
	cmd.Env = append(os.Environ(), env...)
	return cmd
}

func javascriptProgram(t *testing.T, file string, env ...string) *exec.Cmd {
	dir := repo.Path(t, "e2e/clients/testdata/redis/javascript")
	packages := e2e.PinnedDir(t, "redis-javascript", filepath.Join(dir, "package-lock.json"))
	cmd := program(t, "node", filepath.Join(dir, file))
	path := filepath.Join(packages, "node_modules")
	if file == "service.js" { // the build takes seconds, and no other program needs it
		path += ":" + e2e.TypeScriptLibraryPath(t)
	}
	cmd.Env = append(append(os.Environ(), env...), "NODE_PATH="+path)
	return cmd
}

// runToEnd runs a command that must succeed, and returns its output.
func runToEnd(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %v\n%s", cmd, err, out)
	}
	return string(out)
}

// startListener runs a command until the test ends, and waits until it listens on addr.
func startListener(t *testing.T, cmd *exec.Cmd, addr string) *e2e.OutputBuffer {
	t.Helper()
	out := new(e2e.OutputBuffer)
	cmd.Stdout, cmd.Stderr = out, out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cmd.Wait() })
	e2e.WaitFor(t, cmd.String()+" to listen", func() error {
		conn, err := e2e.DialTCP(addr)
		if err != nil {
			return fmt.Errorf("%w\n%s", err, out)
		}
		return conn.Close()
	})
	return out
}

// goRedisAt returns a client with the default options, which include retries.
func goRedisAt(t *testing.T, url string) *redis.Client {
	options, err := redis.ParseURL(url)
	if err != nil {
		t.Fatal(err)
	}
	client := redis.NewClient(options)
	t.Cleanup(func() { client.Close() })
	return client
}

// httpGet returns the status and body of a response. If there is none, it returns 0 and the error text.
func httpGet(client *http.Client, url string) (status int, body string) {
	resp, err := client.Get(url)
	if err != nil {
		return 0, err.Error()
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, err.Error()
	}
	return resp.StatusCode, string(data)
}

func checkRedisRate(t *testing.T, url string) {
	ctx := t.Context()
	limiter := redis_rate.NewLimiter(goRedisAt(t, url+"?read_timeout=1m"))
	limit := redis_rate.Limit{Rate: 1, Period: time.Hour, Burst: 10}
	expect := func(wantAllowed, wantRemaining, wantResetHours int) func(*redis_rate.Result, error) {
		return func(got *redis_rate.Result, err error) {
			t.Helper()
			if err != nil || got.Allowed != wantAllowed || got.Remaining != wantRemaining ||
				int(got.ResetAfter.Round(time.Hour).Hours()) != wantResetHours || (got.RetryAfter > 0) != (wantAllowed == 0) {
				t.Fatalf("got %+v, %v; want %d allowed, %d remaining and a reset after %d h",
					got, err, wantAllowed, wantRemaining, wantResetHours)
			}
		}
	}
	expect(1, 9, 1)(limiter.Allow(ctx, "a", limit))
	expect(4, 5, 5)(limiter.AllowN(ctx, "a", limit, 4))
	expect(0, 0, 5)(limiter.AllowN(ctx, "a", limit, 6))
	expect(2, 3, 7)(limiter.AllowAtMost(ctx, "a", limit, 2))
	expect(3, 0, 10)(limiter.AllowAtMost(ctx, "a", limit, 8))
	expect(0, 0, 10)(limiter.Allow(ctx, "a", limit))
	if err := limiter.Reset(ctx, "a"); err != nil {
		t.Fatal(err)
	}
	expect(1, 9, 1)(limiter.Allow(ctx, "a", limit))
}

// checkRedisTools checks redis-cli, redis_exporter and the introspection of go-redis.
func checkRedisTools(t *testing.T, url string) {
	client := goRedisAt(t, url+"?read_timeout=1m")
	for _, command := range [][]any{
		{"SET", "counter", 12345}, {"SADD", "set", "a", "b", "c"}, {"HSET", "hash", "a", 1, "b", 2},
	} {
		if err := client.Do(t.Context(), command...).Err(); err != nil {
			t.Fatal(err)
		}
	}
	database := client.Options().DB
	if info, err := client.ClientInfo(t.Context()).Result(); err != nil || info.DB != database {
		t.Errorf("CLIENT INFO: got %+v, %v; want database %d", info, err, database)
	}

	e2e.CheckContains(t, runToEnd(t, program(t, "redis-cli", "-u", url, "--scan")), "counter\n", "set\n", "hash\n")
	e2e.CheckContains(t, runToEnd(t, program(t, "redis-cli", "-u", url, "--bigkeys")), "Sampled 3 keys",
		`string found '"counter"' has 5 bytes`, `set found '"set"' has 3 members`, `hash found '"hash"' has 2 fields`)
	checkExporter(t, url, database)

	// redis-cli --stat runs until it is killed, and buffers its output unless stdbuf prevents that.
	stat := program(t, "stdbuf", "-oL", "redis-cli", "-u", url, "--stat")
	out, err := stat.StdoutPipe()
	if err == nil {
		err = stat.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { stat.Wait() })
	lines := bufio.NewScanner(out)
	for range 3 { // two lines of headings, and the first sample
		lines.Scan()
	}
	// The columns are keys, memory, clients, blocked clients, requests and connections.
	if !regexp.MustCompile(`^[1-9]\d* +[\d.]+[KMG] +[1-9]\d* +0 +[1-9]\d* \(\+0\) +[1-9]\d* *$`).
		MatchString(lines.Text()) {
		t.Errorf("redis-cli --stat: got the sample %q", lines.Text())
	}
}

func checkExporter(t *testing.T, url string, database int) {
	addr := e2e.FreeAddr(t)
	log := startListener(t, program(t, "prometheus-redis-exporter", "-redis.addr", url, "-web.listen-address", addr,
		"-redis-only-metrics", "-check-single-keys", fmt.Sprintf("db%d=counter", database)), addr)
	var metrics string
	e2e.WaitFor(t, "the exporter to report the keys", func() error { // INFO uses stale reads
		_, metrics = httpGet(http.DefaultClient, "http://"+addr+"/metrics")
		if !strings.Contains(metrics, fmt.Sprintf("redis_db_keys{db=\"db%d\"} 3\n", database)) {
			return fmt.Errorf("got:\n%s%s", metrics, log)
		}
		return nil
	})
	e2e.CheckContains(t, metrics, "redis_up 1\n", `redis_exporter_last_scrape_error{err=""} 0`, `key="counter"} 12345`,
		"redis_blocked_clients 0\n", "redis_cluster_enabled 0\n", "\nredis_uptime_in_seconds ",
		"\nredis_cpu_user_seconds_total ")
	for _, name := range []string{
		"memory_used_bytes", "memory_used_rss_bytes", "connected_clients", "commands_processed_total",
	} {
		if !regexp.MustCompile(`\nredis_` + name + ` [1-9]`).MatchString(metrics) {
			t.Errorf("redis_%s is missing or zero:\n%s", name, metrics)
		}
	}
	if lines := strings.Count(metrics, "\n"); lines > 1000 || strings.Contains(log.String(), "level=error") {
		t.Errorf("got %d lines, want at most 1000 and no error in the log:\n%s", lines, log)
	}
}

// startHAProxy runs HAProxy with the configuration from quipu balancer, and returns its addresses.
func startHAProxy(t *testing.T, nodes []*e2e.Server) (httpAddr, respAddr string) {
	httpAddr, respAddr = e2e.FreeAddr(t), e2e.FreeAddr(t)
	args := []string{"balancer", "haproxy", "--http", httpAddr, "--resp", respAddr}
	for _, n := range nodes {
		_, respPort, _ := net.SplitHostPort(n.RESPAddr)
		args = append(args, fmt.Sprintf("--nodes=%s=%s:%s", n.Name, n.HTTPAddr, respPort))
	}
	config := filepath.Join(t.TempDir(), "haproxy.cfg")
	if err := os.WriteFile(config, []byte(runToEnd(t, program(t, e2e.Binary, args...))), 0o600); err != nil {
		t.Fatal(err)
	}
	startListener(t, exec.CommandContext(t.Context(), "haproxy", "-db", "-f", config), respAddr) // without a time limit
	return httpAddr, respAddr
}
