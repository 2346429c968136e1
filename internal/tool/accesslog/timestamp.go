package accesslog

import (
	"strings"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
)

// timestamp is the time of a request. The zero value is unknown.
type timestamp struct {
	unix int64 // seconds
	// local means that the log has no UTC offset, and unix is the wall clock's reading as if it were UTC.
	local bool
}

// in returns the time, given the zone of a log that has no UTC offsets.
func (t timestamp) in(zone *time.Location) time.Time {
	at := time.Unix(t.unix, 0).UTC()
	if t.local {
		return time.Date(at.Year(), at.Month(), at.Day(), at.Hour(), at.Minute(), at.Second(), 0, zone)
	}
	return at
}

// The layouts of the common log format and of ISO 8601. time.Parse also accepts a fraction after the seconds.
var (
	commonLayouts = []string{"02/Jan/2006:15:04:05 -0700", "02/Jan/2006:15:04:05"}
	isoLayouts    = []string{
		time.RFC3339, "2006-01-02T15:04:05Z0700", "2006-01-02T15:04:05",
		"2006-01-02 15:04:05Z07:00", "2006-01-02 15:04:05Z0700", "2006-01-02 15:04:05 -0700", time.DateTime,
	}
)

// A number is taken for a Unix time only in this range of seconds: the years 2001 to 2286. The ranges of seconds,
// milliseconds, microseconds and nanoseconds then do not overlap, and a number that has lost its last digits is never
// taken for another second.
const minUnixTime, maxUnixTime = 1e9, 1e10

// parseTimestamp returns the zero value if s is in no known format, or is not in the years 1970 to 2286.
func parseTimestamp(s string) timestamp {
	s = strings.Trim(s, "[]")
	var layouts []string
	switch {
	case len(s) < len(time.DateTime):
	case s[2] == '/':
		layouts = commonLayouts
	case s[4] == '-':
		layouts = isoLayouts
	}
	for _, layout := range layouts {
		if t, err := time.Parse(layout, s); err == nil && t.Unix() > 0 && t.Unix() < maxUnixTime {
			return timestamp{unix: t.Unix(), local: strings.HasSuffix(layout, ":05")}
		}
	}
	return parseUnixTime(s)
}

// parseUnixTime parses a number of seconds, milliseconds, microseconds or nanoseconds.
func parseUnixTime(s string) timestamp {
	d, err := quipu.RoundDecimal(s)
	unix := d.Floor()
	for unix >= maxUnixTime {
		unix /= 1000
	}
	if err != nil || unix < minUnixTime {
		return timestamp{}
	}
	return timestamp{unix: unix}
}
