//go:build integration

package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/repo"
)

// runMainVariable makes the test binary run the program, which exits on failure.
const runMainVariable = "QUIPU_BENCH_RUN_MAIN"

func TestMain(m *testing.M) {
	if os.Getenv(runMainVariable) != "" {
		main()
		return
	}
	m.Run()
}

// TestSmoke compares a build with itself in two tiny scenarios, and checks that the output fills their tables.
func TestSmoke(t *testing.T) {
	binary := repo.Binary(t)
	for _, scenario := range []string{"ids", "http"} {
		cmd := exec.Command(os.Args[0], "-quipu", binary, "-baseline", binary, "-scale", "0.001", "-rounds", "1", scenario)
		cmd.Env, cmd.Stderr = append(os.Environ(), runMainVariable+"=1"), t.Output()
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%s: %v", scenario, err)
		}
		results := string(out)
		current, baseline := strings.Count(results, "/build=new "), strings.Count(results, "/build=baseline ")
		if current == 0 || current != baseline {
			t.Errorf("%s: got %d results for the new build and %d for the baseline:\n%s", scenario, current, baseline, results)
		}
		if _, err := tables[scenario].render(results); err != nil {
			t.Errorf("%s: %v", scenario, err)
		}
	}
}
