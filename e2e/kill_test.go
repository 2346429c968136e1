// Package e2e runs the real binary as a process and real peers against it.
package e2e

import (
	"bufio"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/quipudb/quipu"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

var binary string

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "quipu-e2e-")
	if err != nil {
		panic(err)
	}
	binary = filepath.Join(dir, "quipu")
	if out, err := exec.Command("go", "build", "-o", binary, "../cmd/quipu").CombinedOutput(); err != nil {
		fmt.Fprintf(os.Stderr, "build: %v\n%s", err, out)
		os.Exit(1)
	}
	code := testserver.Main(m)
	os.RemoveAll(dir)
	os.Exit(code)
}

func cycles(t *testing.T) int {
	if n, err := strconv.Atoi(os.Getenv("QUIPU_KILL_CYCLES")); err == nil {
		return n
	}
	if testing.Short() {
		return 3
	}
	return 40
}

// TestKillCycles: load over both edges with and without request ids, kill -9
// at random moments, restart, check: acknowledged ≤ value ≤ sent, and equal
// where ids let every unknown be retried.
func TestKillCycles(t *testing.T) {
	seed := uint64(time.Now().UnixNano())
	if v, err := strconv.ParseUint(os.Getenv("QUIPU_SEED"), 10, 64); err == nil {
		seed = v
	}
	t.Logf("QUIPU_SEED=%d", seed)
	rng := rand.New(rand.NewPCG(seed, 1))
	s := newServer(t)
	var plainSent, plainAcked, keyed int64 // operations on the three counters
	var respSent, respAcked int64
	ids := quipu.NewIDSource(nil)
	s.start()
	for cycle := range cycles(t) {
		stop := make(chan struct{})
		var wg sync.WaitGroup
		var mu sync.Mutex
		var pending []string // keyed operations that have not been acknowledged
		wg.Go(func() {
			for n := 0; ; n++ {
				select {
				case <-stop:
					return
				default:
				}
				mu.Lock()
				plainSent++
				mu.Unlock()
				if ok, _ := s.add("plain", ""); ok {
					mu.Lock()
					plainAcked++
					mu.Unlock()
				}
			}
		})
		for range 2 {
			wg.Go(func() {
				for {
					select {
					case <-stop:
						return
					default:
					}
					id := ids.Next().String()
					if ok, _ := s.add("keyed", id); !ok {
						mu.Lock()
						pending = append(pending, id)
						mu.Unlock()
					}
					mu.Lock()
					keyed++
					mu.Unlock()
				}
			})
		}
		wg.Go(func() { s.pipeline(stop, &mu, &respSent, &respAcked) })
		time.Sleep(time.Duration(20+rng.IntN(180)) * time.Millisecond)
		s.kill()
		close(stop)
		wg.Wait()
		s.start()
		for _, id := range pending {
			if ok, err := s.add("keyed", id); !ok {
				t.Fatalf("cycle %d: retry of %s: %v", cycle, id, err)
			}
		}
		check := func(name string, least, most int64) {
			t.Helper()
			if v := s.get(name); v < least || v > most {
				t.Fatalf("cycle %d: %s stands at %d, acknowledged %d, sent %d", cycle, name, v, least, most)
			}
		}
		check("plain", plainAcked, plainSent)
		check("resp", respAcked, respSent)
		check("keyed", keyed, keyed)
	}
	t.Logf("plain %d of %d acknowledged, resp %d of %d, keyed %d", plainAcked, plainSent, respAcked, respSent, keyed)
	if plainAcked == 0 || respAcked == 0 || keyed == 0 {
		t.Fatal("nothing was acknowledged")
	}
	s.stop()
	if out, err := exec.Command(binary, "verify", s.dir).CombinedOutput(); err != nil {
		t.Fatalf("verify: %v\n%s", err, out)
	}
}

// pipeline sends INCR in bursts of 16 over RESP and counts the answers.
func (s *server) pipeline(stop chan struct{}, mu *sync.Mutex, sent, acked *int64) {
	c, err := net.Dial("tcp", s.resp)
	if err != nil {
		return
	}
	defer c.Close()
	r := bufio.NewReader(c)
	for {
		select {
		case <-stop:
			return
		default:
		}
		mu.Lock()
		*sent += 16
		mu.Unlock()
		if _, err := io.WriteString(c, strings.Repeat("INCR resp\r\n", 16)); err != nil {
			return
		}
		for range 16 {
			line, err := r.ReadString('\n')
			if err != nil {
				return
			}
			if strings.HasPrefix(line, ":") {
				mu.Lock()
				*acked++
				mu.Unlock()
			}
		}
	}
}

// TestDataFolder: a folder in use, of another node, or damaged is refused with
// a clear reason.
func TestDataFolder(t *testing.T) {
	s := newServer(t)
	s.start()
	s.add("c", "")
	second := func(node string) string {
		out, err := exec.Command(binary, "serve", "--data", s.dir, "--node", node, "--http", "127.0.0.1:0", "--resp", "127.0.0.1:0").CombinedOutput()
		if err == nil {
			t.Fatal("a second process was let in")
		}
		return string(out)
	}
	if out := second("n"); !strings.Contains(out, fmt.Sprintf("in use by process %d", s.cmd.Process.Pid)) {
		t.Fatalf("in use: %s", out)
	}
	s.kill()
	if out := second("other"); !strings.Contains(out, `belongs to node "n"`) {
		t.Fatalf("another node: %s", out)
	}
	segment := s.flipInLog()
	s.mustEnd(exitDamage, "log damaged: "+segment+" at offset 4096")
}

// flipInLog changes a bit of the first record in the log.
func (s *server) flipInLog() (segment string) {
	s.t.Helper()
	segments, _ := filepath.Glob(filepath.Join(s.dir, "wal", "*.wal"))
	f, err := os.OpenFile(segments[0], os.O_RDWR, 0)
	if err != nil {
		s.t.Fatal(err)
	}
	defer f.Close()
	b := make([]byte, 1)
	f.ReadAt(b, 4096+50)
	f.WriteAt([]byte{b[0] ^ 1}, 4096+50)
	return segments[0]
}

// TestRedisTools: redis-cli and redis-benchmark work as they are.
func TestRedisTools(t *testing.T) {
	if os.Getenv("QUIPU_WITHOUT_REDIS") != "" || testing.Short() {
		t.Skip("needs redis-cli and redis-benchmark")
	}
	s := newServer(t)
	s.start()
	_, port, _ := net.SplitHostPort(s.resp)
	cli := func(args ...string) string {
		t.Helper()
		out, err := exec.Command("redis-cli", append([]string{"-p", port}, args...)...).CombinedOutput()
		if err != nil {
			t.Fatalf("redis-cli %v: %v\n%s", args, err, out)
		}
		return strings.TrimSpace(string(out))
	}
	for _, row := range [][2]string{{"incrby hits 5", "5"}, {"get hits", "5"}, {"sadd s a b a", "2"}, {"scard s", "2"}, {"dbsize", "2"}, {"ttl hits", "-1"}} {
		if got := cli(strings.Fields(row[0])...); got != row[1] {
			t.Errorf("redis-cli %s printed %q, want %q", row[0], got, row[1])
		}
	}
	if out, err := exec.Command("redis-benchmark", "-p", port, "-t", "incr", "-n", "20000", "-c", "20", "-P", "8", "-q").CombinedOutput(); err != nil {
		t.Fatalf("redis-benchmark: %v\n%s", err, out)
	}
	if v := s.get("counter:__rand_int__"); v < 20000 || v > 20000+20*8 {
		t.Fatalf("redis-benchmark sent 20000, counted %d", v)
	}
}
