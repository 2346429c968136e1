//go:build integration

package e2e

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/testutil/bigtableemulator"
)

// snapshotFunc copies the data of a stopped node. The function that it returns makes the node use that copy.
type snapshotFunc func() (restore func())

// TestBackupAfterRollback checks that the backups of a restored snapshot do not displace those that
// have the lost writes.
func TestBackupAfterRollback(t *testing.T) {
	t.Run("embedded", func(t *testing.T) {
		t.Parallel()
		n := newServer(t)
		n.start()
		testBackupAfterRollback(t, n, func() func() {
			dir := t.TempDir()
			copyDir(t, dir, n.dir)
			return func() { n.dir = dir }
		})
	})
	t.Run("table store", func(t *testing.T) {
		t.Parallel()
		database := startEmulator(t)
		n := bigtableAt(database.Address).startCluster(t, 1, 2).nodes[0]
		testBackupAfterRollback(t, n, func() func() {
			copied := copyEmulator(t, database)
			return func() { database, n.env = copied, slices.Concat(longTimeouts, bigtableAt(copied.Address).env) }
		})
	})
}

// TestMajorityRolledBack restores two nodes while the third is away, and lets their log regain its
// length. They must stop when the third returns, and its data must still have the lost writes.
func TestMajorityRolledBack(t *testing.T) {
	for name, absence := range map[string]struct{ begin, end func(*server) }{
		"paused":  {func(n *server) { n.signal(syscall.SIGSTOP) }, func(n *server) { n.signal(syscall.SIGCONT) }},
		"stopped": {(*server).stop, func(n *server) { n.startAsync() }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, snapshot := startLoopbackCluster(t, 3), t.TempDir()
			restored, survivor := c.nodes[:2], c.nodes[2]
			for _, n := range restored {
				n.snapshotTo(filepath.Join(snapshot, n.name))
			}
			for i := range 100 {
				survivor.addEventually("hits", fmt.Sprint("lost", i))
			}
			absence.begin(survivor)
			for _, n := range restored {
				n.kill()
				n.dir = filepath.Join(snapshot, n.name)
			}
			for _, n := range restored {
				n.startAsync()
			}
			for i := range 200 {
				restored[i%2].addEventually("other", fmt.Sprint("new", i))
			}
			absence.end(survivor)
			for _, n := range restored {
				n.expectDivergence()
			}

			survivor.kill()
			survivor.startRecovered().expectValue("hits", 100)
		})
	}
}

// TestMajorityReusesTerm hides a rollback from Raft: an election is lost too, and the restored
// nodes restart again. The node that was not restored must stop before it appends their entries,
// even if too few nodes run to outvote its checksum.
func TestMajorityReusesTerm(t *testing.T) {
	t.Parallel()
	c, snapshot := startLoopbackCluster(t, 3), t.TempDir()
	restored, survivor := c.nodes[:2], c.nodes[2]
	for _, n := range restored {
		n.snapshotTo(filepath.Join(snapshot, n.name))
	}
	// A restart of the survivor would give it an incarnation that shows the rollback.
	next := restored[0]
	if c.leader() == next {
		next = restored[1]
	}
	next.mustRun("node", "transfer", next.name)
	for i := range 20 {
		survivor.addEventually("hits", fmt.Sprint("lost", i))
	}
	for _, n := range c.nodes {
		n.kill()
	}
	for _, n := range restored {
		n.dir = filepath.Join(snapshot, n.name)
		n.startAsync()
	}
	for i := range 200 {
		restored[i%2].addEventually("hits", fmt.Sprint("new", i))
	}
	for _, n := range restored {
		n.kill()
		n.start()
	}
	restored[1].kill()

	survivor.startAsync()
	survivor.expectDivergence()
	survivor.startRecovered().expectValue("hits", 20)
}

// TestSoleVoterRunsAhead restores a node to a time when it could commit alone, and gives it the
// longest and latest log. Only that node may stop.
func TestSoleVoterRunsAhead(t *testing.T) {
	t.Parallel()
	c, snapshot := startLoopbackCluster(t, 1), t.TempDir()
	restored := c.nodes[0]
	restored.snapshotTo(snapshot)
	c.startNode()
	c.startNode()
	c.waitForVoters(3)
	restored.kill()
	c.nodes[1].addEventually("hits", "before")

	clusterArgs := restored.args
	restored.dir, restored.args = snapshot, nil
	restored.start()
	for i := range 300 {
		restored.addEventually("hits", fmt.Sprint("stale", i))
	}
	restored.restart() // its incarnation now begins after the end of the others' logs
	restored.stop()
	restored.args = clusterArgs
	restored.startAsync()
	restored.expectDivergence()

	c.nodes[1].addEventually("hits", "after")
	c.nodes[2].expectValue("hits", 2)
}

// expectDivergence waits for the node to exit with the advice to compare its data with the others'.
func (s *server) expectDivergence() {
	s.t.Helper()
	s.waitForLog("this copy may hold writes that the others lack")
	if code := s.wait(); code != exitCorruption {
		s.t.Errorf("%s: got exit code %d, want %d", s.name, code, exitCorruption)
	}
}

