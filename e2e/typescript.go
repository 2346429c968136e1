package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/repo"
)

// TypeScriptLibraryPath builds the library, and returns a NODE_PATH in which require finds it as quipu-client.
func TypeScriptLibraryPath(t *testing.T) string {
	t.Helper()
	dir := CopyTypeScriptLibrary(t)
	build := exec.CommandContext(t.Context(), "npm", "run", "--prefix", dir, "prepare")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("npm run prepare: %v\n%s", err, out)
	}
	return filepath.Dir(dir)
}

// CopyTypeScriptLibrary returns a temporary copy of the library's source, with its pinned tools.
func CopyTypeScriptLibrary(t *testing.T) string {
	t.Helper()
	source, dir := repo.Path(t, "clients/typescript"), filepath.Join(t.TempDir(), "quipu-client")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	entries, err := os.ReadDir(source)
	if err != nil {
		t.Fatal(err)
	}
	for _, entry := range entries {
		if slices.Contains([]string{"node_modules", "dist", "build"}, entry.Name()) {
			continue
		}
		if out, err := exec.Command("cp", "-R", filepath.Join(source, entry.Name()), dir).CombinedOutput(); err != nil {
			t.Fatalf("cp: %v\n%s", err, out)
		}
	}
	tools := PinnedDir(t, "client-typescript", filepath.Join(source, "package-lock.json"))
	if err := os.Symlink(filepath.Join(tools, "node_modules"), filepath.Join(dir, "node_modules")); err != nil {
		t.Fatal(err)
	}
	return dir
}
