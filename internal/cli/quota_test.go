package cli

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

// TestQuotaErrors checks the exit codes. TestQuotaGuide in e2e checks the output of successful commands.
func TestQuotaErrors(t *testing.T) {
	startNode(t)
	expectExit(t, "quota consume api 2 --limit 1.5 --step day", exitDenied, "amount 2 is above the limit of 1.5 per day")
	expectExit(t, "quota consume api --limit 0 --step day --json", exitDenied,
		`"limit":0,"used":0,"reserved":0,"remaining":0`)
	expectExit(t, "quota consume api 0 --limit 0 --step day", 0, "consumed 0")
	expectExit(t, "quota check api --step day", exitUsage, "--limit")
	expectExit(t, "quota check api --limit 1 --step decade", exitUsage, "--step must be one of")
	expectExit(t, "quota check api --limit 1 --step month --start-date 2026-02-30", exitFailure,
		"startDate must be a date")
	expectExit(t, "quota reserve api --limit 1 --step day", exitUsage, "--id")
	expectExit(t, "quota reserve api 2 --limit 1 --step day --id r", exitDenied, "waiting cannot help")
	expectExit(t, "quota settle r 0", exitFailure, `the reservation "r" does not exist`)
	expectExit(t, "quota reserve api --limit 1 --step day --id r --ttl 2h", exitFailure, "between 1 and 3600000")
	expectExit(t, "quota reserve api --limit 1 --step day --id r --json", 0, `"state":"open"`)
	expectExit(t, "quota reserve api --limit 1 --step day --id r --ttl 1h", exitFailure, "another TTL")
	expectExit(t, "quota reserve api --limit 1 --step day --id r --ttl 0", exitUsage, "at least 1ms")
	expectExit(t, "quota reserve api 0 --limit 1 --step day --id free", 0, "reserved 0")
	expectExit(t, "quota settle r 0", 0, "settled 0")
	expectExit(t, "quota reserve api --limit 1 --step day --id r", exitFailure, "is canceled")
	expectExit(t, "quota set a:b=c 1 --step total", exitFailure, "does not exist")
	expectExit(t, "quota reserve a:b=c --limit 9 --step total --id s", 0, "8 remaining")
	expectExit(t, "quota delete a:b=c --step total", exitUsage,
		"with all its earlier periods, and cannot be undone; confirm with --yes")
	expectExit(t, "quota delete a:b=c --step total --yes", exitFailure, "has an open reservation")
	expectExit(t, "quota settle s 0 --quota a=2", exitUsage, "NAME:STEP=N")
	expectExit(t, "quota settle s 0 --quota a:b=c:total=2.5", 0, "used 2.5 of 9")
	expectExit(t, "quota delete a:b=c --step day --yes", 0, "there is no quota")
}

func TestQuotaTiers(t *testing.T) {
	startNode(t)
	const plan = " --limit 100 --step total --tier 1 --quota credits:total=500,tier=2"
	expectExit(t, "quota reserve ann 120 --id r"+plan, 0, "reserved 100 (ann), 20 (credits) until ")
	expectExit(t, "quota settle r 90", 0, "settled 90 (ann), 0 (credits)\n")
	expectExit(t, "quota consume ann 40 --quota a:b,tier=3:year=50,start-date=2026-03-07"+plan, 0,
		"consumed 10 (ann), 40 (a:b,tier=3), 30 (credits)\nann: used 100 of 100")
	expectExit(t, "quota list a: --json", 0, "-03-07T00:00:00Z")
	expectExit(t, "quota consume ann 471"+plan, exitDenied, "470 remaining in all tiers")
	expectExit(t, "quota consume ann --limit 1 --step total --tier 0", exitUsage, "from 1 to 100")
	expectExit(t, "quota consume ann --limit 1 --step total --quota c:total=5,tier=2", exitUsage, "only one quota")
	for _, bad := range []string{"c:total", "c:total=5,tier=0", "c:total=5,teir=2", "c:total=5,tier=1,tier=2"} {
		expectExit(t, "quota consume ann --quota "+bad+plan, exitUsage, "--quota must be")
	}
}

func TestQuotaSettleWithPlan(t *testing.T) {
	startNode(t)
	expectExit(t, "quota reserve ann 50 --id r --limit 100 --step total --quota calls:total=60", 0, "reserved 50")
	const settle = "quota settle r 160 --plan ann:total=120,tier=1 "
	expectExit(t, settle+"--plan credits:total", exitUsage, "--plan must be")
	expectExit(t, settle+"--plan credits:month=5,start-date=2026-02-30", exitFailure, "startDate must be a date")
	expectExit(t, settle+"--quota credits:total=500,tier=2", exitUsage, "use --plan")
	expectExit(t, settle+"--quota ann:total=1", exitUsage, "ann:total is in both --plan and --quota")
	expectExit(t, settle+"--plan credits:total=500,tier=2 --quota calls:total=1", 0,
		"settled 120 (ann), 1 (calls), 40 (credits)\n")
}

