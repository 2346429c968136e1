package spread

import (
	"fmt"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/mutant"
)

// TestPlantedBugsApply: the bugs still fit the source.
func TestPlantedBugsApply(t *testing.T) { mutant.Fit(t) }

// TestPlantedBugs leaves out each rule that makes the sums exact: a test fails, not only
// the random one.
func TestPlantedBugs(t *testing.T) {
	failed := regexp.MustCompile(`(?m)^--- FAIL: (\w+)`)
	for _, b := range mutant.Chosen(t) {
		out, err := exec.Command(b.Compile(t), "-test.skip", "TestRandom|TestPlanted", "-test.timeout", "60s").CombinedOutput()
		var by []string
		for _, m := range failed.FindAllStringSubmatch(string(out), -1) {
			by = append(by, m[1])
		}
		if err == nil || len(by) == 0 {
			t.Errorf("%s: no test fails: %v\n%.2000s", b.Name, err, out)
			continue
		}
		fmt.Printf("| %s | %s |\n", b.What, strings.Join(by, ", "))
	}
}
