//go:build integration

package upgrade

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// A build is a source tree with its quipu binary.
type build struct {
	name         string // "previous" or "current"
	tree, binary string
}

type builds struct{ previous, current build }

func currentBuild(t *testing.T) build {
	return build{name: "current", tree: repo.Path(t, "."), binary: e2e.Binary}
}

// quipu returns a command that runs the binary.
func (b build) quipu(args ...string) *exec.Cmd { return exec.Command(b.binary, args...) }

// goTool returns a go command that runs in the tree. It has the test's build tags, so that it can use the build cache.
func (b build) goTool(verb string, args ...string) *exec.Cmd {
	tags := "-tags=" + strings.Join(repo.BuildTags(), ",")
	cmd := exec.Command("go", append([]string{verb, tags}, args...)...)
	cmd.Dir = b.tree
	return cmd
}

// features returns the features that the build's own copy of the drill has. It fails if one has since been removed or
// renamed.
func (b build) features(t *testing.T) (features []feature) {
	source, err := os.ReadFile(filepath.Join(b.tree, "e2e/upgrade/features_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	names := e2e.Submatches(`feature\{\s+name: +"(.+)"`, string(source))
	for _, feature := range allFeatures {
		if slices.Contains(names, feature.name) {
			features = append(features, feature)
		}
	}
	if len(features) == 0 || len(features) < len(names) {
		t.Fatalf("the %s build has the features %q, but allFeatures has only %d of them", b.name, names, len(features))
	}
	return features
}

// recordedReleases returns the releases, the newest first.
func recordedReleases(t *testing.T) []string {
	return strings.Fields(run(t, exec.Command(repo.Path(t, "scripts/previous-release.sh"), "list")))
}

// previousBuild unpacks a release into a temporary directory, and builds it there. The Makefile sets -trimpath, so
// Go's build cache provides every package that has been compiled before, in any directory.
func previousBuild(t *testing.T, release string) build {
	tree := t.TempDir()
	run(t, exec.Command(repo.Path(t, "scripts/previous-release.sh"), "unpack", release, tree))
	run(t, exec.Command("make", "-C", tree, "build", "VERSION="+release))

	for _, file := range []string{
		// The libraries' tests find their tools by the hash of these files, and only the current tools are installed.
		"clients/python/requirements-dev.txt", "clients/typescript/package-lock.json",
		"clients/typescript/scripts/build.mjs", // knows where the current compiler is
	} {
		run(t, exec.Command("cp", repo.Path(t, file), filepath.Join(tree, file)))
	}
	return build{name: "previous", tree: tree, binary: filepath.Join(tree, "bin/quipu")}
}

// run runs a command that must succeed, and returns its output.
func run(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	out, err := try(cmd)
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// try runs a command and returns its output. An error includes the command and the output.
func try(cmd *exec.Cmd) (string, error) {
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%v: %w\n%s", cmd, err, out)
	}
	return string(out), err
}
