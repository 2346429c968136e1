//go:build integration

package e2e

import (
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/quipudb/quipu/internal/testutil/poll"
)

const (
	storedCounters   = 20_000
	lastRepairMetric = "quipu_last_repair_timestamp_seconds"
)

// smallSegments makes storeCounters fill several log segments, so that a checkpoint can discard some.
var smallSegments = []string{"--segment", "256KiB"}

// TestCorruptSnapshotForLaggingFollower checks that a flipped bit in the leader's state does not reach a
// follower that needs a snapshot, and that the leader repairs itself.
func TestCorruptSnapshotForLaggingFollower(t *testing.T) {
	t.Parallel()
	c := startLoopbackCluster(t, 3, smallSegments...)
	n1, n3 := c.nodes[0], c.nodes[2]
	n3.stop()
	names := n1.storeCounters()
	n1.discardLog()
	n1.becomeLeader()
	n1.corruptState()

	n3.start()
	c.waitForRepair(n1)
	c.checkOnlyRepaired(n1)
	c.checkCopies(names)
}

// TestCorruptSnapshotForNewDisks checks that a flipped bit in the leader's state does not spread when the
// disks of both followers are replaced in turn.
func TestCorruptSnapshotForNewDisks(t *testing.T) {
	t.Parallel()
	c := startLoopbackCluster(t, 3, smallSegments...)
	n1 := c.nodes[0]
	names := n1.storeCounters()
	n1.discardLog()
	n1.becomeLeader()
	n1.corruptState()

	for _, n := range c.others(n1) {
		n.stop()
		n.dir = t.TempDir()
		n.start()
		c.waitForRepair(n1) // losing the next disk during the repair would leave only one copy
	}
	c.checkOnlyRepaired(n1)
	c.checkCopies(names)
}

// TestSelfRepair checks that a running follower repairs its state, however it finds the damage.
func TestSelfRepair(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name  string
		flags []string
		find  func(n *server, names []string)
	}{
		{"scrubber", []string{"--scrub-interval", "1s"}, func(*server, []string) {}},
		{"backup", nil, func(n *server, _ []string) { n.checkBackupFails() }},
		{"read", nil, func(n *server, names []string) {
			if err := n.readCounters(names); errors.Is(err, errWrongValue) {
				n.t.Error(err)
			}
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			c := startLoopbackCluster(t, 3, tc.flags...)
			n := c.others(c.leader())[0]
			names := n.storeCounters()
			n.restart()
			if tc.flags != nil {
				n.waitForSamples("quipu_scrubs_total [1-9].*", "quipu_corrupt 0") // a later round must read the disk again
			}
			table := n.corruptState()
			tc.find(n, names)
			c.waitForRepair(n)
			checkContains(t, n.out.String(), table)

			n.restart()
			c.checkOnlyRepaired(n) // the time of the repair survives the restart
			c.checkCopies(names)
		})
	}
}

// TestRepairWaitsForMajority checks that a corrupt node that can still run keeps the cluster available while
// another node is down, and repairs itself only after that node has returned.
func TestRepairWaitsForMajority(t *testing.T) {
	t.Parallel()
	c := startLoopbackCluster(t, 3, "--scrub-interval", "1s")
	healthy, corrupt, down := c.nodes[0], c.nodes[1], c.nodes[2]
	names := corrupt.storeCounters()
	corrupt.restart()
	down.stop()
	corrupt.corruptState()
	corrupt.waitForLog("corruption found", "waiting to repair")
	waitFor(t, "quipu node list to show the state", func() error {
		if out, _ := healthy.run("node", "list"); !regexp.MustCompile(corrupt.name + `\b.*\bcorrupt`).MatchString(out) {
			return fmt.Errorf("output is %q", out)
		}
		return nil
	})
	// A write to a counter could need the damaged block. A read needs a majority too, but only the healthy state.
	waitFor(t, "reads on "+healthy.name, func() error { return healthy.readCounters(names) })
	if out := corrupt.out.String(); strings.Contains(out, "repairing") {
		t.Fatalf("the repair began without a healthy majority:\n%s", out)
	}

	down.start()
	c.waitForRepair(corrupt)
	c.checkCopies(names)
}