// snapshotTo copies the data directory of a running node.
func (s *server) snapshotTo(dir string) {
	s.signal(syscall.SIGSTOP)
	copyDir(s.t, dir, s.dir)
	s.signal(syscall.SIGCONT)
}

// startRecovered starts a new cluster from the data of a stopped node.
func (s *server) startRecovered() *server {
	recovered := newServer(s.t)
	recovered.name = s.name
	recovered.mustRun("node", "recover", s.dir, "--to", recovered.dir, "--force")
	recovered.start()
	return recovered
}

// TestCopiedTable checks that a node serves the counts of a copied table only after an operator has accepted it.
func TestCopiedTable(t *testing.T) {
	t.Parallel()
	emulator := startEmulator(t)
	db := bigtableAt(emulator.Address)
	n := db.startCluster(t, 1, 2).nodes[0]
	n.mustRun("add", "hits", "7")
	n.stop()
	var tables bytes.Buffer
	if err := emulator.Save(t.Context(), &tables); err != nil {
		t.Fatal(err)
	}
	renamed := bytes.ReplaceAll(tables.Bytes(), []byte("/instances/i"), []byte("/instances/j"))
	if err := emulator.Load(t.Context(), bytes.NewReader(renamed)); err != nil {
		t.Fatal(err)
	}

	const problem = "p/j/quipu is a copy of p/i/quipu"
	db.args = append(db.args, "--bigtable-instance", "j")
	for _, command := range []string{"init", "check"} {
		if out, err := db.run(command); err == nil || !strings.Contains(out, problem) {
			t.Errorf("store %s: got %v and %q, want an error with %q", command, err, out, problem)
		}
	}
	n = db.newNode(t, n.name)
	n.startAsync()
	n.waitForLog(problem)
	if code := n.wait(); code != exitFailure {
		t.Errorf("got exit code %d, want %d", code, exitFailure)
	}
	db.init(t, "--accept-copy")
	n.start()
	n.expectValue("hits", 7)
}

// TestBackupWhileDiskIsFull checks that a cluster that rejects writes can be backed up, and that
// such a backup is not pruned.
func TestBackupWhileDiskIsFull(t *testing.T) {
	t.Parallel()
	n, dir := newServer(t), t.TempDir()
	n.start()
	n.backUp(dir, 0)
	n.stop()
	n.startAsync("--min-free-space", "100000GiB")
	n.waitUntilUnready("free disk space")
	checkContains(t, n.backUp(dir, 0), "could not record the backup's ID")
	withoutID, _ := filepath.Glob(dir + "/*")

	n.stop()
	n.start()
	n.backUp(dir, 0)
	if got, _ := filepath.Glob(dir + "/*"); len(got) != 2 || got[0] != withoutID[0] {
		t.Errorf("got files %q, want %q and a new backup", got, withoutID)
	}
}

// backUp adds a backup to dir with --keep 1, and returns the command's output.
func (s *server) backUp(dir string, wantCode int) string {
	s.t.Helper()
	time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(time.Second))) // backups are dated in whole seconds
	out, code := s.run("backup", "--dir", dir, "--keep", "1")
	if code != wantCode {
		s.t.Fatalf("quipu backup: got exit code %d, want %d:\n%s", code, wantCode, out)
	}
	return out
}

func copyEmulator(t *testing.T, from *bigtableemulator.Server) *bigtableemulator.Server {
	var tables bytes.Buffer
	if err := from.Save(t.Context(), &tables); err != nil {
		t.Fatal(err)
	}
	to := startEmulator(t)
	if err := to.Load(t.Context(), &tables); err != nil {
		t.Fatal(err)
	}
	return to
}

func testBackupAfterRollback(t *testing.T, n *server, snapshot snapshotFunc) {
	dir := t.TempDir()
	whileStopped := func(f func()) { n.stop(); f(); n.start() }
	var restoreOld, restoreLatest func()

	n.mustRun("add", "hits", "7")
	n.backUp(dir, 0)
	whileStopped(func() { restoreOld = snapshot() })
	n.mustRun("add", "hits", "3")
	n.backUp(dir, 0)
	files, _ := filepath.Glob(dir + "/*")
	backup := files[0]

	whileStopped(func() { restoreLatest = snapshot(); restoreOld() })
	n.expectValue("hits", 7)
	checkContains(t, n.backUp(dir, exitFailure), "lost acknowledged writes", backup)

	// Neither a longer log nor a backup to another directory hides the loss.
	for i := range 100 {
		n.addEventually("other", fmt.Sprint("id", i))
	}
	other := t.TempDir()
	n.backUp(other, 0)
	n.backUp(dir, exitFailure)
	if got, _ := filepath.Glob(dir + "/*"); !slices.Equal(got, files) {
		t.Errorf("got files %q, want %q", got, files)
	}
	checkContains(t, n.mustRun("verify", backup), "default: 1 counters (sum 10)")

	// The original data lacks only the writes that the other directory has.
	whileStopped(restoreLatest)
	n.expectValue("hits", 10)
	n.backUp(dir, 0)
	n.backUp(other, exitFailure)
	files, _ = filepath.Glob(other + "/*")
	if err := os.Remove(files[0]); err != nil {
		t.Fatal(err)
	}
	n.backUp(other, 0)
}
