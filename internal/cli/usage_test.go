package cli

import (
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"
)

// TestUsageCommands checks the cases that TestUsageGuide in e2e does not.
func TestUsageCommands(t *testing.T) {
	startNodeWithFlags(t, "--time-zone Asia/Kathmandu --max-event-age 48h")
	expectOutput(t, "usage time-zone", "Asia/Kathmandu (the server's default; not fixed yet)")
	hour := time.Now().Truncate(time.Hour).Add(-45 * time.Minute).In(time.FixedZone("", (5*60+45)*60))
	at := " --time " + hour.Format(time.RFC3339)
	expectOutput(t, "event n -1.5 --id a --label k=x;y=z --label j=1"+at, "accepted")
	expectOutput(t, "event n -1.5 --id a --label k=x;y=z --label j=1 --json"+at, `{"id":"a","status":"duplicate"}`)
	expectExit(t, "event n --time "+hour.Add(-49*time.Hour).Format(time.RFC3339), exitFailure, "too-old")
	expectExit(t, "usage time-zone UTC", exitFailure, "already has the time zone Asia/Kathmandu")

	end := hour.Add(time.Hour)
	expectOutput(t, "usage report n --step hour --by *",
		"FROM (Asia/Kathmandu)    TO                       j  k      SUM\n"+
			hour.Format(hourLayout)+"  "+end.Format(hourLayout)+"  1  x;y=z  -1.5")
	expectOutput(t, "usage report n --step hour --by k --csv",
		"start,end,k,value\n"+hour.Format(time.RFC3339)+","+end.Format(time.RFC3339)+",x;y=z,-1.5")
	expectExit(t, "usage report n --label k=other", 0, "no usage")
	expectExit(t, "usage report n --label k=other --label k=x;y=z", 0, "-1.5")
	expectExit(t, "usage report n --subject \"\"", exitUsage, "--subject is empty")
	expectOutput(t, "usage close", "nothing is closed")
	expectExit(t, "usage report n --json", 0, `"labels":{},"value":-1.5}]}`)
	expectExit(t, "usage report n --to 2020-01-01", 0, "no usage")
	expectExit(t, "usage report n --from yesterday --csv", exitFailure, "from must be a date")
	for _, args := range []string{
		"usage report n --csv --json", "usage report --csv", "usage report n --label k",
		`event n --id ""`, `event n --item ""`, `event n --subject ""`,
		"usage close 2020-01-01", "usage erase ann",
	} {
		run(t, args, exitUsage)
	}
	expectExit(t, "event n --time 2026-03-01", exitUsage, `--time: must be an RFC 3339 time such as`)
	expectExit(t, "event n --time 2026-03-01T09:00", exitUsage, `--time: must be a time with a zone`)
	expectExit(t, "quota consume q", exitUsage, "see: quipu quota consume --help")
	expectExit(t, "nonsense", exitUsage, "see: quipu --help")
	expectExit(t, serveArgs+" --max-event-age 0", exitUsage, "must be positive")
	expectExit(t, serveArgs+" --hourly-retention 24h", exitPermanent, "hourly-retention: 24h0m0s is not between 840h")
}

func TestEraseOutlastsTimeout(t *testing.T) {
	const unfinished = `{"type":"urn:quipu:problem:unknown","title":"Unknown","status":504,"outcome":"unknown",` +
		`"retryable":true}`
	var requests atomic.Int64
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if requests.Add(1) > 15 { // more than one call can make in its time
			io.WriteString(w, `{"erased":"ann","found":true}`)
			return
		}
		w.WriteHeader(http.StatusGatewayTimeout)
		io.WriteString(w, unfinished)
	}))
	defer server.Close()
	expectExit(t, "usage erase ann --yes --timeout 1s --server "+server.URL, 0, "erased subject ann")
}

func TestReportOfSubcommandName(t *testing.T) {
	startNode(t)
	for _, name := range []string{"close", "erase"} {
		run(t, "event "+name+" 7", 0)
		expectExit(t, "usage report "+name+" --json", 0, `"value":7}`)
	}
	expectOutput(t, "usage list", "counter\tclose\ncounter\terase")
}