// TestCorruptStateOnSingleNode checks that a node without peers reports what its scrubber finds, and that
// no command copies the damage.
func TestCorruptStateOnSingleNode(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	s.args = []string{"--scrub-interval", "1s"}
	s.start()
	s.storeCounters()
	backup := filepath.Join(t.TempDir(), "backup.tar")
	s.mustRun("backup", backup)
	s.restart()

	table := s.corruptState()
	s.waitForSamples("quipu_corrupt 1")
	s.waitForLog("corruption found", table)
	if err := s.call(http.MethodGet, "/livez", nil); err != nil {
		t.Error(err)
	}
	s.checkBackupFails()
	s.kill()
	s.checkDirectoryRejected()

	info, err := os.Stat(backup)
	if err == nil {
		err = flipBit(backup, info.Size()/2)
	}
	if err != nil {
		t.Fatal(err)
	}
	s.checkCorruptionExit("verify", backup)
	s.checkCopyFails("restore", backup, "--data")
}

// TestDamagedLogInCluster checks that a node that has lost acknowledged entries does not elect a node
// that never had them. The cluster must wait for the only intact copy, and then heal by itself.
func TestDamagedLogInCluster(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]logDamage{
		"truncate": truncateInFrame, "flip": flipLogBit, "delete": deleteSegment,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startLoopbackCluster(t, 3)
			intact, damaged, lagging := c.nodes[0], c.nodes[1], c.nodes[2]
			lagging.addHits(1, 1)
			lagging.kill()
			intact.addHits(2, 50)
			intact.kill()
			damaged.kill()
			damageLog(t, damaged.dir, 25, damage)
			damaged.checkCorruptionExit("verify", damaged.dir)
			files := hashFiles(t, filepath.Join(damaged.dir, "wal"))

			damaged.startAsync()
			lagging.startAsync()
			damaged.waitForLog("corruption found", "waiting to repair")
			damaged.waitUntilUnready("corrupt")
			waitFor(t, "the lagging node to start", func() error { return lagging.call(http.MethodGet, "/livez", nil) })
			const severalElections = 3 * time.Second
			poll.Within(severalElections, func() error {
				for _, n := range c.running() {
					if m, _ := n.membership(); m.Leader == damaged.name || m.Leader == lagging.name {
						t.Fatalf("%s reports %s as the leader", n.name, m.Leader)
					}
					var counter struct{ Value int64 }
					if n.call(http.MethodGet, "/v1/tenants/default/counters/hits", &counter) == nil {
						t.Fatalf("%s: got value %d without the intact node, want an error", n.name, counter.Value)
					}
				}
				return errors.New("keep checking")
			})
			if !maps.Equal(files, hashFiles(t, filepath.Join(damaged.dir, "wal"))) {
				t.Error("the damaged log changed while the node waited for a repair")
			}

			intact.start()
			c.waitForRepair(damaged)
			c.checkOnlyRepaired(damaged)
			for _, n := range c.nodes {
				if got := n.mustRun("get", "hits"); got != "50" {
					t.Errorf("%s: got value %s, want 50", n.name, got)
				}
			}
			c.stopAndVerify("default: 1 counters (sum 50)")
		})
	}
}

// TestDamagedLogOnSingleNode checks that a node without peers exits instead of serving a lower count.
func TestDamagedLogOnSingleNode(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]logDamage{
		"truncate in a frame": truncateInFrame, "truncate between frames": truncateAtFrame,
		"zero": zeroLogTail, "flip": flipLogBit, "delete": deleteSegment,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newServer(t)
			s.start()
			s.addHits(1, 50)
			s.kill()
			damageLog(t, s.dir, 25, damage)
			s.checkDirectoryRejected()
			for range 2 { // the first start must not hide the damage
				s.mustExit(exitCorruption, "corrupt")
			}
		})
	}
}

