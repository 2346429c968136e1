package repo

import (
	"os"
	"path/filepath"
	"testing"
)

// ReleaseOutput returns the directory in which a test named TestStoreRelease... writes its files. Under
// make store-release RELEASE=X, that is testdata/releases/X in dir, which is relative to the repository's root.
// Otherwise it is a temporary directory, so that the test runs, and keeps working, between releases too.
func ReleaseOutput(t testing.TB, dir string) string {
	t.Helper()
	release := os.Getenv("QUIPU_TEST_RELEASE")
	if release == "" {
		return t.TempDir()
	}
	output := Path(t, filepath.Join(dir, "testdata/releases", release))
	if err := os.MkdirAll(output, 0o755); err != nil {
		t.Fatal(err)
	}
	return output
}
