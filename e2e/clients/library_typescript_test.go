//go:build integration

package clients

import (
	"os"
	"testing"

	"github.com/quipudb/quipu/e2e"
)

// TestTypeScriptLibrary runs the tests of clients/typescript. They also install the package and run its README.
func TestTypeScriptLibrary(t *testing.T) {
	e2e.RegisterSources()
	cmd := program(t, "npm", "run", "--prefix", e2e.CopyTypeScriptLibrary(t), "test")
	cmd.Env = append(os.Environ(), "QUIPU="+e2e.Binary)
	runToEnd(t, cmd)
}