// TestDamagedNodeFile checks that a node restores either copy of NODE from the other.
func TestDamagedNodeFile(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	s.start()
	for i, name := range []string{"NODE", "NODE.copy", "NODE"} {
		s.addHits(i+1, i+1)
		s.kill()
		if err := flipBit(filepath.Join(s.dir, name), 30); err != nil {
			t.Fatal(err)
		}
		s.start()
		if got := s.get("hits"); got != int64(i+1) {
			t.Errorf("after damage to %s: got value %d, want %d", name, got, i+1)
		}
	}
}

// addHits increments the counter "hits" once for each number from first to last, with retries.
func (s *server) addHits(first, last int) {
	s.t.Helper()
	for i := first; i <= last; i++ {
		waitFor(s.t, "an add on "+s.name, func() error { return s.add("hits", fmt.Sprint("hit-", i)) })
	}
}

// storeCounters sets storedCounters counters to 1, and returns their names. The names are random, so that
// they make up most of an sstable even after compression.
func (s *server) storeCounters() (names []string) {
	s.t.Helper()
	for range storedCounters {
		names = append(names, rand.Text()+rand.Text())
	}
	client := redis.NewClient(&redis.Options{Addr: s.respAddr, MaxRetries: -1, ReadTimeout: waitTimeout})
	defer client.Close()
	for chunk := range slices.Chunk(names, 1000) {
		waitFor(s.t, "counters to be stored", func() error {
			pipeline := client.Pipeline()
			for _, name := range chunk {
				pipeline.Set(s.t.Context(), name, 1, 0)
			}
			_, err := pipeline.Exec(s.t.Context())
			return err
		})
	}
	return names
}

var errWrongValue = errors.New("wrong value")

// readCounters reads the counters of storeCounters. It returns errWrongValue if one of them is not 1.
func (s *server) readCounters(names []string) error {
	client := redis.NewClient(&redis.Options{Addr: s.respAddr, MaxRetries: -1, ReadTimeout: waitTimeout})
	defer client.Close()
	for chunk := range slices.Chunk(names, 1000) {
		values, err := client.MGet(s.t.Context(), chunk...).Result()
		if err != nil {
			return err
		}
		for i, value := range values {
			if value != "1" {
				return fmt.Errorf("%w for %s on %s: got %v, want 1", errWrongValue, chunk[i], s.name, value)
			}
		}
	}
	return nil
}

// restart restarts the node gracefully. This writes its state to sstables and empties its caches.
func (s *server) restart() {
	s.t.Helper()
	s.stop()
	s.start()
}

// discardLog makes the node discard the log segments that its checkpoint covers, so that it can only
// send a snapshot to a node that lacks them.
func (s *server) discardLog() {
	s.t.Helper()
	s.restart() // forgets which entries a stopped peer needs
	s.restart()
}

// becomeLeader transfers leadership to the node.
func (s *server) becomeLeader() {
	s.t.Helper()
	waitFor(s.t, "the leadership transfer to "+s.name, func() error {
		return s.call(http.MethodPost, "/v1/nodes/"+s.name+"/transfer", new(any))
	})
}

// corruptState flips a bit in an sstable, and returns the table's file name.
func (s *server) corruptState() (table string) {
	s.t.Helper()
	table, err := flipTableBit(s.dir)
	if err != nil {
		s.t.Fatal(err)
	}
	return table
}

// waitForRepair waits until n has repaired itself without exiting, and the cluster has three ready voters.
func (c *cluster) waitForRepair(n *server) {
	c.t.Helper()
	n.waitForLog("corruption found", "repairing")
	n.waitForSamples(lastRepairMetric+" [1-9].*", "quipu_corrupt 0")
	c.waitUntilHealed(n.dir)
}

