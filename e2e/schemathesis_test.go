//go:build integration

package e2e

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/repo"
)

// TestSchemathesis checks /openapi.json against a real node with requests that Schemathesis generates from
// it. The integration tier uses a fixed seed. The long tier uses a new seed and many more examples,
// and checks the document with strings too.
func TestSchemathesis(t *testing.T) {
	runSchemathesis(t, "/openapi.json")
	if longTier {
		runSchemathesis(t, "/openapi.json?int64=string")
	}
}

func runSchemathesis(t *testing.T, document string) {
	dir := repo.Path(t, "e2e/testdata/schemathesis")
	python := filepath.Join(pinnedDir(t, "schemathesis", filepath.Join(dir, "requirements.txt")), "bin", "python")
	contents := make(map[string][]byte) // reading each file also makes the test cache depend on it
	for _, name := range []string{"schemathesis.toml", "hooks.py"} {
		var err error
		if contents[name], err = os.ReadFile(filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}

	seed, examples := uint64(1), 10
	if longTier {
		seed, examples = randomSeed(t), 300
	}
	n := startSecuredNode(t)
	cmd := exec.CommandContext(t.Context(), python,
		"-m", "schemathesis.cli", "--config-file", filepath.Join(dir, "schemathesis.toml"),
		"run", n.url+document, "--tls-verify", n.caPEM, "--header", "Authorization: Bearer "+n.token,
		"--seed", fmt.Sprint(seed), "--max-examples", fmt.Sprint(examples), "--no-color")
	cmd.Dir = t.TempDir()
	if err := os.WriteFile(filepath.Join(cmd.Dir, "hooks.py"), contents["hooks.py"], 0o600); err != nil {
		t.Fatal(err)
	}
	cmd.Env = append(os.Environ(), "PYTHONHASHSEED=0", "NO_PROXY=127.0.0.1")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("Schemathesis: %v\n%s\nnode:\n%s", err, out, n.out.String())
	}
	t.Logf("%s", out)
}

// pinnedDir returns the directory in which scripts/install-test-deps.sh has installed the packages that
// versionsFile lists.
func pinnedDir(t *testing.T, name, versionsFile string) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	if err != nil {
		t.Fatal(err)
	}
	versions, err := os.ReadFile(versionsFile)
	if err != nil {
		t.Fatal(err)
	}
	hash := sha256.Sum256(versions)
	dir := filepath.Join(cache, "quipu-test", fmt.Sprintf("%s-%x", name, hash[:6]))
	if _, err := os.Stat(dir); err != nil {
		t.Fatalf("%s not found: %v; run scripts/install-test-deps.sh", name, err)
	}
	return dir
}
