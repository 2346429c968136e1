// Package repo locates the files of this repository and builds its programs, for tests.
package repo

import (
	"os"
	"path/filepath"
	"testing"
)

// Path returns the absolute path of name, which is relative to the module root. The working
// directory must be inside the module, as it is under go test.
func Path(t testing.TB, name string) string {
	t.Helper()
	dir, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	for {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return filepath.Join(dir, name)
		}
		parent := filepath.Dir(dir)
		if parent == dir {
			t.Fatal("no go.mod in the working directory or its parents")
		}
		dir = parent
	}
}
