//go:build integration

package dashboard

import (
	"os/exec"
	"path/filepath"
	"testing"
)

// TestJavaScript runs the unit tests of the page in Node.js.
func TestJavaScript(t *testing.T) {
	files, err := filepath.Glob("test/*.test.js")
	if err != nil || len(files) == 0 {
		t.Fatalf("found no tests: %v", err)
	}
	node := exec.CommandContext(t.Context(), "node", append([]string{"--test"}, files...)...)
	if out, err := node.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}
