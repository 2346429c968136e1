//go:build integration && long

package telemetry

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// TestGunicornRecipe runs the Flask recipe of the metrics guide. The application counts 100 rows while it loads, and
// Quipu must have them once for each process that loaded it.
func TestGunicornRecipe(t *testing.T) {
	for _, tc := range []struct {
		name  string
		flags string // replace the recipe's --preload
		loads int
	}{
		{"preload", "--preload --max-requests 5", 1}, // also forks after the master has exported
		{"no preload", "", 3},
	} {
		t.Run(tc.name, func(t *testing.T) {
			quipu := e2e.NewServer(t)
			quipu.Start()
			s := installGunicornRecipe(t, "http://"+quipu.HTTPAddr, tc.flags)
			s.start()
			e2e.WaitUntil(t, "the application to load", func() bool {
				return strings.Count(s.output.String(), "loaded the rows") == tc.loads
			})
			s.waitUntilListening()
			for range 2 {
				s.sendRequests()
				s.waitForExport()
			}
			s.terminate()
			s.waitForExit()

			var text bytes.Buffer
			s.check(fetch(s.quipuURL+"/v1/tenants/default/metrics", &text))
			if got, want := sumOf(text.String(), "rows_loaded_total"), float64(100*tc.loads); got != want {
				t.Errorf("rows_loaded_total = %v, want %v", got, want)
			}
		})
	}
}

// installGunicornRecipe sets up testdata/otel/flask with the guide's hook and command. flags replace --preload.
func installGunicornRecipe(t *testing.T, quipuURL, flags string) *guideService {
	dir := repo.Path(t, "e2e/telemetry/testdata/otel/flask")
	lib := e2e.PinnedDir(t, "otel-flask", dir+"/requirements.txt") + "/lib"
	s := newGuideService(t, serviceSetup{name: "flask"}, dir, quipuURL)
	s.env = []string{
		"PYTHONPATH=" + lib, "PATH=" + lib + "/bin:" + os.Getenv("PATH"),
		"GUNICORN_CMD_ARGS=--no-control-socket --bind " + s.addr,
	}
	blocks := metricsGuideBlocks(t, "Flask")
	s.check(os.WriteFile(filepath.Join(s.workDir, "gunicorn.conf.py"), []byte(blocks[0]), 0o600))
	_, command, _ := strings.Cut(blocks[1], "\n") // without pip install
	e2e.CheckContains(t, command, "--preload")
	s.script += "exec " + strings.Replace(command, "--preload", flags, 1)
	return s
}
