//go:build kubernetes

package kubernetes

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestTrial runs the guide's trial, and then grows a release from one pod to three.
func TestTrial(t *testing.T) {
	o := newOperator(t)
	trial := o.section("Try it")
	if out := o.run(trial[1]); !strings.HasSuffix(out, "\n5") {
		t.Fatalf("got output:\n%s\nwant the count 5", out)
	}
	o.run(trial[2])

	o.run(strings.Replace(trial[1], "values-trial.yaml", "values-trial.yaml --set replicas=1", 1))
	o.run("change --set maintenance.pod=quipu-0")
	o.checkRefused("change --set maintenance.pod=,storage.directory=mistyped-1", "set replicas=3,bootstrap=false")
	o.run("change --set maintenance.pod=", "kubectl rollout status statefulset/quipu")
	o.run("change --set replicas=3")
	o.waitForVoters(3)
	o.checkRollbackRefused("1")
	o.run("kubectl delete configmap/quipu-location")
	o.checkRefused("change --set storage.directory=mistyped", "is missing")
	o.run("change", "change --set bootstrap=false", "helm rollback quipu", "kubectl delete pod quipu-2")
	o.checkRefused("change", "set bootstrap=false")
	o.waitForVoters(3)
	if got := o.run("kubectl exec quipu-2 -- /quipu get hits"); got != "5" {
		t.Errorf("got count %s after growing, want 5", got)
	}

	// The rollback has restored the value bootstrap=true, but the pods must not create a new cluster.
	o.run(o.section("Restore a backup")[0])
	o.waitForOutput("kubectl logs quipu-1", "restore a backup")

	// This rollback creates a new StatefulSet, so only the ConfigMap can stop the single node.
	o.run("helm uninstall quipu --keep-history --wait", "helm rollback quipu 1")
	o.waitForStartRefused()
}

// TestRenderedChart checks that a tool that only renders the chart cannot select old or empty data, even by force.
func TestRenderedChart(t *testing.T) {
	o := newOperator(t)
	checkCount := func() {
		t.Helper()
		o.waitForVoters(3)
		if got := o.run("kubectl exec quipu-2 -- /quipu get hits"); got != "5" {
			t.Fatalf("got count %s, want 5", got)
		}
	}
	o.writeValues()
	o.run("kubectl create secret generic quipu-peer --from-literal=secret=$(openssl rand -hex 32)", plainSync)
	o.waitForStartRefused()
	o.checkRefused(o.recordLocation(), "is missing") // the volumes could have older data
	o.run("kubectl delete statefulset/quipu --cascade=foreground", "kubectl delete pvc --all")
	o.run(saveManifests, o.recordLocation(), plainSync)
	o.waitForVoters(3)
	o.run("kubectl exec quipu-0 -- /quipu add hits 5")
	checkCount()

	o.writeValues("replicas: 1")
	o.checkRefused(plainSync, immutableField)
	o.checkRefused(o.recordLocation(), "not a majority")
	o.writeValues("storage: {directory: mistyped}")
	o.checkRefused(plainSync, immutableField)
	o.checkRefused(o.recordLocation(), "another cluster")
	o.run(forcedSync)
	o.waitForStartRefused()

	// After this recovery, all three volumes still have the old cluster.
	o.writeValues("maintenance: {pod: quipu-2}")
	o.run(forcedSync, "kubectl rollout status deployment/quipu-maintenance",
		"kubectl exec deployment/quipu-maintenance -- /quipu node recover /data/node --to /data/recovered-1 --force")
	recovered := []string{"storage: {directory: recovered-1}", "bootstrap: false"}
	o.writeValues(recovered...)
	o.run(o.recordLocation(), "kubectl delete statefulset/quipu deployment/quipu-maintenance --cascade=foreground", plainSync)
	checkCount()

	o.writeValues()
	o.checkRefused(o.recordLocation(), "another cluster")
	o.run(forcedSync)
	o.waitForStartRefused()
	o.writeValues(recovered...)
	o.run(forcedSync)
	checkCount()

	// The manifests from before the recovery contain the record of that time.
	o.run("kubectl replace --force --cascade=foreground --filename saved.yaml")
	o.waitForOutput("kubectl logs quipu-2", "selects replaced data")
	o.writeValues()
	o.checkRefused(o.recordLocation(), "set bootstrap=false")
	o.writeValues("bootstrap: false")
	o.checkRefused(o.recordLocation(), "replaced data")

	o.run(o.section("Install on existing data")[1])
	o.writeValues(recovered...)
	o.checkRefused(o.recordLocation(), "is missing")
	o.writeValues(append(recovered, "maintenance: {pod: quipu-2}")...)
	o.run(forcedSync)
	o.writeValues(recovered...)
	o.run(o.recordLocation(), plainSync)
	checkCount()
}

