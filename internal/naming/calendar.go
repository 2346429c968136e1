package naming

import "github.com/cespare/xxhash/v2"

// CalendarHash holds a tenant's time zone, and the other state that decides whether and where an event
// counts. Every change of that state changes the hash's revision, so one watch covers all of it.
const CalendarHash = HiddenPrefix + "zone"

// The fields of CalendarHash that hold the time zone. Package metering has the others.
const (
	// ZoneField holds the ZoneHash, so that a point read identifies a zone that the reader knows.
	ZoneField = "zoneHash"
	// ZoneNamePrefix, followed by the time zone's name, is a field whose value is unused.
	ZoneNamePrefix = "zone="
)

// ZoneHash returns the stored hash of a time zone's name.
func ZoneHash(name string) int64 { return int64(xxhash.Sum64String(name)) }
