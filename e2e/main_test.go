package e2e

import (
	"errors"
	"fmt"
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

	"github.com/quipudb/quipu/internal/network/freeport"
	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/testutil/repo"
	"github.com/quipudb/quipu/internal/testutil/testserver"
)

// binary is the path of the quipu executable under test.
var binary string

// longTier is true if the tests are built with the tag long.
var longTier bool

// waitTimeout bounds waits for other processes. It is longer than poll.Timeout because a cluster
// may share two cores with its clients and several JVMs.
const waitTimeout = 3 * time.Minute

func TestMain(m *testing.M) {
	// The developer's shell may point the quipu command at a real cluster.
	for _, name := range []string{"SERVER", "TENANT", "TOKEN", "TOKEN_FILE", "TLS_CA", "CLUSTER"} {
		os.Unsetenv("QUIPU_" + name)
	}
	dir, err := os.MkdirTemp("", "quipu-e2e-")
	if err != nil {
		panic(err)
	}
	binary = filepath.Join(dir, "quipu")
	code := 1
	if err := repo.Build(binary, "cmd/quipu", "testhooks"); err != nil {
		fmt.Fprintln(os.Stderr, err)
	} else {
		code = testserver.Main(m)
	}
	os.RemoveAll(dir)
	os.Exit(code)
}

// registerSources makes the go test cache depend on the source of the binary. The cache only tracks
// imported packages and files opened during a test, so this opens every source directory.
var registerSources = sync.OnceFunc(func() {
	list := exec.Command("go", "list", "-deps", "-f",
		"{{with .Module}}{{if or .Main .Replace}}{{$.Dir}}{{end}}{{end}}", "../cmd/quipu")
	out, err := list.Output()
	if err != nil {
		panic(err)
	}
	for dir := range strings.FieldsSeq(string(out)) {
		f, err := os.Open(dir)
		if err != nil {
			panic(err)
		}
		f.Close()
	}
})

func freeAddr(t *testing.T) string {
	t.Helper()
	addr, err := freeport.Addr()
	if err != nil {
		t.Fatal(err)
	}
	return addr
}

func copyDir(t *testing.T, dst, src string) {
	t.Helper()
	if err := os.CopyFS(dst, os.DirFS(src)); err != nil {
		t.Fatal(err)
	}
}

func dialTCP(addr string) (net.Conn, error) { return net.DialTimeout("tcp", addr, 10*time.Second) }

// waitFor is poll.UntilNoError with waitTimeout.
func waitFor(t *testing.T, description string, check func() error) {
	t.Helper()
	if err := poll.Within(waitTimeout, check); err != nil {
		t.Fatalf("timed out after %v waiting for %s: %v", waitTimeout, description, err)
	}
}

// waitUntil is waitFor with a boolean condition.
func waitUntil(t *testing.T, description string, condition func() bool) {
	t.Helper()
	waitFor(t, description, func() error {
		if !condition() {
			return errors.New("condition is false")
		}
		return nil
	})
}

// sized returns large in the long tier, and small otherwise.
func sized(small, large int) int {
	if longTier {
		return large
	}
	return small
}

// randomSeed logs and returns the value of QUIPU_SEED, or a new seed if the variable is not set.
func randomSeed(t *testing.T) uint64 {
	t.Helper()
	seed, err := strconv.ParseUint(os.Getenv("QUIPU_SEED"), 10, 64)
	if err != nil {
		seed = rand.Uint64()
	}
	t.Logf("QUIPU_SEED=%d", seed)
	return seed
}

func readRepoFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(repo.Path(t, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// checkContains reports an error for each of the wanted strings that out does not contain.
func checkContains(t *testing.T, out string, wants ...string) {
	t.Helper()
	for _, want := range wants {
		if !strings.Contains(out, want) {
			t.Errorf("output does not contain %q:\n%s", want, out)
		}
	}
}
