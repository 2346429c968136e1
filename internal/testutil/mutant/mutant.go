// Package mutant puts known bugs into the source, so that tests can show that they
// would find them. Only tests use it.
//
// A bug is a text file: its first line says what is wrong, then come changes of the
// source, each
//
//	--- path/from/the/module.go
//	<<<<
//	text that stands there once
//	====
//	what stands there with the bug
//	>>>>
package mutant

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Bug is a known bug as a change of the source. It is compiled in with go's -overlay,
// so that the source knows nothing of it.
type Bug struct {
	Name, What string
	edits      []edit
}

type edit struct{ file, old, new string }

var editPattern = regexp.MustCompile(`(?s)--- (\S+)\n<<<<\n(.*?)\n====\n(.*?)\n?>>>>\n`)

// Bugs returns those in testdata/mutants of the package under test.
func Bugs(t *testing.T) (all []Bug) {
	t.Helper()
	files, err := filepath.Glob("testdata/mutants/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatalf("no planted bugs: %v", err)
	}
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		b := Bug{Name: strings.TrimSuffix(filepath.Base(file), ".txt")}
		b.What, _, _ = strings.Cut(string(data), "\n")
		for _, m := range editPattern.FindAllStringSubmatch(string(data), -1) {
			b.edits = append(b.edits, edit{m[1], m[2], m[3]})
		}
		all = append(all, b)
	}
	return all
}

var chosen = flag.String("planted", "", "plant these bugs, comma-separated, or all, and see them found")

// Chosen returns the bugs that the flag -planted names. Without it the test is skipped.
func Chosen(t *testing.T) []Bug {
	t.Helper()
	if *chosen == "" {
		t.Skip("no -planted")
	}
	names := strings.Split(*chosen, ",")
	return slices.DeleteFunc(Bugs(t), func(b Bug) bool { return *chosen != "all" && !slices.Contains(names, b.Name) })
}

// Fit fails unless all bugs still fit the source.
func Fit(t *testing.T) {
	t.Helper()
	for _, b := range Bugs(t) {
		if _, err := b.Apply(t); err != nil {
			t.Errorf("%s: %v", b.Name, err)
		}
	}
}

// Apply returns the changed sources by file, or an error if the bug does not fit the
// source any more.
func (b *Bug) Apply(t *testing.T) (map[string]string, error) {
	t.Helper()
	root := root(t)
	changed := make(map[string]string)
	for _, e := range b.edits {
		file := filepath.Join(root, e.file)
		text, ok := changed[file]
		if !ok {
			data, err := os.ReadFile(file)
			if err != nil {
				return nil, err
			}
			text = string(data)
		}
		if n := strings.Count(text, e.old); n != 1 {
			return nil, fmt.Errorf("%s holds the text that the bug replaces %d times, want once: adapt the bug to the source:\n%s", e.file, n, e.old)
		}
		changed[file] = strings.Replace(text, e.old, e.new, 1)
	}
	return changed, nil
}

// Compile builds the tests of the package under test with the bug.
func (b *Bug) Compile(t *testing.T) (binary string) {
	t.Helper()
	dir := t.TempDir()
	changed, err := b.Apply(t)
	if err != nil {
		t.Fatal(err)
	}
	replace := make(map[string]string)
	for file, text := range changed {
		to := filepath.Join(dir, fmt.Sprint(len(replace), ".go"))
		if err := os.WriteFile(to, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		replace[file] = to
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(path, overlay, 0o600); err != nil {
		t.Fatal(err)
	}
	binary = filepath.Join(dir, "planted.test")
	if out, err := exec.Command("go", "test", "-c", "-overlay", path, "-o", binary, ".").CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", b.Name, err, out)
	}
	return binary
}

// root is the module's folder.
func root(t *testing.T) string {
	t.Helper()
	dir, err := os.Getwd()
	for err == nil {
		if _, missing := os.Stat(filepath.Join(dir, "go.mod")); missing == nil {
			return dir
		}
		if parent := filepath.Dir(dir); parent != dir {
			dir = parent
			continue
		}
		err = os.ErrNotExist
	}
	t.Fatalf("find the module: %v", err)
	return ""
}
