//go:build long

package spread

import (
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/mutant"
)

// TestMutants checks that each rule that keeps sums exact has a deterministic test. Each mutant
// removes one rule. The test prints a Markdown table row with the tests that caught it.
func TestMutants(t *testing.T) {
	failure := regexp.MustCompile(`(?m)^--- FAIL: (\w+)`)
	for _, m := range mutant.Load(t) {
		t.Run(m.Name, func(t *testing.T) {
			out, err := exec.Command(m.Compile(t), "-test.skip", "TestRandom|TestMutants", "-test.timeout", "60s").CombinedOutput()
			var failedTests []string
			for _, match := range failure.FindAllStringSubmatch(string(out), -1) {
				failedTests = append(failedTests, match[1])
			}
			if err == nil || len(failedTests) == 0 {
				t.Fatalf("no test caught the mutant (exit error: %v):\n%.2000s", err, out)
			}
			fmt.Printf("| %s | %s |\n", m.Description, strings.Join(failedTests, ", "))
		})
	}
}
