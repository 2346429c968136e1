package usage

import (
	"testing"
	"time"

	"github.com/quipudb/quipu/internal/store"
)

const (
	requestCount   = "http_server_requests_seconds_count"
	requestBuckets = "http_server_requests_seconds_bucket"
	byMinute       = "step=minute&name=" + requestCount
)

func TestMinutes(t *testing.T) {
	f := newFixture(t, "Asia/Kathmandu", "2026-04-01T00:30:10+05:45")
	request := func(labels, value, when string) Event {
		return add(when, requestCount+"{"+labels+"}", value, at("2026-"+when+"+05:45"))
	}
	f.acceptAll(
		request(`job="a",status="200"`, "100", "03-31T22:29:59"),
		request(`job="a",status="200"`, "1", "03-31T22:30:00"),
		request(`job="a",status="200",uri="/x"`, "2", "03-31T23:59:00"),
		request(`job="a",status="200",uri="/y"`, "4", "03-31T23:59:59"),
		request(`exception="Timeout",job="b",status="UNKNOWN"`, "8", "04-01T00:00:00"),
		request(`job="a",status="500"`, "16", "04-01T00:31:00"))

	for _, pages := range []string{"", "&limit=1"} {
		f.expectRows(byMinute+"&by=job,status,exception"+pages,
			"2026-03-31T22:30:00+05:45,a,200,,1",
			"2026-03-31T23:59:00+05:45,a,200,,6",
			"2026-04-01T00:00:00+05:45,b,,_OTHER,8",
			"2026-04-01T00:31:00+05:45,a,500,,16")
	}
	f.expectRows(byMinute+"&label=job=a&from=2026-03-31T18:14:00Z&to=2026-03-31T18:46:00Z",
		"2026-03-31T23:59:00+05:45,6")
	f.expectRows("step=total&name="+requestCount, "2026-03-01T00:00:00+05:45,131")

	f.advance(2 * time.Hour)
	f.expectRows(byMinute, "2026-04-01T00:31:00+05:45,16")
}

func TestMinutesThatNeedAnUpgrade(t *testing.T) {
	const flask = "flask_http_request_duration_seconds"
	f := newFixture(t, "UTC", "2026-04-01T12:00:30Z")
	f.store.SetVersion(store.MiddlewareVersion - 1)
	f.acceptAll(add("before", flask+"_count", "1", new(f.now())), add("other", requestCount, "4", new(f.now())))
	f.expectError("step=minute&name="+flask+"_count", "quipu upgrade finish")
	f.expectError("step=hour&name="+flask+"_bucket", "quipu upgrade finish")
	f.expectRows(byMinute, "2026-04-01T12:00:00Z,4")
	f.expectRows("step=hour&name=" + requestBuckets)

	f.store.SetVersion(store.MiddlewareVersion)
	f.uptime += cacheTTL
	f.acceptAll(add("after", flask+"_count", "2", new(f.now())))
	f.expectRows("step=minute&name="+flask+"_count", "2026-04-01T12:00:00Z,2")
	f.expectRows("step=hour&name="+flask+"_count", "2026-04-01T12:00:00Z,3")
}

func TestMinutesThatAreNotKept(t *testing.T) {
	f := newFixture(t, "UTC", "2026-04-01T12:00:30Z")
	for query, want := range map[string]string{
		"step=minute&name=calls":                              "step must be hour or longer",
		"step=minute&name=db_seconds_bucket":                  "step must be hour or longer",
		"name=" + requestBuckets:                              "step must be minute or hour",
		"step=total&name=" + requestBuckets:                   "step must be minute or hour",
		"step=hour&by=le,uri&name=" + requestBuckets:          `by cannot use "uri"`,
		"step=minute&label=status=500&name=" + requestBuckets: `label cannot use "status"`,
		byMinute + "&kind=set":                                "step must be hour or longer",
		byMinute + "&by=job,uri":                              `by cannot use "uri"`,
		byMinute + "&by=http_status_code":                     `by cannot use "http_status_code"`,
		byMinute + "&by=*":                                    `by cannot use "*"`,
		byMinute + "&by=subject":                              `by cannot use "subject"`,
		byMinute + "&subject=ann":                             "subject cannot use",
		byMinute + "&label=uri=":                              `label cannot use "uri"`,
		byMinute + "&label=exception=Timeout":                 `only with "_OTHER"`,
		byMinute + "&label=status=UNKNOWN":                    `only with ""`,
		byMinute + "&from=2026-04-01T09:59:00Z":               "before 2026-04-01T10:00:00Z have expired",
		byMinute + "&to=2026-04-01T10:00:00Z":                 "to is too early",
		byMinute + "&from=2026-04-01T11:00:01Z":               "from is not the start of a whole minute",
		byMinute + "&to=2026-04-01T11:00:01Z":                 "to is not the start of a whole minute",
	} {
		f.expectError(query, want)
	}
}
