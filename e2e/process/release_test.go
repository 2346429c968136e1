package process

import (
	"errors"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	quipuclient "github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/e2e"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// releaseTime is the time on the nodes' clocks when they write and read a release's data, so that nothing has expired.
var releaseTime = time.Date(2027, time.January, 15, 12, 0, 0, 0, time.UTC)

// TestStoredReleases checks that this build reads the data directory and the backups of every release.
func TestStoredReleases(t *testing.T) {
	t.Parallel()
	releases, _ := filepath.Glob(repo.Path(t, "e2e/testdata/releases/*"))
	if len(releases) == 0 {
		t.Fatal("no stored release")
	}
	for _, dir := range releases {
		t.Run(filepath.Base(dir)+"/data directory", func(t *testing.T) {
			s := e2e.NewServer(t)
			runTar(t, "-xzf", dir+"/data.tar.gz", "-C", s.Dir, "--no-same-owner")
			s.MustRun("verify", s.Dir)
			startAtReleaseTime(s)
			checkReleaseData(t, s, "early", "late")
		})
		t.Run(filepath.Base(dir)+"/backup", func(t *testing.T) {
			s := e2e.NewServer(t)
			s.MustRun("restore", dir+"/embedded.tar", "--data", s.Dir, "--node", s.Name)
			startAtReleaseTime(s)
			checkReleaseData(t, s, "early")
		})
		// A table store's log time follows the database's clock, so the test can check only what never expires.
		t.Run(filepath.Base(dir)+"/table store backup", func(t *testing.T) {
			db := e2e.NewBigtable(t)
			expectReplies(db.StartRestored(t, dir+"/table.tar", 2), readPermanent, permanentValues)
		})
	}
}

const (
	writePermanent  = "INCRBYFLOAT cost 0.1;SADD users ann bob;HINCRBY pages home 3"
	readPermanent   = "GET cost;SCARD users;HGET pages home"
	permanentValues = "$3 0.1 :2 $1 3"
)

func runTar(t *testing.T, args ...string) {
	t.Helper()
	if out, err := exec.Command("tar", args...).CombinedOutput(); err != nil {
		t.Fatalf("tar: %v\n%s", err, out)
	}
}

func startAtReleaseTime(s *e2e.Server) {
	s.RestartWithClock(time.Until(releaseTime))
	s.MustBeReady()
}

// TestStoreRelease stores a data directory whose tenant "early" is in the state, and whose tenant
// "late" is only in the log.
func TestStoreRelease(t *testing.T) {
	t.Parallel()
	dir := repo.ReleaseOutput(t, "e2e")
	s := e2e.NewServer(t)
	startAtReleaseTime(s)
	table := e2e.NewBigtable(t).StartCluster(t, 1, 2).Nodes[0]
	for _, n := range []*e2e.Server{s, table} {
		expectReplies(n, writePermanent, "$3 0.1 :2 :3")
	}
	table.MustRun("backup", dir+"/table.tar")
	e2e.PostOTLP(t, s, e2e.NthExport(releaseTime, 1))
	writeReleaseTenant(t, s, "early")
	s.MustRun("backup", dir+"/embedded.tar") // also writes a checkpoint
	writeReleaseTenant(t, s, "late")
	s.Kill()
	runTar(t, "-czf", dir+"/data.tar.gz", "-C", s.Dir, "--exclude", "LOCK", "--owner", "0", "--group", "0", ".")
}

var releaseQuota = quipu.Quota{Name: "tokens", Step: "month", Limit: quipu.Int(100)}

// writeReleaseTenant sends writes that the store deduplicates, so calling it again must change nothing.
func writeReleaseTenant(t *testing.T, s *e2e.Server, tenant string) {
	t.Helper()
	c, err := quipuclient.New(quipuclient.Config{Servers: []string{s.HTTPAddr}, Tenant: tenant, Timeout: e2e.WaitTimeout})
	if err != nil {
		t.Fatal(err)
	}
	s.MustRun("add", "hits", "5", "--tenant", tenant, "--id", "order-17", "--ttl", "24h")
	_, zoneErr := c.SetTimeZone(t.Context(), e2e.UsageZone)
	_, eventErr := c.SendEvents(t.Context(), quipu.Event{ID: "1", Time: releaseTime, Name: "calls", Subject: new("ann")})
	quotas := []quipu.Quota{releaseQuota}
	_, quotaErr := c.Reserve(t.Context(), quotas, quipu.Int(7), time.Hour, quipuclient.WithID("job-1"))
	plan := []quipu.Quota{
		{Name: "allowance", Step: "month", Limit: quipu.Int(2), Tier: 1},
		{Name: "credits", Step: "total", Limit: quipu.Int(9), Tier: 2},
	}
	events := []quipu.Event{{ID: "2", Name: "exports"}}
	_, consumeErr := c.ConsumeWithEvents(t.Context(), plan, quipu.Int(5), events, quipuclient.WithID("job-2"))
	if err := errors.Join(zoneErr, eventErr, quotaErr, consumeErr); err != nil {
		t.Fatal(err)
	}
}

// checkReleaseData checks the stored values, both before and after it repeats the writes.
func checkReleaseData(t *testing.T, s *e2e.Server, tenants ...string) {
	expectReplies(s, readPermanent, permanentValues)
	e2e.CheckContains(t, s.MustRun("list"), "\n10\trequests_total\n", "\n0.1\tcost_total\n")
	for _, request := range []int{2, 1} { // the cumulative points of request 2 count only their increase
		e2e.PostOTLP(t, s, e2e.NthExport(releaseTime, request))
	}
	e2e.CheckContains(t, s.MustRun("list"), "\n20\trequests_total\n", "\n0.2\tcost_total\n")
	for _, tenant := range tenants {
		check := func() {
			t.Helper()
			for command, want := range map[string]string{
				"get hits":                                    `"value":5,`,
				"usage report calls --subject ann":            `"start":"2027-01-15T00:00:00+05:30"`,
				"usage report calls --step total":             `"value":1}`,
				"quota check tokens --step month --limit 100": `"used":0,"reserved":7`,
				"quota check credits --step total --limit 9":  `"used":3,`,
				"get exports":                                 `"value":1,`,
			} {
				e2e.CheckContains(t, s.MustRun(append(strings.Fields(command), "--json", "--tenant", tenant)...), want)
			}
		}
		check()
		writeReleaseTenant(t, s, tenant)
		check()
	}
}
