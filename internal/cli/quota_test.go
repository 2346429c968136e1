package cli

import "testing"

// TestQuotaErrors checks the exit codes. TestQuotaGuide in e2e checks the output of successful commands.
func TestQuotaErrors(t *testing.T) {
	startNode(t)
	expectExit(t, "quota consume api 2 --limit 1.5 --step day", exitDenied, "amount 2 is above the limit of 1.5 per day")
	expectExit(t, "quota consume api --limit 0 --step day --json", exitDenied, `"limit":0,"used":0,"remaining":0,"applied":0`)
	expectExit(t, "quota consume api 0 --limit 1 --step day", exitFailure, "amount must be positive")
	expectExit(t, "quota check api --step day", exitUsage, "--limit")
	expectExit(t, "quota check api --limit 1 --step week", exitUsage, "--step must be one of")
	expectExit(t, "quota refund api --limit 1 --step day", exitUsage, "--period")
	expectExit(t, "quota refund api --limit 1 --step day --period 2020-01-01T12:00:00Z", exitFailure, "begins at 2020-01-01T00:00:00Z")
}