// TestQuotaAt uses a quota whose year began six months ago, so that it cannot end during the test.
func TestQuotaAt(t *testing.T) {
	startNode(t)
	now := time.Now()
	yearly := "ann --limit 100 --step year --start-date " + now.AddDate(0, -6, 0).Format(time.DateOnly)
	previous := " --at " + now.AddDate(0, -9, 0).Format(time.RFC3339)
	expectExit(t, "quota consume "+yearly+" 7 --quota ann:total=9", 0, "consumed 7 (ann:year), 7 (ann:total)\n")
	expectExit(t, "quota check "+yearly+previous, 0, "used 0 of 100")
	expectExit(t, "quota check "+yearly+previous, 0, ", final")
	expectOutput(t, "quota list --step year", "7\t0\t100\tyear\tann")
	expectOutput(t, "quota list --step year"+previous, "")
	expectExit(t, "quota list"+previous, exitUsage, "--at needs --step")
	expectExit(t, "quota consume "+yearly+" --quota b:month=5,start-date=", exitUsage, "--quota must be")
	expectExit(t, `quota list --step ""`, exitUsage, "--step is empty")
	expectExit(t, "quota check "+yearly+" --at 2026-01-31T23:59:59", exitUsage, "--at: ")
	expectExit(t, "quota check "+yearly+" --at 2026-02-30", exitUsage, "--at: ")
	expectExit(t, `quota list --step year --at ""`, exitUsage, "--at is empty")
}

func TestQuotaEvent(t *testing.T) {
	startNode(t)
	const (
		quota   = " --limit 500 --step total"
		consume = "quota consume ann 160 --id job-1" + quota
		event   = " --event tokens --subject ann --label model=small"
	)
	for flags, want := range map[string]string{
		event:                               "pass --value 160",
		" --value 160 --subject ann":        "need --event",
		" --label a=b":                      "need --event",
		event + ` --value ""`:               "--value",
		event + " --value 1 --item x":       "cannot be combined",
		event + " --value 1 --event calls":  "--event may appear only once",
		event + " --value 1 --subject bob":  "--subject may appear only once",
		` --event "" --value 1`:             "--event is empty",
		` --event a --value 1 --subject ""`: "--subject is empty",
	} {
		expectExit(t, consume+flags, exitUsage, want)
	}
	expectExit(t, consume+event+" --value 160 --time 2001-01-01T00:00:00Z", exitFailure, "charged and billed nothing")

	for range 2 {
		expectExit(t, consume+event+" --value 160", 0, "used 160 of 500")
	}
	expectExit(t, consume+event+" --value 1", exitFailure, "already used")
	expectExit(t, "quota consume ann 400 --id job-2"+quota+event+" --value 400", exitDenied, "exceeded")

	expectExit(t, "quota reserve ann 50 --id job-3"+quota, 0, "reserved 50")
	expectExit(t, "quota settle job-3 30"+event, exitUsage, "pass --value 30")
	expectExit(t, "quota settle job-3 30"+event+" --value 1 --value 30", exitUsage, "--value may appear only once")
	for range 2 {
		expectExit(t, "quota settle job-3 30"+event+" --value 30", 0, "used 190 of 500")
	}
	expectExit(t, "usage report tokens --step total --subject ann --label model=small --json", 0, `"value":190`)

	// The event's ID stops a second charge even if the request's ID is unknown, as it is after it has expired.
	expectOutput(t, "event users --item ann --id job-4", "accepted")
	expectExit(t, "quota consume ann --id job-4 --event users --item ann"+quota, exitFailure, "(duplicate)")
	expectExit(t, "quota consume ann --id job-5 --event users --item bob"+quota, 0, "used 191 of 500")
	expectExit(t, "usage report users --step total --json", 0, `"value":2}`)
}

// TestQuotaEventWithLostResponse runs each job once without any response, and then again.
func TestQuotaEventWithLostResponse(t *testing.T) {
	var answered atomic.Int64
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: startNode(t)})
	proxy.ModifyResponse = func(*http.Response) error { return errors.New("lost") }
	proxy.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) {
		if answered.Add(1)%2 == 1 {
			panic(http.ErrAbortHandler)
		}
		w.WriteHeader(http.StatusForbidden) // ends the retries
	}
	lossy := httptest.NewServer(proxy)
	defer lossy.Close()

	expectExit(t, "quota reserve ann 50 --id job-2 --limit 500 --step total", 0, "reserved 50")
	for _, job := range []struct{ command, total string }{
		{"quota consume ann 160 --id job-1 --limit 500 --step total --event tokens --value 160", "160"},
		{"quota settle job-2 30 --event tokens --value 30", "190"},
	} {
		expectExit(t, job.command+" --server "+lossy.URL, exitFailure, "outcome is unknown")
		expectOutput(t, "get tokens", job.total)
		expectExit(t, job.command, 0, "used "+job.total+" of 500")
		expectOutput(t, "get tokens", job.total)
	}
}

