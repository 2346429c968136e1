package respapi

import (
	"strconv"
	"strings"
	"testing"
)

// TestRepeatedRequestID checks commands that repeat a request ID in one pipeline or transaction. Each
// script is sent twice, and the second attempt must change nothing.
func TestRepeatedRequestID(t *testing.T) {
	const reused = "-IDREUSED the request ID was already used for a different operation on this key"
	for _, row := range []struct {
		commands     string // separated by semicolons
		want         []string
		check, state string
	}{
		{"QUIPU.ONCE k INCRBY a 7;QUIPU.ONCE j INCR a;QUIPU.ONCE k REPLAYED INCRBY a 7",
			[]string{":7", ":8", "*2 :1 :7"}, "GET a", "$1 8 "},
		{"QUIPU.ONCE k INCRBY a 7;QUIPU.ONCE k INCRBY a 8;QUIPU.ONCE k DEL a",
			[]string{":7", reused, reused}, "GET a", "$1 7 "},
		{"QUIPU.ONCE k INCR a;QUIPU.ONCE k INCR b;SELECT 1;QUIPU.ONCE k INCRBY a 2;SELECT 0",
			[]string{":1", ":1", "+OK", ":2", "+OK"}, "MGET a b", "*2 $1 1 $1 1 "},
		{"QUIPU.ONCE k SADD s a b;QUIPU.ONCE j SREM s a b;QUIPU.ONCE k SADD s a b",
			[]string{":2", ":2", ":2"}, "SCARD s", ":0 "},
		{"QUIPU.ONCE k SADD s a;QUIPU.ONCE k SADD s b c;QUIPU.ONCE k SADD s a b",
			[]string{":1", reused, reused}, "SCARD s", ":1 "},
		{"QUIPU.ONCE k MSET a 1 b 1;QUIPU.ONCE k MSET c 2 a 2;QUIPU.ONCE j INCR d;QUIPU.ONCE k DEL d b",
			[]string{"+OK", reused, ":1", reused}, "MGET a b c d", "*4 $1 1 $1 1 $-1 $1 1 "},
		{"QUIPU.ONCE k INCR a;QUIPU.ONCE j SADD a x y", []string{":1", "-" + errWrongType}, "GET a", "$1 1 "},
	} {
		for _, inMulti := range []bool{false, true} {
			script, want := row.commands, strings.Join(row.want, " ")+" "
			if n := len(row.want); inMulti {
				script = "MULTI;" + script + ";EXEC"
				want = "+OK " + strings.Repeat("+QUEUED ", n) + "*" + strconv.Itoa(n) + " " + want
			}
			addr, _ := startServer(t, false /* portable */, nil)
			c := dial(t, addr)
			for attempt := range 2 {
				if got := roundTrip(t, c, strings.ReplaceAll(script, ";", "\r\n")); got != want {
					t.Errorf("%s, attempt %d:\n got %s\nwant %s", script, attempt+1, got, want)
				}
				if got := roundTrip(t, c, row.check); got != row.state {
					t.Errorf("%s after %s: got %q, want %q", row.check, script, got, row.state)
				}
			}
		}
	}
}

