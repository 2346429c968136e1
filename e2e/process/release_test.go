package process

import (
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// TestStoredReleases checks that this build reads the data directory and the backups of every release.
func TestStoredReleases(t *testing.T) {
	t.Parallel()
	for _, dir := range e2e.ReleaseDirs(t) {
		release := filepath.Base(dir)
		t.Run(release+"/data directory", func(t *testing.T) {
			s := e2e.NewServer(t)
			runTar(t, "-xzf", dir+"/data.tar.gz", "-C", s.Dir, "--no-same-owner")
			s.MustRun("verify", s.Dir)
			startAt(s, e2e.ReleaseReadTime)
			e2e.CheckReleaseData(t, s, e2e.EarlyTenant, e2e.LateTenant)
		})
		for _, backup := range []string{"embedded.tar", "table.tar"} {
			t.Run(release+"/"+backup, func(t *testing.T) {
				s := e2e.NewServer(t)
				s.MustRun("restore", filepath.Join(dir, backup), "--data", s.Dir, "--node", s.Name)
				startAt(s, e2e.ReleaseReadTime)
				e2e.CheckReleaseData(t, s, e2e.EarlyTenant)
			})
		}
		// The emulator has the real time, so this is the restore of an old backup, much of which has expired.
		t.Run(release+"/table.tar on a table store", func(t *testing.T) {
			e2e.CheckReleaseTotals(t, e2e.NewBigtable(t).StartRestored(t, dir+"/table.tar", 2), e2e.EarlyTenant)
		})
	}
}

// TestStoreRelease stores the embedded store's data directory and backup. Package databases stores table.tar.
func TestStoreRelease(t *testing.T) {
	t.Parallel()
	dir := repo.ReleaseOutput(t, "e2e")
	s := e2e.NewServer(t)
	startAt(s, e2e.ReleaseTime)
	e2e.WriteReleaseData(t, s, dir+"/embedded.tar", func() {}) // a backup writes a checkpoint
	runTar(t, "-czf", dir+"/data.tar.gz", "-C", s.Dir, "--exclude", "LOCK", "--owner", "0", "--group", "0", ".")
}

func runTar(t *testing.T, args ...string) {
	t.Helper()
	if out, err := exec.Command("tar", args...).CombinedOutput(); err != nil {
		t.Fatalf("tar: %v\n%s", err, out)
	}
}

func startAt(s *e2e.Server, now time.Time) {
	s.RestartWithClock(time.Until(now))
	s.MustBeReady()
}