// waitUntilHealed waits until the files that a repair replaced are gone from dir, and the cluster has three
// ready voters.
func (c *cluster) waitUntilHealed(dir string) {
	c.t.Helper()
	waitFor(c.t, "the damaged files to be deleted", func() error {
		if _, err := os.Stat(filepath.Join(dir, "before-repair")); !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("before-repair in %s: got %v, want it to be missing", dir, err)
		}
		return nil
	})
	c.waitAllReady()
	c.waitForVoters(3)
}

// checkOnlyRepaired checks that n is the only node that has ever repaired itself.
func (c *cluster) checkOnlyRepaired(n *server) {
	c.t.Helper()
	for _, other := range c.nodes {
		metrics, err := other.metrics()
		if err != nil {
			c.t.Fatal(err)
		}
		if got, want := metrics[lastRepairMetric] > 0, other == n; got != want {
			c.t.Errorf("%s: got repaired = %t, want %t\n%s", other.name, got, want, other.out.String())
		}
	}
}

// checkCopies checks that every node serves the counters of storeCounters, and then calls stopAndVerify.
func (c *cluster) checkCopies(names []string) {
	c.t.Helper()
	for _, n := range c.nodes {
		waitFor(c.t, "reads on "+n.name, func() error {
			err := n.readCounters(names)
			if errors.Is(err, errWrongValue) {
				c.t.Fatal(err)
			}
			return err
		})
	}
	c.stopAndVerify(fmt.Sprintf("default: %d counters (sum %[1]d)", len(names)))
}

// stopAndVerify stops all nodes, and checks that quipu verify prints want for each data directory.
func (c *cluster) stopAndVerify(want string) {
	c.t.Helper()
	for _, n := range c.nodes {
		n.stop()
		checkContains(c.t, n.mustRun("verify", n.dir), want)
	}
}

// checkBackupFails checks that quipu backup fails and leaves no file.
func (s *server) checkBackupFails() {
	s.t.Helper()
	dir := s.t.TempDir()
	out, code := s.run("backup", filepath.Join(dir, "backup.tar"))
	if files, _ := os.ReadDir(dir); code == 0 || len(files) > 0 {
		s.t.Errorf("backup: got exit code %d and the files %v, want a failure and no files:\n%s", code, files, out)
	}
}

// checkDirectoryRejected checks that quipu verify and quipu node recover report a stopped node's data as corrupt.
func (s *server) checkDirectoryRejected() {
	s.t.Helper()
	s.checkCorruptionExit("verify", s.dir)
	s.checkCopyFails("node", "recover", s.dir, "--force", "--to")
}

// checkCopyFails appends a new directory to a command, and checks that the command reports corruption and
// leaves no data there.
func (s *server) checkCopyFails(args ...string) {
	s.t.Helper()
	dir := filepath.Join(s.t.TempDir(), "data")
	s.checkCorruptionExit(append(args, dir)...)
	if files, _ := os.ReadDir(dir); len(files) > 0 {
		s.t.Errorf("quipu %s left %v", strings.Join(args, " "), files)
	}
}

func (s *server) checkCorruptionExit(args ...string) {
	s.t.Helper()
	if out, code := s.run(args...); code != exitCorruption {
		s.t.Errorf("quipu %s: got exit code %d, want %d:\n%s", strings.Join(args, " "), code, exitCorruption, out)
	}
}

// hashFiles returns the hashes of the files in dir, by name.
func hashFiles(t *testing.T, dir string) map[string][sha256.Size]byte {
	t.Helper()
	files, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	hashes := make(map[string][sha256.Size]byte)
	for _, f := range files {
		data, err := os.ReadFile(filepath.Join(dir, f.Name()))
		if err != nil {
			t.Fatal(err)
		}
		hashes[f.Name()] = sha256.Sum256(data)
	}
	return hashes
}
