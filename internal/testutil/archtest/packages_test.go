package archtest

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/repo"
)

const (
	module       = "github.com/quipudb/quipu"
	clientModule = module + "/clients/go"
)

// layers lists the product's components from the bottom up. A component is a directory and its
// subdirectories, except those listed separately. It may import only its own packages and those of
// lower layers.
var layers = [][]string{
	{"clients/go/quipu"},
	{"clients/go/transport"},
	{"clients/go/client", "clients/go/persist/stream"},
	{"internal/invariants", "internal/naming", "internal/reload", "internal/reuse", "internal/timeline"},
	{"internal/spelling", "internal/store"},
	{"internal/background", "internal/limit", "internal/wire"},
	{"internal/auth", "internal/network", "internal/quotarules"},
	{"internal/ledger/bloom", "internal/ledger/kv"},
	{"internal/ledger/format", "internal/ledger/pebblekv"},
	{"internal/balancer", "internal/lease", "internal/ledger", "internal/ledger/offline", "internal/pool"},
	{"internal/ledger/backupfile"},
	{"internal/metering"},
	{"internal/raftstore/wal"},
	{"internal/raftstore/datadir", "internal/raftstore/logclock"},
	{"internal/raftstore/replica"},
	{"internal/raftstore/cluster"},
	{"internal/raftstore/health", "internal/raftstore/snapshot"},
	{"internal/raftstore/pipeline"},
	{"internal/api", "internal/raftstore", "internal/tablestore"},
	{"internal/node", "internal/supervisor"},
	{"internal/tool"},
	{"internal/cli"},
	{"cmd/quipu"},
}

// testOnly lists the packages, including their subpackages, that the binary must not link.
var testOnly = []string{
	module + "/internal/testutil",
	module + "/internal/auth/authtest",
	module + "/internal/lease/leasetest",
	module + "/internal/ledger/model",
	module + "/internal/raftstore/replica/replicatest",
	"cloud.google.com/go/bigtable/bttest",
	"github.com/anishathalye/porcupine",
	"github.com/redis/go-redis",
	"go.opentelemetry.io/otel/exporters",
	"go.uber.org/goleak",
	"pgregory.net/rapid",
}

// TestLayers checks that the packages in the binary import only lower layers.
func TestLayers(t *testing.T) {
	for _, pkg := range goList(t, "-deps", "./cmd/quipu") {
		if !strings.HasPrefix(pkg.ImportPath, module+"/") {
			continue
		}
		component, layer := componentOf(pkg.ImportPath)
		if component == "" {
			t.Errorf("%s is in no layer", pkg.ImportPath)
			continue
		}
		for _, path := range pkg.Imports {
			if imported, importedLayer := componentOf(path); imported != component && importedLayer >= layer {
				t.Errorf("%s (layer %d) imports %s (layer %d)", pkg.ImportPath, layer, path, importedLayer)
			}
		}
	}
}

func TestBinaryLinksNoTestCode(t *testing.T) {
	for _, pkg := range goList(t, "-deps", "./cmd/quipu") {
		if slices.ContainsFunc(testOnly, func(root string) bool { return isWithin(pkg.ImportPath, root) }) {
			t.Errorf("the binary links %s", pkg.ImportPath)
		}
	}
}

// TestClientDependencies checks what the Go client, with its tests, brings into an application's module.
func TestClientDependencies(t *testing.T) {
	allowed := []string{clientModule, "github.com/cenkalti/backoff", "github.com/cockroachdb/apd"}
	packages := goList(t, "-deps", "-test", clientModule+"/client", clientModule+"/quipu", clientModule+"/transport")
	for _, pkg := range packages {
		if !pkg.Standard && !slices.ContainsFunc(allowed, func(root string) bool { return isWithin(pkg.ImportPath, root) }) {
			t.Errorf("the Go client depends on %s", pkg.ImportPath)
		}
	}
}

// TestPersistDependencies checks that package persist links neither gRPC nor the server into an application.
func TestPersistDependencies(t *testing.T) {
	for _, pkg := range goList(t, "-deps", clientModule+"/persist") {
		if isWithin(pkg.ImportPath, "google.golang.org/grpc") || isWithin(pkg.ImportPath, module+"/internal") {
			t.Errorf("package persist depends on %s", pkg.ImportPath)
		}
	}
}

// TestFileSizes checks that no Go file, other than tests, has more than 1,000 lines.
func TestFileSizes(t *testing.T) {
	const maxLines = 1000
	for _, pkg := range goList(t, "./...", clientModule+"/...") {
		for _, name := range pkg.GoFiles {
			source, err := os.ReadFile(filepath.Join(pkg.Dir, name))
			if err != nil {
				t.Fatal(err)
			}
			if lines := bytes.Count(source, []byte("\n")); lines > maxLines {
				t.Errorf("%s/%s has %d lines, want at most %d", pkg.ImportPath, name, lines, maxLines)
			}
		}
	}
}

// componentOf returns the innermost component that contains a package, and the component's layer.
// It returns "" and -1 if there is none.
func componentOf(importPath string) (component string, layer int) {
	layer = -1
	for i, dirs := range layers {
		for _, dir := range dirs {
			if isWithin(importPath, module+"/"+dir) && len(dir) > len(component) {
				component, layer = dir, i
			}
		}
	}
	return component, layer
}

func isWithin(importPath, root string) bool { return strings.HasPrefix(importPath+"/", root+"/") }

type goPackage struct {
	ImportPath, Dir  string
	Imports, GoFiles []string
	Standard         bool
}

func goList(t *testing.T, args ...string) []goPackage {
	t.Helper()
	cmd := exec.Command("go", append([]string{"list", "-json=ImportPath,Dir,Imports,GoFiles,Standard"}, args...)...)
	cmd.Dir = repo.Path(t, ".")
	cmd.Stderr = t.Output()
	output, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	var packages []goPackage
	for decoder := json.NewDecoder(bytes.NewReader(output)); decoder.More(); {
		var pkg goPackage
		if err := decoder.Decode(&pkg); err != nil {
			t.Fatal(err)
		}
		packages = append(packages, pkg)
	}
	return packages
}
