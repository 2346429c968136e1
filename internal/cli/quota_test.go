package cli

import "testing"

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
	expectExit(t, "quota delete a:b=c --step total", exitUsage, "--yes")
	expectExit(t, "quota delete a:b=c --step total --yes", exitFailure, "has an open reservation")
	expectExit(t, "quota settle s 0 --quota a=2", exitUsage, "NAME:STEP=N")
	expectExit(t, "quota settle s 0 --quota a:b=c:total=2.5", 0, "used 2.5 of 9")
	expectExit(t, "quota delete a:b=c --step day --yes", 0, "there is no quota")
}
