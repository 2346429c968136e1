package sim

import (
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/testutil/mutant"
)

// TestPlantedBugsApply: the bugs still fit the source.
func TestPlantedBugsApply(t *testing.T) { mutant.Fit(t) }

// TestPlantedBugs: each known bug is found. It prints the table for
// docs/testing.md.
func TestPlantedBugs(t *testing.T) {
	for _, b := range mutant.Chosen(t) {
		binary := b.Compile(t)
		began := time.Now()
		out, err := exec.Command(binary, "-test.run", "TestFresh", "-first", "1", "-seconds", "180").CombinedOutput()
		m := regexp.MustCompile(`SEED=(\d+)`).FindStringSubmatch(string(out))
		if err == nil || m == nil {
			t.Errorf("%s: not found in %v\n%s", b.Name, time.Since(began), last(string(out), 2000))
			continue
		}
		_, reason, _ := strings.Cut(string(out), "sim_test.go:")
		fmt.Printf("| %s | %s | %.0f s | %s |\n", b.What, m[1], time.Since(began).Seconds(), firstLine(reason))
	}
}

func last(s string, n int) string { return s[max(0, len(s)-n):] }

func firstLine(s string) string {
	_, s, _ = strings.Cut(s, ": ")
	s, _, _ = strings.Cut(s, "\n")
	return s[:min(len(s), 140)]
}
