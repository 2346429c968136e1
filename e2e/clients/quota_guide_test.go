//go:build integration

package clients

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/metering"
)

const quotaGuide = "docs/guides/quotas.md"

// TestQuotaGuide starts the guide's middleware, and runs its commands.
func TestQuotaGuide(t *testing.T) {
	avoidMidnight()
	session := e2e.StartGuideSession(t, "STORE=raft", `\d{4}-\d\d-\d\dT[\d:]+Z`, `"resetInMs":\d+`)
	dir, addr := t.TempDir(), e2e.FreeAddr(t)
	if err := os.WriteFile(filepath.Join(dir, "app.py"), []byte(quotaGuidePython(t)[0]), 0o600); err != nil {
		t.Fatal(err)
	}
	service := uvicorn(t, dir, "app:app", addr)
	service.Env = append(os.Environ(), "QUIPU_SERVER="+session.HTTPAddr, "PYTHONPATH="+pythonLibraryPath(t))
	startListener(t, service, addr)
	t.Setenv("SERVICE", addr)
	for _, step := range e2e.ReadTour(t, quotaGuide) {
		step.Command = strings.ReplaceAll(step.Command, "127.0.0.1:8000", "$SERVICE")
		session.Check(step)
	}
}

// TestQuotaGuidePlans runs the rest of the guide's Python code as one program. A comment after a print is its output.
// Further checks follow that code, and move the node's clock into the next months.
func TestQuotaGuidePlans(t *testing.T) {
	avoidMidnight()
	node := e2e.NewServer(t)
	node.AdjustableClock()
	node.Start()
	code := strings.Join(quotaGuidePython(t)[1:], "")
	want := strings.Join(e2e.Submatches(`print\(.*\)  # (.*\n)`, code), "")
	code += e2e.ReadRepoFile(t, "e2e/clients/testdata/libraries/quota_guide_checks.py")
	cmd := program(t, "python3", "-B", "-c", code, e2e.Binary)
	cmd.Env = append(os.Environ(), "QUIPU_SERVER="+node.HTTPAddr, "PYTHONPATH="+pythonLibraryPath(t))
	cmd.Env = append(cmd.Env, node.Env...)
	if got := runToEnd(t, cmd); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}

// avoidMidnight lets all steps of a test run on the same day.
func avoidMidnight() {
	if _, end := metering.Day.Period(time.Now(), time.UTC); time.Until(end) < e2e.WaitTimeout {
		time.Sleep(time.Until(end))
	}
}

func quotaGuidePython(t *testing.T) []string {
	return e2e.Submatches("(?s)```python\n(.*?)```", e2e.ReadRepoFile(t, quotaGuide))
}
