//go:build integration

package telemetry

import (
	"bytes"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// faultyService starts each service in TestRunSurvivesFaults. The scripts then cause their own faults.
const faultyService = `
import contextlib, os, shutil, signal, subprocess, sys, time, urllib.request
from prometheus_client import Counter, Gauge, Histogram

counter = Counter("c", "", ["key"])

def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)

def wait_for_quipu(text):
    url = f"http://{os.environ['QUIPU_SERVER']}/v1/tenants/default/metrics"
    wait_until(lambda: text in urllib.request.urlopen(url).read().decode())

def fill():
    with open("disk/filler", "wb", 0) as f, contextlib.suppress(OSError):
        while True:
            f.write(bytes(4096))
`

// TestRunSurvivesFaults runs Prometheus's Python client under quipu run, with its directory on a small disk.
func TestRunSurvivesFaults(t *testing.T) {
	requirements := repo.Path(t, "e2e/telemetry/testdata/run/python/requirements.txt")
	packages := filepath.Join(e2e.PinnedDir(t, "run-python", requirements), "lib")
	for name, tc := range map[string]struct {
		before  string // shell commands
		prefix  string // runs quipu
		script  string
		total   float64
		wantLog string
	}{
		"disk fills": {
			script: `
counter.labels("old").inc()
wait_for_quipu('key="old"} 1')
fill()
histogram, gauge = Histogram("h", ""), Gauge("g", "")
for key in range(1000):
    counter.labels(key).inc(), histogram.observe(1), gauge.set(1)
counter.labels("old").inc()
wait_for_quipu('key="old"} 2')
wait_for_quipu('reason="file"')
os.remove("disk/filler")
counter.labels("old").inc(), histogram.observe(1)
wait_for_quipu('h_count{job="shop"} 1001')`,
			total: 1003, wantLog: "No space left on device",
		},
		"disk has room again at the exit": {
			script: `
fill()
counter.labels(1).inc(4)
wait_for_quipu('reason="file"')
os.remove("disk/filler")`,
			total: 4, wantLog: "No space left on device",
		},
		"disk is full": {
			before: "cat /dev/zero >disk/filler || true",
			script: `counter.labels(1).inc()`, total: 1, wantLog: "using /dev/shm/quipu-",
		},
		"disk is read-only": {
			before: "mount -o remount,ro disk",
			script: `counter.labels(1).inc()`, total: 1, wantLog: "read-only file system",
		},
		"directory is deleted": {
			script: `
counter.labels("old").inc()
wait_for_quipu('key="old"} 1')
os.kill(os.getppid(), signal.SIGSTOP)
shutil.rmtree("disk/metrics")
histogram = Histogram("h", "")
histogram.observe(1), counter.labels("old").inc()
os.kill(os.getppid(), signal.SIGCONT)
wait_for_quipu('key="old"} 2')
wait_until(lambda: os.path.exists(os.environ["PROMETHEUS_MULTIPROC_DIR"]))
histogram.observe(1)
wait_for_quipu('h_count{job="shop"} 2')`,
			total: 2, wantLog: "was deleted",
		},
		"two objects for one series": {
			script: `
first, second = counter.labels("a"), Counter("c", "", ["key"], registry=None).labels("a")
first.inc(100)
wait_for_quipu('key="a"} 100')
second.inc(10), first.inc(), second.inc()`,
			total: 112,
		},
		"reset": {script: `c = counter.labels(1); c.inc(5); c.reset(); c.inc()`, total: 6},
		"own names for processes": {
			script: `
from prometheus_client import values
counter.labels(1).inc()
values.ValueClass = values.MultiProcessValue(lambda: "web1")
counter.labels(2).inc(2)`,
			total: 3,
		},
		"signal handler counts": {
			script: `
handled = []
def handle(*_):
    handled.append(counter.labels(len(handled)).inc())
    if len(handled) < 200:
        signal.setitimer(signal.ITIMER_REAL, 0.0003)
signal.signal(signal.SIGALRM, handle)
busy = Counter("busy", "")
handle()
while len(handled) < 200:
    busy.inc()`,
			total: 200,
		},
		"own sitecustomize": {
			before: `echo 'import sys; sys.amount = 7' >sitecustomize.py`,
			script: `counter.labels(1).inc(sys.amount)`, total: 7,
		},
		"other user without leases": {
			before: "mkdir disk/metrics; chown nobody disk/metrics", prefix: "setpriv --bounding-set -lease",
			script: `
os.setuid(65534)
counter.labels(1).inc(5)
assert any(name.endswith(".db") for name in os.listdir(os.environ["PROMETHEUS_MULTIPROC_DIR"]))`,
			total: 5,
		},
		"first process": {
			prefix: "unshare --pid --fork --mount-proc",
			script: `
assert os.getppid() == 1
orphan = subprocess.check_output("true & echo $!", shell=True, text=True).strip()
wait_until(lambda: not os.path.exists("/proc/" + orphan))
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
os.kill(1, signal.SIGTERM)
assert signal.sigtimedwait([signal.SIGTERM], 60)
counter.labels(1).inc(3)`,
			total: 3,
		},
	} {
		t.Run(name, func(t *testing.T) {
			quipu := e2e.NewServer(t)
			quipu.Start()
			// Another user must be able to reach the disk. Only this namespace sees the new /dev/shm.
			script := "mount -t tmpfs shm /dev/shm; cd /dev/shm; mkdir disk; mount -t tmpfs -o size=2m disk disk\n" +
				tc.before + "\n" + tc.prefix + ` "$0" run --service shop --dir disk/metrics --interval 50ms -- python3 -B -c "$1"`
			cmd := exec.Command("unshare", "--mount", "sh", "-ec", script, e2e.Binary, faultyService+tc.script)
			cmd.Env = append(os.Environ(), "QUIPU_SERVER="+quipu.HTTPAddr, "PYTHONPATH=/dev/shm:"+packages)
			out, err := cmd.CombinedOutput()
			if err != nil || !strings.Contains(string(out), tc.wantLog) || tc.wantLog == "" && len(out) > 0 {
				t.Fatalf("got %v, want success and the log %q:\n%s", err, tc.wantLog, out)
			}
			var body bytes.Buffer
			if err := fetch("http://"+quipu.HTTPAddr+"/v1/tenants/default/metrics", &body); err != nil {
				t.Fatal(err)
			}
			if got := sumOf(body.String(), "c_total"); got != tc.total {
				t.Errorf("got the total %v, want %v\n%s", got, tc.total, out)
			}
			if isVisible := sumOf(body.String(), "quipu_persist_errors_total") > 0; isVisible != (tc.wantLog != "") {
				t.Errorf("Quipu shows a failure: %v\n%s", isVisible, out)
			}
		})
	}
}
