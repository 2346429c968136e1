//go:build kubernetes

package kubernetes

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/testutil/poll"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// machineAddr is the IP address of the cluster's only machine. scripts/kubernetes.sh sets it.
var machineAddr = os.Getenv("QUIPU_TEST_MACHINE")

const (
	serviceHost = "quipu.default.svc.cluster.local"
	waitTimeout = 5 * time.Minute

	// immutableField is part of the error with which Kubernetes rejects a new selector.
	immutableField = "updates to statefulset spec"
)

func TestMain(m *testing.M) {
	if machineAddr == "" {
		fmt.Fprintln(os.Stderr, "These tests delete volumes, so they need their own cluster. Run make test-kubernetes.")
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// operator runs commands like a reader of the guide, in a directory of its own.
type operator struct {
	t   *testing.T
	dir string
}

// newOperator returns an operator who empties the namespace when the test ends.
func newOperator(t *testing.T) *operator {
	o := &operator{t, t.TempDir()}
	if err := os.Symlink(repo.Path(t, "deploy"), filepath.Join(o.dir, "deploy")); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			out, _ := o.try("kubectl get all,pvc -o wide; kubectl get events | tail -n 30; " +
				"kubectl logs --prefix --tail 30 --ignore-errors --selector app.kubernetes.io/name=quipu")
			t.Log(out)
		}
		o.run("helm uninstall quipu --ignore-not-found",
			"kubectl delete statefulset,deployment,service,pdb --selector app.kubernetes.io/name=quipu", // of a rendered chart
			"kubectl delete job,pod,pvc,secret,configmap --all")
	})
	return o
}

// blocks returns the code blocks of one section of a guide.
func (o *operator) blocks(guide, heading string) (blocks []string) {
	o.t.Helper()
	text, err := os.ReadFile(repo.Path(o.t, "docs/guides/"+guide))
	_, section, found := strings.Cut(string(text), "\n## "+heading+"\n")
	if !found {
		o.t.Fatalf("%s has no section %q (error: %v)", guide, heading, err)
	}
	section, _, _ = strings.Cut(section, "\n## ")
	for _, match := range regexp.MustCompile("(?s)```\\w+\n(.*?)```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, match[1])
	}
	return blocks
}

func (o *operator) section(heading string) []string { return o.blocks("kubernetes.md", heading) }

// try runs a script, which may use the guide's shell function. It stops at the first command that fails.
func (o *operator) try(script ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-eo", "pipefail", "-c", o.section("Install")[3]+strings.Join(script, "\n"))
	cmd.Dir, cmd.WaitDelay = o.dir, time.Second
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

func (o *operator) run(script ...string) string {
	o.t.Helper()
	out, err := o.try(script...)
	if err != nil {
		o.t.Fatalf("%s\nfailed: %v\n%s", strings.Join(script, "\n"), err, out)
	}
	return out
}

// checkRefused checks that a script fails and prints reason.
func (o *operator) checkRefused(script, reason string) {
	o.t.Helper()
	if out, err := o.try(script); err == nil || !strings.Contains(out, reason) {
		o.t.Fatalf("%s: got error %v, want a failure with %q\n%s", script, err, reason, out)
	}
}

// waitForOutput repeats a script until it succeeds and its output matches pattern.
func (o *operator) waitForOutput(script, pattern string) {
	o.t.Helper()
	err := poll.Within(waitTimeout, func() error {
		out, err := o.try(script)
		if err != nil || !regexp.MustCompile(pattern).MatchString(out) {
			time.Sleep(time.Second) // kubectl takes much CPU
			return fmt.Errorf("got error %v and output:\n%s", err, out)
		}
		return nil
	})
	if err != nil {
		o.t.Fatalf("%s: want output that matches %q: %v", script, pattern, err)
	}
}

// waitForVoters waits until all pods are ready, and the cluster's members are n live voters.
func (o *operator) waitForVoters(n int) {
	o.t.Helper()
	o.run("kubectl rollout status statefulset/quipu")
	o.waitForOutput("kubectl exec quipu-0 -- /quipu node list", fmt.Sprintf(`^NODE.*\n(\S+ +(leader|voter) +alive.*\n){%d}\n`, n))
}

// revision returns the number of the release's current revision.
func (o *operator) revision() string {
	return o.run("helm get all quipu --template {{.Release.Version}}")
}

// checkRollbackRefused checks that repeated rollbacks to a revision fail, and then follows the guide.
func (o *operator) checkRollbackRefused(revision string) {
	o.t.Helper()
	for range 2 {
		o.checkRefused("helm rollback quipu "+revision, immutableField)
	}
	o.run(o.section("Roll back")...)
}

// These scripts apply my-values.yaml like Argo CD, which renders the chart without access to the cluster.
const (
	render     = "helm template quipu deploy/helm/quipu --values my-values.yaml"
	plainSync  = render + " | kubectl apply --server-side --force-conflicts --filename -"
	forcedSync = render + " | kubectl replace --force --cascade=foreground --filename -"
)

// saveManifests writes all manifests to saved.yaml, including the record of the location, against the guide's advice.
const saveManifests = render + " --dry-run=server --take-ownership >saved.yaml"

// recordLocation returns the guide's command that checks my-values.yaml, and lets pods with those values start.
func (o *operator) recordLocation() string { return o.section("Tools that only render the chart")[0] }

// writeValues writes my-values.yaml, which has the values of the trial and the given lines.
func (o *operator) writeValues(lines ...string) {
	o.t.Helper()
	o.run("cat deploy/helm/quipu/values-trial.yaml - >my-values.yaml <<END", strings.Join(lines, "\n"), "END")
}

// waitForStartRefused waits until a pod cannot start because its location has not been recorded.
func (o *operator) waitForStartRefused() {
	o.t.Helper()
	o.waitForOutput("kubectl get pods -o jsonpath={..waiting.message}", `couldn't find key location-|"quipu-location" not found`)
}

// containers identifies the current run of the first three pods.
func (o *operator) containers() string {
	return o.run("kubectl get pod quipu-0 quipu-1 quipu-2 -o jsonpath={..containerID}")
}

// createSecrets follows the guides for the certificate and the Secrets.
func (o *operator) createSecrets() {
	o.t.Helper()
	certificate := o.blocks("secure-cluster.md", "1. Create a certificate")[0]
	o.run(strings.Replace(certificate, "NAME=localhost", "NAME="+serviceHost, 1), o.section("Install")[1])
}

// startCassandra runs an empty Cassandra server until the test ends, and returns the address at which pods reach it.
func (o *operator) startCassandra() string {
	o.t.Helper()
	script := fmt.Sprintf("NETWORK=%s %s", strings.TrimSuffix(machineAddr, ".1"), repo.Path(o.t, "scripts/cassandra.sh"))
	o.t.Cleanup(func() { o.run(script + " stop $PWD/cassandra") })
	o.run(script + " start $PWD/cassandra")
	return o.run("cat cassandra/endpoints")
}

// install runs the guide's helm install with further flags.
func (o *operator) install(flags string) {
	o.t.Helper()
	o.run(strings.TrimSpace(o.section("Install")[2]) + " --set resources.requests.cpu=100m " + flags)
}

// takeScheduledBackup waits for a backup that the CronJob starts after the call.
func (o *operator) takeScheduledBackup() {
	o.t.Helper()
	o.run("change --set 'backup.schedule=* * * * *'")
	o.waitForOutput("kubectl get cronjob quipu-backup -o jsonpath={.status.lastScheduleTime}", ".")
	o.run("change --set backup.schedule=@yearly", "kubectl wait job --all --for condition=Complete --timeout 4m")
}
