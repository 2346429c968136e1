package e2e

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	quipuclient "github.com/quipudb/quipu/clients/go/client"
	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/testutil/repo"
)

// This file writes the data that each release stores in testdata/releases, and checks that this build finds the same
// meaning in it. The checks must pass on the data of every release, so a check of a later feature needs a condition.

// ReleaseTime is when the data of every release is written, according to the clocks of its nodes and its database.
// ReleaseReadTime is when it is read, so that nothing has expired. Both are in the past, so that a store with the real
// time accepts the backups too.
var (
	ReleaseTime     = time.Date(2026, time.January, 15, 12, 0, 0, 0, time.UTC)
	ReleaseReadTime = ReleaseTime.Add(10 * time.Minute)
)

// The tenants of a release's data. Backups have only EarlyTenant. LateTenant is only in a store's log.
const (
	EarlyTenant = "early"
	LateTenant  = "late"
)

// ReleaseDirs returns the directory of each stored release.
func ReleaseDirs(t *testing.T) []string {
	t.Helper()
	dirs, _ := filepath.Glob(repo.Path(t, "e2e/testdata/releases/*"))
	if len(dirs) == 0 {
		t.Fatal("no stored release")
	}
	return dirs
}

// WriteReleaseData fills a node whose clock has just passed ReleaseTime, saves a backup, and kills the node. Before
// it writes LateTenant, it calls checkpoint, which must move the data so far from the store's log to its state.
func WriteReleaseData(t *testing.T, s *Server, backup string, checkpoint func()) {
	t.Helper()
	PostOTLP(t, s, NthExport(ReleaseTime, 1))
	fill := func(tenant string) {
		writeReleaseTenant(t, s, tenant)
		runIn(s, tenant, "usage erase bob --yes")
		runIn(s, tenant, "usage close 2026-01-01 --yes")
	}
	fill(EarlyTenant)
	s.MustRun("backup", backup)
	checkpoint()
	fill(LateTenant)
	s.Kill()
}

const (
	releaseScript = `redis.call('INCRBYFLOAT', 'cost', '0.1') redis.call('SADD', 'users', 'ann', 'bob')
		return redis.call('HINCRBY', 'pages', 'home', 3)`
	releaseLogLine = `::1 - - [15/Jan/2026:11:00:00 +0000] "GET / HTTP/1.1" 200 1` + "\n"
)

// writeReleaseTenant sends writes that are deduplicated, so calling it again must change nothing.
func writeReleaseTenant(t *testing.T, s *Server, tenant string) {
	t.Helper()
	ctx, c := t.Context(), NewStrictClient(t, s, tenant)
	runIn(s, tenant, "usage time-zone "+UsageZone)
	runIn(s, tenant, "add hits 5 --id order-17 --ttl 24h")
	importLines(t, s, tenant, 2)

	_, eventErr := c.SendEvents(ctx,
		quipu.Event{ID: "1", Time: ReleaseTime, Name: "calls", Subject: new("ann")},
		quipu.Event{ID: "2", Time: ReleaseTime, Name: "calls", Subject: new("bob")})
	tokens := []quipu.Quota{{Name: "tokens", Step: "month", Limit: quipu.Int(100)}}
	_, reserveErr := c.Reserve(ctx, tokens, quipu.Int(7), time.Hour, quipuclient.WithID("job-1"))
	plan := []quipu.Quota{
		{Name: "allowance", Step: "month", Limit: quipu.Int(2), Tier: 1},
		{Name: "credits", Step: "total", Limit: quipu.Int(9), Tier: 2},
	}
	events := []quipu.Event{{ID: "3", Name: "exports"}}
	_, consumeErr := c.ConsumeWithEvents(ctx, plan, quipu.Int(5), events, quipuclient.WithID("job-2"))

	// The writes after a script are replayed only if the script's entry is.
	conn := s.NewGoRedisClient(t, 2, 0).Conn()
	defer conn.Close()
	selectErr := conn.Do(ctx, "SELECT", tenant).Err()
	scriptErr := conn.Do(ctx, "QUIPU.ONCE", "job-3", "EVAL", releaseScript, 3, "cost", "users", "pages").Err()
	if err := errors.Join(eventErr, reserveErr, consumeErr, selectErr, scriptErr); err != nil {
		t.Fatal(err)
	}
	runIn(s, tenant, "add total 8 --id order-18")
}

