package repo

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
)

// Binary builds the quipu command in a temporary directory, and returns its path.
func Binary(t testing.TB, extraTags ...string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "quipu")
	if err := Build(path, "cmd/quipu", extraTags...); err != nil {
		t.Fatal(err)
	}
	return path
}

// Build writes the program in dir, which is relative to the module root, to path. It uses the build
// tags of the running test, so that the dependencies come from the build cache.
func Build(path, dir string, extraTags ...string) error {
	tags := strings.Join(append(BuildTags(), extraTags...), ",")
	// Unlike go build, go run keeps the linked program in the build cache, so that all test packages share one link.
	// With -exec=cp, it copies the program instead of running it.
	cmd := exec.Command("go", "run", "-buildvcs=false", "-ldflags=-s -w", "-tags="+tags, "-exec=cp",
		"github.com/quipudb/quipu/"+dir, path)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build %s: %w\n%s", dir, err, out)
	}
	return nil
}

// HasBuildTag reports whether the running test was built with the tag.
func HasBuildTag(tag string) bool { return slices.Contains(BuildTags(), tag) }

// BuildTags returns the tags with which the running test was built.
func BuildTags() []string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return nil
	}
	for _, setting := range info.Settings {
		if setting.Key == "-tags" {
			return strings.Split(setting.Value, ",")
		}
	}
	return nil
}