// TestRenderedChartOnCassandra checks that a tool that only renders the chart neither creates nor selects a keyspace by itself.
func TestRenderedChartOnCassandra(t *testing.T) {
	o := newOperator(t)
	store := fmt.Sprintf("store: cassandra\ncassandra: {hosts: [%q], replication: '1'}", o.startCassandra())
	o.writeValues(store)
	o.run("kubectl create secret generic quipu-peer --from-literal=secret=$(openssl rand -hex 32)", plainSync)
	o.waitForStartRefused()
	o.checkRefused(o.recordLocation(), "is missing")

	// The keyspace does not exist, as if it had been lost.
	o.writeValues(store, "maintenance: {pod: quipu-0}")
	o.run(plainSync, "kubectl rollout status deployment/quipu-maintenance")
	o.writeValues(store)
	o.checkRefused(strings.Replace(o.recordLocation(), "--namespace default", "--namespace other", 1), "is missing")
	o.checkRefused(strings.Replace(o.recordLocation(), "template quipu", "template other", 1), "is missing")
	o.run(o.recordLocation(), saveManifests, "kubectl replace --force --cascade=foreground --filename saved.yaml")
	o.waitForOutput("kubectl logs quipu-0", "is not initialized")

	// The maintenance pod is still there, because these syncs do not prune.
	o.run("kubectl exec deployment/quipu-maintenance -- /quipu store init", forcedSync)
	o.run("kubectl rollout status statefulset/quipu", "kubectl exec quipu-0 -- /quipu add hits 5")
	if got := o.run("kubectl exec quipu-2 -- /quipu get hits"); got != "5" {
		t.Errorf("got count %s, want 5", got)
	}
}

