//go:build integration

package telemetry

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// middleware is a service in testdata/run, whose request metrics come from an unmodified Prometheus middleware.
type middleware struct {
	name string
	// command returns the command that serves the shop on addr, and its additional environment variables.
	command func(t *testing.T, addr, metricsAddr string) (args, env []string)
	// requestMetric counts requests. Its labels include the name of the handler and the status.
	requestMetric string
	// exportedAs is the name of requestMetric in Quipu, if that differs.
	exportedAs string

	countsLate  bool // it counts after it has sent the response, so a kill can lose an acknowledged request
	metricsPort bool // /metrics is on metricsAddr
	sidecar     bool // quipu run has no command, and the test starts the service itself
	inCI        bool
}

var middlewares = []middleware{
	{
		name: "flask", command: gunicorn("--max-requests 40 --max-requests-jitter 10 flask_shop:app"),
		requestMetric: "flask_http_request_duration_seconds_count", inCI: true,
	},
	{
		name: "flask-sidecar", command: gunicorn("--max-requests 40 --max-requests-jitter 10 flask_shop:app"),
		requestMetric: "flask_http_request_duration_seconds_count", sidecar: true,
	},
	{
		name: "django", command: gunicorn("--threads 2 django_shop:app"),
		requestMetric: "django_http_responses_total_by_status_view_method_total",
		exportedAs:    "django_http_responses_by_status_view_method_total",
	},
	{
		name: "fastapi", command: gunicorn("--worker-class uvicorn_worker.UvicornWorker fastapi_shop:app"),
		requestMetric: "http_requests_total", countsLate: true,
	},
	{
		name: "express", command: nodeJS("express-shop.js"),
		requestMetric: "http_request_duration_seconds_count", countsLate: true, metricsPort: true, inCI: true,
	},
	{
		name: "fastify", command: nodeJS("fastify-shop.js"),
		requestMetric: "http_request_duration_seconds_count", countsLate: true,
	},
}

// onMiddlewares runs test with one Python and one Node.js service, and in the long tier with all.
func onMiddlewares(t *testing.T, test func(t *testing.T, m middleware)) {
	for _, m := range middlewares {
		if m.inCI || e2e.LongTier {
			t.Run(m.name, func(t *testing.T) {
				t.Parallel() // much of the time is spent waiting for restarts
				test(t, m)
			})
		}
	}
}

func gunicorn(flags string) func(*testing.T, string, string) (args, env []string) {
	return func(t *testing.T, addr, _ string) (args, env []string) {
		dir := repo.Path(t, "e2e/telemetry/testdata/run/python")
		python := filepath.Join(e2e.PinnedDir(t, "run-python", dir+"/requirements.txt"), "bin", "python")
		// A worker that has just been forked can miss the signal to stop. The master kills it after the timeout.
		const common = "--preload --workers 2 --graceful-timeout 5 --no-control-socket "
		args = []string{python, "-B", "-m", "gunicorn", "--chdir", dir, "--bind", addr}
		return append(args, strings.Fields(common+flags)...), nil
	}
}

func nodeJS(file string) func(*testing.T, string, string) (args, env []string) {
	return func(t *testing.T, addr, metricsAddr string) (args, env []string) {
		dir := repo.Path(t, "e2e/telemetry/testdata/run/javascript")
		packages := e2e.PinnedDir(t, "run-javascript", dir+"/package-lock.json")
		_, port, _ := strings.Cut(addr, ":")
		_, metricsPort, _ := strings.Cut(metricsAddr, ":")
		return []string{"node", "--require", "quipu-client/persist", filepath.Join(dir, file)}, []string{
			fmt.Sprintf("NODE_PATH=%s/node_modules:%s", packages, e2e.TypeScriptLibraryPath(t)),
			"PORT=" + port, "METRICS_PORT=" + metricsPort,
		}
	}
}