func runIn(s *Server, tenant, command string) string {
	s.T.Helper()
	return s.MustRun(append(strings.Fields(command), "--tenant", tenant)...)
}

// importLines imports the first n lines of an access log.
func importLines(t *testing.T, s *Server, tenant string, n int) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "access.log")
	if err := os.WriteFile(path, []byte(strings.Repeat(releaseLogLine, n)), 0o600); err != nil {
		t.Fatal(err)
	}
	s.MustRun("import", path, "--tenant", tenant)
}

// checkOutputs checks that the JSON output of each command contains a text.
func checkOutputs(t *testing.T, s *Server, tenant string, wants map[string]string) {
	t.Helper()
	for command, want := range wants {
		if got := runIn(s, tenant, command+" --json"); !strings.Contains(got, want) {
			t.Errorf("tenant %s: quipu %s: got %s, want it to contain %s", tenant, command, got, want)
		}
	}
}

// CheckReleaseTotals checks the part of a release's tenant that never expires. The node's clock may show any time.
func CheckReleaseTotals(t *testing.T, s *Server, tenant string) {
	t.Helper()
	checkOutputs(t, s, tenant, map[string]string{
		"get total":    `"value":8,`,
		"get cost":     `"value":0.1,`,
		"get calls":    `"value":2,`,
		"get exports":  `"value":1,`,
		"get requests": `"value":2,`,
		"quota check credits --step total --limit 9": `"used":3,`,
	})
	s.ExpectPage("/v1/tenants/"+tenant+"/sets/users/count", `"count":2`)
	s.ExpectPage("/v1/tenants/"+tenant+"/hashes/pages/fields/home", `"value":3`)
}

// CheckReleaseData checks a release's data on a node whose clock has just passed ReleaseReadTime. It checks the values
// before and after it retries the writes, and then continues the unfinished work.
func CheckReleaseData(t *testing.T, s *Server, tenants ...string) {
	t.Helper()
	checkExports := func(n int) {
		t.Helper()
		if err := ScrapeTotals(t, s, quipu.DefaultTenant).Compare(TotalsAfter(n)); err != nil {
			t.Error(err)
		}
	}
	checkExports(1)
	for _, n := range []int{2, 1} { // the cumulative points of export 2 count only their increase
		PostOTLP(t, s, NthExport(ReleaseTime, n))
	}
	checkExports(2)
	for _, tenant := range tenants {
		checkReleaseTenant(t, s, tenant)
		writeReleaseTenant(t, s, tenant)
		checkReleaseTenant(t, s, tenant)
		continueReleaseTenant(t, s, tenant)
	}
}

func checkReleaseTenant(t *testing.T, s *Server, tenant string) {
	t.Helper()
	CheckReleaseTotals(t, s, tenant)
	checkOutputs(t, s, tenant, map[string]string{
		"get hits":                                    `"value":5,`,
		"usage report calls --subject ann":            `"start":"2026-01-15T00:00:00+05:30"`,
		"usage report calls --subject bob":            `"rows":[]`,
		"usage report calls --step total":             `"value":2}`,
		"quota check tokens --step month --limit 100": `"used":0,"reserved":7`,
	})
}

// continueReleaseTenant settles the open reservation, imports the log after it has grown, and sends new events to the
// closed period and for the erased subject.
func continueReleaseTenant(t *testing.T, s *Server, tenant string) {
	t.Helper()
	runIn(s, tenant, "quota settle job-1 9")
	importLines(t, s, tenant, 3)
	_, err := NewStrictClient(t, s, tenant).SendEvents(t.Context(),
		quipu.Event{ID: "closed", Time: ReleaseTime.AddDate(0, 0, -20), Name: "calls", Value: new(quipu.Int(100))},
		quipu.Event{ID: "erased", Time: ReleaseTime, Name: "calls", Subject: new("bob"), Value: new(quipu.Int(10))},
		quipu.Event{ID: "open", Time: ReleaseTime, Name: "calls", Subject: new("ann")})
	if err == nil {
		t.Errorf("tenant %s: got no error for the closed and the erased event", tenant)
	}
	checkOutputs(t, s, tenant, map[string]string{
		"quota check tokens --step month --limit 100": `"used":9,"reserved":0`,
		"get requests":                     `"value":3,`,
		"get calls":                        `"value":3,`,
		"usage report calls --subject ann": `"value":2}`,
	})
}