// TestEmbeddedStore takes one release through every procedure of the guide.
func TestEmbeddedStore(t *testing.T) {
	o := newOperator(t)
	o.createSecrets()

	// The first install has two mistakes: the image is missing, and the machine has room for only one pod.
	o.install("--set-string image.tag=missing")
	o.waitForOutput("kubectl get pods", "ErrImage|ImagePullBackOff")
	o.run("change --set-string image.tag=v1 --set antiAffinity=preferred,networkPolicy.enabled=true,extraLabels.team=sre")
	o.waitForVoters(3)
	before := o.containers()
	o.run(o.section("Install")[4:]...)
	o.checkRefused("kubectl exec quipu-0 -- /quipu add hits", "permission")
	l := o.newLoad()

	scale := o.section("Scale")
	l.during("schedule backups", func() { o.run(o.section("Schedule backups")[:2]...) })
	l.during("scale up", func() {
		o.run(scale[0])
		o.waitForVoters(5)
	})
	o.checkRefused("change --set replicas=1,bootstrap=true", "not a majority")
	o.checkRefused("change --set replicas=3 --set-string image.tag=v2", "Lower replicas alone")
	o.checkRefused("change --set storage.directory=other", "another cluster")
	l.during("scale down", func() {
		o.run(scale[1])
		o.waitForVoters(3)
	})
	l.during("scale up and roll back", func() {
		o.run(scale[0])
		o.waitForVoters(5)
		o.run(strings.Replace(scale[1], "change --set replicas=3", "helm rollback quipu", 1))
		o.waitForVoters(3)
	})
	if after := o.containers(); after != before {
		t.Errorf("a pod has restarted: got containers %s, want %s", after, before)
	}

	for _, step := range []struct{ name, script string }{
		{"delete a pod", "kubectl delete pod quipu-0"},
		{"force-delete all pods", "kubectl delete pod quipu-0 quipu-1 quipu-2 --force --grace-period 0"},
		{"lose a volume", o.section("Replace a lost volume")[0]},
		{"upgrade", o.section("Upgrade")[0]},
	} {
		l.during(step.name, func() {
			o.run(step.script)
			o.waitForVoters(3)
		})
	}

	// A read on the survivor makes it apply every acknowledged write, so that the recovery loses none.
	o.run("kubectl exec -i quipu-2 -- /quipu get hits --token-file /dev/stdin <root.token")
	o.run("kubectl delete pvc data-quipu-0 data-quipu-1 --wait=false", "kubectl delete pod quipu-1 --wait=false")
	o.run("kubectl delete pod quipu-0") // kubectl can miss the replacement of a second pod, and wait forever
	l.during("lose two volumes", func() {
		o.waitForOutput("kubectl get pod quipu-2", "0/1")
		o.run(o.section("Recover from one surviving volume")...)
		o.waitForVoters(3)
	})
	l.during("delete the replaced data", func() {
		o.run(strings.ReplaceAll(o.section("Replace a lost volume")[0], "quipu-1", "quipu-2"))
		o.waitForVoters(3)
		o.checkRefused("kubectl exec quipu-2 -- /quipu verify /data/node", "no such file")
	})

	beforeRestore, inBackup := o.revision(), len(l.ids)
	l.checkRestore(func() string {
		restore := o.section("Restore a backup")
		o.run(restore[0])
		o.waitForOutput("kubectl logs quipu-1", "restore a backup")
		return o.run(restore[1:]...)
	})
	l.during("roll back to before the restore", func() {
		o.waitForVoters(3)
		o.checkRollbackRefused(beforeRestore)
	})

	// Neither maintenance nor a new installation may select the directory from before the restore, or an empty one.
	directory := o.run("kubectl get configmap quipu-location -o jsonpath={.data.directory}")
	remedy := "set store=raft,storage.directory=" + directory
	o.checkRefused("change --set maintenance.pod=quipu-0,storage.directory=node", remedy)
	o.run("change --set maintenance.pod=quipu-0")
	o.checkRefused("change --set maintenance.pod=quipu-1,storage.directory=other", remedy)
	o.checkRefused("change --set maintenance.pod=,storage.directory=node", remedy)
	o.checkRefused("change --set maintenance.pod=,storage.directory=other-9999999999,bootstrap=true", "set bootstrap=false")
	o.checkRefused("change --set maintenance.pod=,replicas=1,bootstrap=true", "not a majority")
	o.run("helm uninstall quipu --wait")
	o.checkRefused(o.section("Install")[2], remedy)
	o.install("--set antiAffinity=preferred,bootstrap=false,storage.directory=" + directory)
	o.waitForVoters(3)
	l.checkCountInPod()

	// Without the record, the volumes keep the first values from counting from zero in an empty directory.
	existing := o.section("Install on existing data")
	o.run("helm uninstall quipu --wait", existing[1])
	o.checkRefused(o.section("Install")[2], "is missing")
	o.install("--set antiAffinity=preferred,maintenance.pod=quipu-0")
	o.checkRefused("change --set maintenance.pod=", "set bootstrap=false")
	o.run("change --set bootstrap=false", strings.Replace(existing[2], "NAME", directory, 1))
	o.waitForVoters(3)
	l.checkCountInPod()

	// The pods get empty volumes by mistake, while the old ones are retained.
	volumes := o.run("kubectl get pvc data-quipu-0 data-quipu-1 data-quipu-2 --output 'jsonpath={.items[*].spec.volumeName}'")
	o.run(o.section("Restore a backup")[0])
	o.run(strings.Replace(strings.Join(o.section("Reattach retained volumes"), "\n"), "VOLUMES", volumes, 1))
	o.run(existing[1], "change --set maintenance.pod=quipu-0,bootstrap=false", strings.Replace(existing[2], "NAME", directory, 1))
	o.waitForVoters(3)
	l.checkCountInPod()

	// Only the backups are left.
	o.run(o.section("Uninstall")...)
	o.checkRefused(strings.TrimSpace(o.section("Install")[2])+" --set bootstrap=false", "is missing")
	o.run(existing[0])
	o.install("--set antiAffinity=preferred,maintenance.pod=quipu-0,bootstrap=false " +
		"--set backup.claimName=quipu-backups,backup.tokenSecretName=quipu-backup")
	o.run(o.section("Restore a backup")[1:]...)
	o.waitForVoters(3)
	l.ids = l.ids[:inBackup]
	l.checkCountInPod()
}