func TestQuotaListContains(t *testing.T) {
	startNode(t)
	expectExit(t, "quota consume allowance/globex --limit 5 --step total --quota credits/globex:total=7 "+
		"--quota credits/acme:total=9", 0, "consumed")
	expectOutput(t, "quota list --contains globex", "1\t0\t5\ttotal\tallowance/globex\n1\t0\t7\ttotal\tcredits/globex")
	expectOutput(t, "quota list credits/ --contains globex", "1\t0\t7\ttotal\tcredits/globex")
	expectExit(t, `quota list --contains ""`, exitUsage, "--contains is empty")
}

func TestQuotaAtDate(t *testing.T) {
	t.Setenv("QUIPU_SERVER", startTestClock(t, time.Date(2030, 1, 15, 0, 0, 0, 0, time.UTC)).url)
	zones := map[string]string{"east": "Pacific/Kiritimati", "west": "Pacific/Pago_Pago"}
	for tenant, zone := range zones {
		run(t, "usage time-zone "+zone+" --tenant "+tenant, 0)
		run(t, "quota consume ann 7 --limit 100 --step month --tenant "+tenant, 0)
	}
	run(t, "clock advance 2030-02-15T00:00:00Z", 0)
	for tenant := range zones {
		flags := " --step month --tenant " + tenant
		run(t, "quota consume ann 9 --limit 100"+flags, 0)
		for date, used := range map[string]string{"2030-01-01": "7", "2030-01-31": "7", "2030-02-01": "9"} {
			list, want := "quota list --at "+date+flags, used+"\t0\t100\tmonth\tann\n"
			if stdout, err := quipuCommand(t, list).Output(); err != nil || string(stdout) != want {
				t.Errorf("quipu %s: got %q and the error %v, want %q", list, stdout, err, want)
			}
			expectExit(t, "quota check ann --limit 100 --at "+date+flags, 0, "used "+used+" of 100")
		}
	}
}

func TestQuotaListWarnsUnlessFinal(t *testing.T) {
	t.Setenv("QUIPU_SERVER", startTestClock(t, time.Date(2030, 1, 20, 0, 0, 0, 0, time.UTC)).url)
	run(t, "quota consume ann 7 --limit 100 --step month", 0)
	run(t, "quota consume bob 8 --limit 100 --step month --start-date 2030-01-15", 0)
	const list, table = "quota list --step month --at 2030-01-31", "7\t0\t100\tmonth\tann\n8\t0\t100\tmonth\tbob"
	expectOutput(t, "quota list", table)

	run(t, "clock advance 2030-02-03T00:00:00Z", 0)
	expectExit(t, list, 0, "not final yet: 1 of 2 listed periods")
	if stdout, err := quipuCommand(t, list).Output(); err != nil || string(stdout) != table+"\n" {
		t.Errorf("got %q and the error %v, want only the table on standard output", stdout, err)
	}
	if out := run(t, list+" --json", 0); strings.Contains(out, "warning") {
		t.Errorf("got %q, want no warning with --json", out)
	}

	run(t, "clock advance 2030-02-17T00:00:00Z", 0)
	expectOutput(t, list, table)
}

func TestQuotaAtOldMonth(t *testing.T) {
	t.Setenv("QUIPU_SERVER", startTestClock(t, time.Date(2030, 1, 15, 0, 0, 0, 0, time.UTC)).url)
	expectExit(t, "quota consume ann 7 --limit 100 --step month", 0, "consumed 7")
	run(t, "clock advance 2031-03-15T00:00:00Z", 0)
	expectExit(t, "quota consume ann 9 --limit 200 --step month", 0, "consumed 9")

	const january = " --step month --at 2030-01-31T23:59:59Z"
	expectOutput(t, "quota check ann --limit 200"+january,
		"ann: used 7 of 100, 0 reserved, 93 remaining, from 2030-01-01T00:00:00Z to 2030-02-01T00:00:00Z, final")
	expectOutput(t, "quota list"+january, "7\t0\t100\tmonth\tann")
}

func TestQuotaListOfUnknownTenant(t *testing.T) {
	startNode(t)
	run(t, "quota consume ann --step month --limit 5 --tenant api", 0)
	for _, flags := range []string{"ap", "apii --json", "apii --step month --at 2026-01-31"} {
		expectExit(t, "quota list --tenant "+flags, exitFailure, "has no data; check its name")
	}
	expectOutput(t, "quota list bob --tenant api", "")
	run(t, "add hits --tenant shop", 0)
	expectOutput(t, "quota list --tenant shop", "")
}
