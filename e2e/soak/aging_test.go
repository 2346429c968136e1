//go:build integration && long && linux

package soak

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/ledger/backupfile"
)

// The longest retention is 90 days after the end of a month, so the data stops growing in the fifth month. The months
// of quotas are the exception, because they are kept for longer than the test runs.
const (
	agingDays  = 365
	settledDay = 135
)

// TestAging uses every feature of three nodes for a simulated year, with a fault every five days.
// All counts must be exact. Memory, disk use and the number of names must be no higher in the last
// quarter than in the first after the retention.
//
// Only the clocks are simulated. Background work, such as compaction, has seconds where it would normally have a day.
func TestAging(t *testing.T) {
	c := e2e.StartLoopbackCluster(t, 3, "--memory-limit", "128MiB", "--hourly-retention", "45d",
		"--daily-retention", "90d",
		"--scrub-interval", "5s")
	c.Nodes[0].Args = append(c.Nodes[0].Args, "--join", c.Nodes[1].Args[1]) // for when it has lost its disk
	w := newAgingWorkload(t, c)
	backups := backupfile.Dir(t.TempDir())
	var samples []map[string]int
	// A node keeps extra log while another lags, up to a fixed limit. The lowest disk use of the last
	// month leaves that out.
	var diskByDay []int
	for day := range agingDays {
		w.startDay(day)
		heal := func() {}
		if day%5 == 4 {
			heal = injectAgingFault(c, day)
		}
		w.write()
		heal()
		w.check()
		diskByDay = append(diskByDay, treeKiB(c.Nodes[2].Dir))
		if day%7 == 0 {
			sample := w.measure(backups)
			sample["disk"] = slices.Min(diskByDay[max(day-30, 0):])
			samples = append(samples, sample)
			t.Logf("day %d: %v", day, sample)
		}
	}

	const quarter = 13 // samples
	early, late := samples[settledDay/7:][:quarter], samples[len(samples)-quarter:]
	// Import positions, erased subjects, the names of deleted tenants and up to 4,096 tombstones of OTLP senders
	// are kept, but they are small.
	for resource, allowedGrowth := range map[string]float64{
		"names": 1.05, "backup": 1.05, "heap": 1.1, "rss": 1.15, "disk": 1.25,
	} {
		before, after := level(early, resource), level(late, resource)
		t.Logf("%s: %d after the retention, %d in the last quarter", resource, before, after)
		if before == 0 || float64(after) > float64(before)*allowedGrowth {
			t.Errorf("%s grew from %d to %d, want at most %.2f times", resource, before, after, allowedGrowth)
		}
	}
	e2e.StopAndVerify(c, "no corruption found")
}

// level returns the highest use of a resource, or the median where the highest says little. A leak raises all samples.
//
//   - A heap sample includes the temporary memory of any background work. The peak of memory is checked through "rss".
//   - A backup shrinks when a month expires, and every 37 days when a hash of event IDs does. Its
//     peak depends on how close together those days are.
func level(samples []map[string]int, resource string) int {
	var values []int
	for _, sample := range samples {
		values = append(values, sample[resource])
	}
	slices.Sort(values)
	if resource == "heap" || resource == "backup" {
		return values[len(values)/2]
	}
	return values[len(values)-1]
}

// injectAgingFault starts a fault, and returns the function that ends it. The last node does not
// restart after the first 100 days, so that it shows any leak.
func injectAgingFault(c *e2e.Cluster, day int) (heal func()) {
	victims := c.Nodes
	if day >= 100 {
		victims = c.Nodes[:2]
	}
	const kinds = 4
	n := victims[day/5/kinds%len(victims)]
	restart := func() {
		n.Start()
		e2e.WaitUntilHealed(c, n.Dir)
	}
	switch day / 5 % kinds {
	case 0: // a crash during the day's writes
		n.BecomeLeader()
		timer := time.AfterFunc(100*time.Millisecond, func() { n.Cmd.Process.Kill() })
		return func() {
			defer timer.Stop()
			n.Wait()
			restart()
		}
	case 1: // a pause that is long enough for an election
		n.BecomeLeader()
		n.Signal(syscall.SIGSTOP)
		time.AfterFunc(3*time.Second, func() { n.Cmd.Process.Signal(syscall.SIGCONT) })
		return c.WaitAllReady
	case 2: // a lost disk
		n.Kill()
		n.Dir = c.T.TempDir()
		return restart
	default: // a flipped bit
		n.Stop()
		e2e.CorruptState(n)
		return func() {
			n.StartAsync()
			n.WaitForSamples("quipu_corrupt 0", "quipu_scrubs_total [1-9].*") // a compaction may have replaced the file first
			e2e.WaitUntilHealed(c, n.Dir)
		}
	}
}

// measure takes a backup, and returns its size, the number of names and the memory of the last node. Sizes are in KiB.
// The number of names leaves out one for each quota, which holds its month.
func (w *agingWorkload) measure(backups backupfile.Dir) map[string]int {
	n := w.cluster.Nodes[2]
	w.cluster.Nodes[0].MustRun("backup", "--dir", string(backups), "--keep", "1")
	files, err := backups.List()
	w.must(err)
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.Cmd.Process.Pid))
	w.must(err)
	_, rest, _ := strings.Cut(string(status), "RssAnon:")
	var rss int
	_, err = fmt.Sscan(rest, &rss)
	w.must(err)

	backup := files[len(files)-1].Path
	var report backupfile.Report
	w.must(json.Unmarshal([]byte(n.MustRun("verify", backup, "--json")), &report))
	names := int(report.State.Names+report.State.HiddenNames) - (w.day+1)*dailyQuotas
	return map[string]int{"names": names, "backup": treeKiB(backup), "heap": n.LiveHeap() >> 10, "rss": rss}
}

// treeKiB returns the size of a file, or of the files in a directory. It ignores files that disappear.
func treeKiB(root string) int {
	var size int64
	filepath.WalkDir(root, func(path string, _ fs.DirEntry, _ error) error {
		if info, err := os.Stat(path); err == nil && !info.IsDir() {
			size += info.Size()
		}
		return nil
	})
	return int(size >> 10)
}
