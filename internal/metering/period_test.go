package metering

import (
	"archive/zip"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func mustLoadZone(t *testing.T, name string) *time.Location {
	t.Helper()
	loc, err := LoadZone(name)
	if err != nil {
		t.Fatal(err)
	}
	return loc
}

func mustParse(t *testing.T, text string) time.Time {
	t.Helper()
	parsed, err := time.Parse(time.RFC3339, text)
	if err != nil {
		t.Fatal(err)
	}
	return parsed
}

func TestPeriod(t *testing.T) {
	for _, tc := range []struct {
		name, zone string
		step       Step
		at, start  string
		length     string
	}{
		{"short day", "Europe/Berlin", Day, "2026-03-29T12:00:00Z", "2026-03-29T00:00:00+01:00", "23h"},
		{"long day", "Europe/Berlin", Day, "2026-10-25T22:59:59Z", "2026-10-25T00:00:00+02:00", "25h"},
		{"short month", "Europe/Berlin", Month, "2026-02-28T23:00:00Z", "2026-03-01T00:00:00+01:00", "743h"},
		{"short week", "Europe/Berlin", Week, "2026-03-29T21:59:59Z", "2026-03-23T00:00:00+01:00", "167h"},
		{"week across a year", "Asia/Tokyo", Week, "2026-12-27T15:00:00Z", "2026-12-28T00:00:00+09:00", "168h"},
		{"leap year", "Asia/Tokyo", Year, "2027-12-31T15:00:00Z", "2028-01-01T00:00:00+09:00", "8784h"},
		{"hour before a gap", "Europe/Berlin", Hour, "2026-03-29T00:59:59Z", "2026-03-29T01:00:00+01:00", "1h"},
		{"hour after a gap", "Europe/Berlin", Hour, "2026-03-29T01:00:00Z", "2026-03-29T03:00:00+02:00", "1h"},
		{"repeated hour, first", "America/New_York", Hour, "2026-11-01T05:30:00Z", "2026-11-01T01:00:00-04:00", "1h"},
		{"repeated hour, second", "America/New_York", Hour, "2026-11-01T06:30:00Z", "2026-11-01T01:00:00-05:00", "1h"},
		{"repeated minute", "America/New_York", Minute, "2026-11-01T06:00:30Z", "2026-11-01T01:00:00-05:00", "1m"},
		{"half-hour zone", "Asia/Kolkata", Hour, "2026-01-01T00:29:59Z", "2026-01-01T05:00:00+05:30", "1h"},
		{"half-hour zone", "Asia/Kolkata", Day, "2026-01-01T18:30:00Z", "2026-01-02T00:00:00+05:30", "24h"},
		{"negative half-hour zone", "America/St_Johns", Month, "2026-02-01T03:29:59Z", "2026-01-01T00:00:00-03:30", "744h"},
		{"45-minute zone", "Asia/Kathmandu", Hour, "2026-01-01T00:15:00Z", "2026-01-01T06:00:00+05:45", "1h"},
		{"change at 02:45, before", "Pacific/Chatham", Hour, "2026-09-26T13:59:59Z", "2026-09-27T02:00:00+12:45", "45m"},
		{"change at 02:45, after", "Pacific/Chatham", Hour, "2026-09-26T14:00:00Z", "2026-09-27T03:45:00+13:45", "15m"},
		{"half an hour skipped", "Australia/Lord_Howe", Hour, "2026-10-03T15:45:00Z", "2026-10-04T02:30:00+11:00", "30m"},
		{"half an hour skipped", "Australia/Lord_Howe", Day, "2026-10-03T15:45:00Z", "2026-10-04T00:00:00+10:30", "23h30m"},
		{"half an hour repeated", "Australia/Lord_Howe", Hour, "2026-04-04T15:10:00Z", "2026-04-05T01:30:00+10:30", "30m"},
		{"skipped midnight", "America/Sao_Paulo", Day, "2018-11-04T12:00:00Z", "2018-11-04T01:00:00-02:00", "23h"},
		{"before a skipped midnight", "America/Sao_Paulo", Day, "2018-11-04T02:59:59Z", "2018-11-03T00:00:00-03:00", "24h"},
		{"repeated midnight", "America/Havana", Day, "2023-11-05T05:30:00Z", "2023-11-05T00:00:00-04:00", "25h"},
		{"set back across midnight", "America/St_Johns", Day, "2006-10-29T03:00:00Z", "2006-10-29T00:00:00-02:30", "25h"},
		{"before a skipped day", "Pacific/Apia", Day, "2011-12-30T09:59:59Z", "2011-12-29T00:00:00-10:00", "24h"},
		{"after a skipped day", "Pacific/Apia", Day, "2011-12-30T10:00:00Z", "2011-12-31T00:00:00+14:00", "24h"},
		{"month with a skipped day", "Pacific/Apia", Month, "2011-12-30T10:00:00Z", "2011-12-01T00:00:00-10:00", "720h"},
		{"end of a leap year", "Europe/Berlin", Day, "2040-12-31T12:00:00Z", "2040-12-31T00:00:00+01:00", "24h"},
		{"end of a leap year", "Australia/Sydney", Hour, "2040-12-31T12:30:00Z", "2040-12-31T23:00:00+11:00", "1h"},
		{"leap month", "America/New_York", Month, "2400-02-29T12:00:00Z", "2400-02-01T00:00:00-05:00", "696h"},
		{
			"century without a leap day", "America/New_York", Month, "2100-02-15T12:00:00Z", "2100-02-01T00:00:00-05:00", "672h",
		},
	} {
		start, end := tc.step.Period(mustParse(t, tc.at), mustLoadZone(t, tc.zone))
		if length, _ := time.ParseDuration(tc.length); start.Format(time.RFC3339) != tc.start || end.Sub(start) != length {
			t.Errorf("%s: %s of %s in %s: got %v for %v, want %s for %v",
				tc.name, tc.step, tc.at, tc.zone, start, end.Sub(start), tc.start, length)
		}
	}
}

// allZones returns the names in Go's time zone database, or a sample if the Go installation has no such file.
func allZones(t *testing.T) []string {
	root, _ := exec.Command("go", "env", "GOROOT").Output()
	archive, err := zip.OpenReader(filepath.Join(strings.TrimSpace(string(root)), "lib", "time", "zoneinfo.zip"))
	if err != nil {
		t.Logf("checking only a sample of zones: %v", err)
		return []string{"America/St_Johns", "America/Havana", "Australia/Lord_Howe", "Pacific/Apia", "Pacific/Chatham"}
	}
	defer archive.Close()
	var names []string
	for _, f := range archive.File {
		names = append(names, f.Name)
	}
	return names
}

// TestPeriodsPartitionTime checks the periods around every change of every zone, and around the ends of leap years.
func TestPeriodsPartitionTime(t *testing.T) {
	firstYear := 1850
	if testing.Short() {
		firstYear = 2005
	}
	for _, name := range allZones(t) {
		loc := mustLoadZone(t, name)
		// Go computes the changes of later years from a rule, and then also reports a change at the end of each year.
		for at := time.Date(firstYear, 1, 1, 0, 0, 0, 0, loc); !at.IsZero() &&
			at.Year() < 2042; _, at = at.Add(25 * time.Hour).ZoneBounds() {
			for step := Minute; step <= Year; step++ {
				checkPartition(t, step, at, loc)
			}
		}
	}
}

// checkPartition checks the period that contains at, and its two neighbors.
func checkPartition(t *testing.T, step Step, at time.Time, loc *time.Location) {
	start, end := step.Period(at, loc)
	for _, probe := range []time.Time{start.Add(-1), at, end} {
		start, end := step.Period(probe, loc)
		if probe.Before(start) || !probe.Before(end) {
			t.Fatalf("%v: the %s of %v is %v to %v", loc, step, probe, start, end)
		}
		for _, inside := range []time.Time{start, end.Add(-1)} {
			if s, e := step.Period(inside, loc); !s.Equal(start) || !e.Equal(end) {
				t.Fatalf("%v: the %s of %v is %v to %v, but that of %v is %v to %v", loc, step, probe, start, end, inside, s, e)
			}
		}
		if step == Minute {
			continue
		}
		shorter := min(step-1, Day)
		if s, _ := shorter.Period(start, loc); !s.Equal(start) {
			t.Fatalf("%v: the %s at %v starts within the %s at %v", loc, step, start, shorter, s)
		}
	}
}

func TestStartOfDate(t *testing.T) {
	for zone, want := range map[string]string{
		"Pacific/Apia": "2011-12-31T00:00:00+14:00", "Asia/Kolkata": "2011-12-30T00:00:00+05:30",
	} {
		if got := StartOfDate(2011, time.December, 30, mustLoadZone(t, zone)).Format(time.RFC3339); got != want {
			t.Errorf("%s: got %s, want %s", zone, got, want)
		}
	}
}

func TestParseStep(t *testing.T) {
	steps := map[string]Step{
		"minute": Minute, "hour": Hour, "day": Day, "week": Week, "month": Month, "": 0, "Day": 0, "total": Total,
	}
	for name, want := range steps {
		if got, ok := ParseStep(name); got != want || ok != (want != 0) || ok && got.String() != name {
			t.Errorf("%q: got %d, %t; want %d", name, got, ok, want)
		}
	}
}
