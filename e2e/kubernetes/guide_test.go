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

// scripts/kubernetes.sh sets these.
var (
	machineAddr  = os.Getenv("QUIPU_TEST_MACHINE")       // the IP address of the cluster's only machine
	previousTree = os.Getenv("QUIPU_TEST_PREVIOUS_TREE") // the source of the image with the tag "previous"
)

const (
	serviceHost = "quipu.default.svc.cluster.local"
	waitTimeout = 5 * time.Minute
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
	// functions defines the shell functions that every script can use.
	functions string
}

// newOperator returns an operator who empties the namespace when the test ends.
func newOperator(t *testing.T) *operator {
	o := &operator{t: t, dir: t.TempDir()}
	o.functions = o.section("Set the cluster ID")[0] + o.section("Stop the nodes")[0]
	o.useChartOf(repo.Path(t, "."))
	t.Cleanup(func() {
		if t.Failed() {
			out, _ := o.try("kubectl get all,pvc -o wide; kubectl get events | tail -n 30; " +
				"kubectl logs --prefix --tail 30 --ignore-errors --selector app.kubernetes.io/name=quipu")
			t.Log(out)
		}
		o.run("helm list --short | xargs -r helm uninstall",
			// Of a rendered chart.
			"kubectl delete statefulset,deployment,cronjob,service,pdb --selector app.kubernetes.io/name=quipu",
			"kubectl delete job,pod,pvc,secret,configmap --all")
	})
	return o
}

// useChartOf makes the guide's commands use the chart in a source tree.
func (o *operator) useChartOf(tree string) {
	o.t.Helper()
	o.run(fmt.Sprintf("ln -sfn %q deploy", filepath.Join(tree, "deploy")))
}

// blocks returns the code blocks between a heading of a guide and the next heading.
func (o *operator) blocks(guide, heading string) (blocks []string) {
	o.t.Helper()
	text, err := os.ReadFile(repo.Path(o.t, "docs/"+guide))
	_, section, found := strings.Cut(string(text), "## "+heading+"\n")
	if !found {
		o.t.Fatalf("%s has no section %q (error: %v)", guide, heading, err)
	}
	section, _, _ = strings.Cut(section, "\n##")
	for _, match := range regexp.MustCompile("(?s)```\\w+\n(.*?)```").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, match[1])
	}
	return blocks
}

func (o *operator) section(heading string) []string {
	return o.blocks("operate/kubernetes.md", heading)
}

func (o *operator) recovery(heading string) []string {
	return o.blocks("operate/recovery-data.md", heading)
}

// volumeReplacement returns the commands that replace the volume of the pod quipu-1.
func (o *operator) volumeReplacement() string {
	return o.blocks("operate/recovery-nodes.md", "Replace a volume on Kubernetes")[0]
}

// try runs the parts of a script in one shell. It stops at the first command that fails.
func (o *operator) try(script ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	// The option -e ignores a failure within a && b, so also check the status of each part.
	text := o.functions + strings.Join(script, "\n[ $? -eq 0 ]\n")
	cmd := exec.CommandContext(ctx, "bash", "-eo", "pipefail", "-c", text)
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
	o.waitForOutput("kubectl exec quipu-0 -- /quipu node list",
		fmt.Sprintf(`^NODE.*\n(\S+ +(leader|voter) +alive.*\n){%d}\n`, n))
}

// setClusterID follows the guide's step after an installation.
func (o *operator) setClusterID() {
	o.t.Helper()
	o.run(o.section("Set the cluster ID")[1])
}

// loseVolumes gives the pods empty volumes, before any of them can copy the data from another.
func (o *operator) loseVolumes(pods ...string) {
	o.t.Helper()
	o.run("kubectl delete --wait=false pvc data-"+strings.Join(pods, " data-"),
		"kubectl delete --wait=false pod "+strings.Join(pods, " "))
	for _, pod := range pods {
		o.waitForOutput("kubectl get pod "+pod, "0/1 +Running")
	}
}

// replaceCluster follows a section of the recovery guide that creates a new cluster, and starts its nodes.
func (o *operator) replaceCluster(heading string) {
	o.t.Helper()
	o.run(append(o.recovery(heading), o.recovery("Finish on Kubernetes")...)...)
	o.waitForVoters(3)
}

// checkOtherDataRefused sets a value that selects the data of another cluster. The first pod of
// the rolling update must refuse it.
func (o *operator) checkOtherDataRefused(value, pod string) {
	o.t.Helper()
	o.run("change --set-string " + value)
	o.waitForOutput("kubectl logs "+pod, "but --expected-cluster is")
}

// writeFile creates a file in the operator's directory.
func (o *operator) writeFile(name, text string) {
	o.t.Helper()
	if err := os.WriteFile(filepath.Join(o.dir, name), []byte(text), 0o600); err != nil {
		o.t.Fatal(err)
	}
}

// containers identifies the current run of the first three pods.
func (o *operator) containers() string {
	return o.run("kubectl get pod quipu-0 quipu-1 quipu-2 -o jsonpath={..containerID}")
}

// createSecrets follows the guides for the certificate and the Secrets.
func (o *operator) createSecrets() {
	o.t.Helper()
	certificate := o.blocks("operate/security.md", "1. Create a certificate")[0]
	o.run(strings.Replace(certificate, "NAME=localhost", "NAME="+serviceHost, 1), o.section("Install")[1])
}

// startCassandra runs an empty Cassandra server until the test ends. It returns a guide's values,
// adapted to that server.
func (o *operator) startCassandra(values string) string {
	o.t.Helper()
	script := fmt.Sprintf("NETWORK=%s %s", strings.TrimSuffix(machineAddr, ".1"), repo.Path(o.t, "scripts/cassandra.sh"))
	o.t.Cleanup(func() { o.run(script + " stop $PWD/cassandra") })
	o.run(script + " start $PWD/cassandra")
	host := fmt.Sprintf("%q", o.run("cat cassandra/endpoints"))
	return strings.NewReplacer("cassandra.example", host, `"3"`, `"1"`).Replace(values)
}

// install runs the guide's helm install with further flags.
func (o *operator) install(flags string) {
	o.t.Helper()
	o.run(strings.TrimSpace(o.section("Install")[2]) + " --set resources.requests.cpu=100m " + flags)
}

// uninstall removes the release, and waits until its pods are gone.
func (o *operator) uninstall() {
	o.t.Helper()
	o.run("helm uninstall quipu",
		"kubectl wait pod --selector app.kubernetes.io/component=node --for delete --timeout 2m")
}

// takeScheduledBackup waits for a backup that the CronJob starts after the call.
func (o *operator) takeScheduledBackup() {
	o.t.Helper()
	o.run("change --set 'backup.schedule=* * * * *'")
	o.waitForOutput("kubectl get cronjob quipu-backup -o jsonpath={.status.lastScheduleTime}", ".")
	o.run("change --set backup.schedule=@yearly", "kubectl wait job --all --for condition=Complete --timeout 4m")
}