// TestRequestIDAfterWatch checks repeated request IDs in a transaction that is itself a group.
func TestRequestIDAfterWatch(t *testing.T) {
	addr, _ := startServer(t, false /* portable */, nil)
	const script = "WATCH w;MULTI;QUIPU.ONCE k INCRBY a 7;QUIPU.ONCE k SADD s a b;QUIPU.ONCE k INCRBY a 7;EXEC;GET a"
	const want = "+OK +OK +QUEUED +QUEUED +QUEUED *3 :7 :2 :7 $1 7 "
	if got := roundTrip(t, dial(t, addr), strings.ReplaceAll(script, ";", "\r\n")); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestPartlyAppliedCommand checks the reply to a command that reuses a request ID in one part and cannot
// be made atomic. IDREUSED would wrongly tell the client that nothing was applied.
func TestPartlyAppliedCommand(t *testing.T) {
	const (
		reason = "IDREUSED the request ID was already used for a different operation on this key "
		reused = "-" + reason
		partly = "-UNKNOWN the command was only partly applied: " + reason
	)
	for _, row := range []struct{ first, second, want, check, state string }{
		{"SADD s a", "SADD s b c", partly, "SCARD s", ":2 "},
		{"SADD s a", "REPLAYED SADD s b c", partly, "SCARD s", ":2 "},
		{"INCR a", "MSET b 2 a 2", partly, "MGET a b", "*2 $1 1 $1 2 "},
		{"SADD s a b", "SADD s a c", reused, "SCARD s", ":2 "}, // a replay applies nothing
	} {
		addr, _ := startServer(t, false /* portable */, nil)
		c := dial(t, addr)
		roundTrip(t, c, "QUIPU.ONCE k "+row.first)
		script, want := "WATCH w\r\nMULTI\r\nQUIPU.ONCE k "+row.second+"\r\nEXEC", "+OK +OK +QUEUED *1 "+row.want
		if got := roundTrip(t, c, script); got != want {
			t.Errorf("%q after %s:\n got %s\nwant %s", script, row.first, got, want)
		}
		if got := roundTrip(t, c, row.check); got != row.state {
			t.Errorf("%s after %q: got %q, want %q", row.check, script, got, row.state)
		}
	}
}

// TestMalformedOnceAbortsTransaction checks that a request ID does not turn an aborted transaction into a partial one.
func TestMalformedOnceAbortsTransaction(t *testing.T) {
	addr, _ := startServer(t, false /* portable */, nil)
	for _, malformed := range []string{
		"k SADD s", "k REPLAYED SADD s", "k REPLAYED", "k NOSUCH a", "k GET a", "é INCR b",
	} {
		script := "MULTI;QUIPU.ONCE k DECRBY a 5;QUIPU.ONCE " + malformed + ";EXEC;EXISTS a"
		expectReplies(t, dial(t, addr), script, "+QUEUED -ERR", "-EXECABORT", ":0 ")
	}
}

// TestRetryOfRejectedCommand checks that a resent transaction does not run a rejected command after the later ones.
func TestRetryOfRejectedCommand(t *testing.T) {
	for _, row := range []struct{ setup, rejected, later, want string }{
		{"SET k 0.5", "INCR k", "SET k 1", "$1 1 "},
		{"SET k 9223372036854775807", "INCR k", "SET k 1", "$1 1 "},
		{"SADD k a", "INCR k", "DEL k", "$-1 "},
		{"SET k 1", "SADD k a b", "DEL k", "$-1 "},
		{"SET k 1", "HSET k a 1 b 2", "DEL k", "$-1 "},
		{"SET k 1", "MSETNX j 2 k 2", "DEL k", "$-1 "},
		{"SET k 1", "SETNX k 2", "DEL k", "$-1 "},
		{"SET k 5", "INCREX k UBOUND 5", "SET k 1", "$1 1 "},
		{"DEL k", "SET k 5 XX", "INCR k", "$1 1 "},
		{"DEL k", "RENAME k j", "INCR k", "$1 1 "},
	} {
		addr, _ := startServer(t, false /* portable */, nil)
		c := dial(t, addr)
		roundTrip(t, c, row.setup)
		script := "MULTI\r\nQUIPU.ONCE a " + row.rejected + "\r\nQUIPU.ONCE b " + row.later + "\r\nEXEC"
		if first, retry := roundTrip(t, c, script), roundTrip(t, c, script); retry != first {
			t.Errorf("retry of %q:\n got %s\nwant %s", script, retry, first)
		}
		if got := roundTrip(t, c, "GET k"); got != row.want {
			t.Errorf("GET k after %q: got %q, want %q", script, got, row.want)
		}
	}
}

// TestDelayedAttempt checks which rejections are final outside a transaction.
func TestDelayedAttempt(t *testing.T) {
	for command, wantExists := range map[string]string{
		"SET k 1 NX":        ":0 ",
		"MSETNX j 1 k 1":    ":0 ",
		"INCREX k UBOUND 5": ":0 ",
		"SADD k a":          ":1 ", // an error, after which the caller may use the ID again
	} {
		addr, _ := startServer(t, false /* portable */, nil)
		c := dial(t, addr)
		roundTrip(t, c, "SET k 5\r\nQUIPU.ONCE a "+command+"\r\nDEL k\r\nQUIPU.ONCE a "+command)
		if got := roundTrip(t, c, "EXISTS k"); got != wantExists {
			t.Errorf("EXISTS k after %s: got %q, want %q", command, got, wantExists)
		}
	}
}