func TestCassandra(t *testing.T) {
	o := newOperator(t)
	guide := o.section("Use Cassandra or Bigtable")
	values := strings.NewReplacer("cassandra.example", fmt.Sprintf("%q", o.startCassandra()), `"3"`, `"1"`).Replace(guide[0])
	if err := os.WriteFile(filepath.Join(o.dir, "cassandra.yaml"), []byte(values), 0o600); err != nil {
		t.Fatal(err)
	}
	o.createSecrets()
	install := strings.TrimSpace(o.section("Install")[2]) + " --values cassandra.yaml"
	o.checkRefused(install, "is missing")
	const inMaintenance = "--values cassandra.yaml --set antiAffinity=preferred,maintenance.pod=quipu-0"
	o.install(inMaintenance)
	o.run(guide[1])
	o.run(o.section("Install")[4:]...)
	l := o.newLoad()

	l.during("schedule backups", func() { o.run(o.section("Schedule backups")[:2]...) })
	for _, step := range []struct{ name, script string }{
		{"force-delete all pods", "kubectl delete pod quipu-0 quipu-1 quipu-2 --force --grace-period 0"},
		{"scale down", "change --set replicas=2"},
		{"upgrade", "kubectl rollout status statefulset/quipu\n" + o.section("Upgrade")[0]},
	} {
		l.during(step.name, func() { o.run(step.script, "kubectl rollout status statefulset/quipu") })
	}
	o.checkRefused("change --set cassandra.keyspace=other", "another cluster")
	o.checkRefused("change --set 'cassandra.hosts={other}'", "another database")
	const add = `--set "cassandra.hosts={$(cat cassandra/endpoints),127.0.0.1}"`
	l.during("add a host", func() {
		// A tool that only renders the chart does not record the hosts.
		o.run("helm get values quipu --output yaml >my-values.yaml",
			render+" --show-only templates/statefulset.yaml "+add+" | kubectl apply --server-side --field-manager helm --filename -")
		o.waitForStartRefused()
		o.run("change "+add, "kubectl rollout status statefulset/quipu")
	})
	l.during("remove the host, and roll back to it", func() {
		withHost := o.revision()
		o.run("helm rollback quipu", "kubectl rollout status statefulset/quipu", "change", "helm rollback quipu "+withHost)
		o.waitForStartRefused()
		o.run("helm rollback quipu", "kubectl rollout status statefulset/quipu")
		o.checkRefused("change "+add, "host that was removed")
	})
	beforeRestore := o.revision()
	l.checkRestore(func() string {
		restore := o.section("Restore a backup")
		return o.run(restore[1], restore[2], guide[2])
	})
	l.during("roll back to before the restore", func() { o.checkRollbackRefused(beforeRestore) })
	current := o.run("helm get all quipu --template {{.Release.Config.cassandra.keyspace}}")
	o.run("helm uninstall quipu --wait")
	o.checkRefused(install, "set store=cassandra,cassandra.keyspace="+current)

	// The record is lost, while the keyspace from before the restore still exists.
	existing := o.section("Install on existing data")
	o.run(existing[1])
	o.checkRefused(install, "is missing")
	o.checkRefused(install+" --set bootstrap=false", "is missing")
	o.install(inMaintenance)
	o.checkRefused(guide[1], "shard 0")
	o.run(strings.NewReplacer("NAME", current, `"/data/`, `--cassandra-keyspace "`, "storage.directory", "cassandra.keyspace").
		Replace(existing[2]))
	l.checkCountInPod()
	o.run("change --set maintenance.pod=quipu-0")
	o.checkRefused("change --set maintenance.pod=,cassandra.keyspace=quipu", "another cluster")
}
