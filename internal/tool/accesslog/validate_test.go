package accesslog

import (
	"io"
	"strings"
	"testing"

	"github.com/quipudb/quipu/internal/testutil/poll"
)

// checkUnchanged checks that the tenant is empty.
func checkUnchanged(t *testing.T, cfg Config) {
	t.Helper()
	for c, err := range cfg.Client.Counters(t.Context(), "") {
		t.Errorf("got counter %+v, %v; want none", c, err)
	}
	for s, err := range cfg.Client.Sets(t.Context(), "") {
		t.Errorf("got item set %+v, %v; want none", s, err)
	}
}

func mustFail(t *testing.T, cfg Config, log, want string) {
	t.Helper()
	if _, err := importAt(t.Context(), cfg, strings.NewReader(log)); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want an error containing %q", err, want)
	}
}

// TestMismatchChangesNothing checks that a wrong format or field is rejected with the line and a fix.
func TestMismatchChangesNothing(t *testing.T) {
	base := newConfig(t, startServer(t, 0))
	for _, test := range []struct{ spec, fields, line, want string }{
		{"json", "", plain, "use --format common"},
		{"common", "", caddyLog, "use --format caddy"},
		{"auto", "bytes=sise", caddyLog, "use --field bytes=size"},
		{"auto", "client=request.host", caddyLog, "use --field client=request.client_ip"},
		{"auto", "path=request.host", caddyLog, "use --field path=request.uri"},
		{"auto", "status=code", caddyLog, "omit --format and --field"},
		{"auto", "bytes=ts", caddyLog, "omit --format and --field"},
		{"auto", "", `{"res":{"code":200},"target":"/a"}`, "--field status=res.code --field path=target"},
		{"auto", "", `{"status":200,"path":"/a","resp_size":5}`, "use --field bytes=resp_size"},
		{"auto", "", `{"status":200,"path":"/a","peer":"1.2.3.4"}`, "use --field client=peer"},
		{"auto", "", `{"status":200,"path":"/a","created_at":1791972002}`, "use --field time=created_at"},
		{"$date $time $status $uri", "", "2026-10-14 10:00:02 200 /a", `valid "time" field`},
		{"auto", "", "1.2.3.4|200|/a", "line 1: `1.2.3.4|200|/a`\n  pass the server's log_format"},
		{"auto", "", "2026/10/14 10:06:35 [error] 7#7: failed", "not requests"},
		{"auto", "", criTime + "stderr F 1.2.3.4|200|/a", "not requests"},
		{"auto", "", `{"status":200,"request":"7f3a","target":"/a"}`, "use --field path=target"},
		{`$remote_addr $status $rest "$request" $end`, "", plain, `valid "status" field`},
		{`$remote_addr - - [$request] $rest $x $y $status $end`, "", plain, `valid "path" field`},
		{"$remote_addr|$status|$uri", "", "shop.example|200|/a", `valid "client" field`},
	} {
		for _, lines := range []int{1, 8, 2 * maxMalformedRun} {
			cfg := withTenant(t, base)
			cfg.Format = mustFormat(t, test.spec, test.fields)
			mustFail(t, cfg, strings.Repeat(test.line+"\n", lines), test.want)
			checkUnchanged(t, cfg)
		}
	}
	if _, err := ImportStream(t.Context(), base, "pipe", strings.NewReader("no newline")); err == nil {
		t.Error("a stream without any request: got no error")
	}
	mustFail(t, base, strings.Repeat(plain+"\nother\nother\n", fewLines), "20 of 30 sampled lines")
	mustFail(t, base, strings.Repeat("GET|/a\n", fewLines)+plain+"\n", "10 of 11 sampled lines")
	checkUnchanged(t, base)
}

// TestMismatchOnResume checks that wrong flags cannot consume the new lines of a known log either.
func TestMismatchOnResume(t *testing.T) {
	cfg := newConfig(t, startServer(t, 0))
	log := strings.Repeat(caddyLog+"\n", 100)
	mustImport(t, cfg, log, 100)
	log += caddyLog + "\n"
	wrong := cfg
	wrong.Format = mustFormat(t, "auto", "bytes=sise")
	mustFail(t, wrong, log, "bytes=size")
	wrong.Format = mustFormat(t, "common", "")
	mustFail(t, wrong, log, "--format caddy")
	mustImport(t, cfg, log, 1)

	log += "isolated\n"
	if s := mustImport(t, cfg, log, 0); s.Unparsed != 1 {
		t.Errorf("got %+v, want one unparsed line", s)
	}
	log += strings.Repeat("200 /a\n", fewLines)
	mustFail(t, cfg, log, "line 103")
	cfg.Format = mustFormat(t, "$status $uri", "")
	mustImport(t, cfg, log, fewLines)
}

// TestMalformedRun places a run at the start, in the first batch, across two windows and at the end.
func TestMalformedRun(t *testing.T) {
	base := newConfig(t, startServer(t, 0))
	const total = maxWindowLines + 5000
	for _, before := range []int{0, 3, maxWindowLines + 2900, total} {
		cfg := withTenant(t, base)
		log := requestLines(0, before) + strings.Repeat("junk\n", maxMalformedRun) + requestLines(before, total)
		for range 2 {
			mustFail(t, cfg, log, "--allow-unparsed")
			checkRequests(t, cfg, int64(before), 0)
		}
		cfg.AllowUnparsed = true
		mustImport(t, cfg, log, int64(total-before))
		checkRequests(t, cfg, total, maxMalformedRun)
	}
}

func TestToleratedLines(t *testing.T) {
	base := newConfig(t, startServer(t, 0))
	cri := criTime + "stdout F " + requestLines(0, 1)
	for name, test := range map[string]struct {
		log                string
		requests, unparsed int64
	}{
		"short run": {
			requestLines(0, 200) + strings.Repeat("junk\n", maxMalformedRun-1) + requestLines(0, 1), 201, maxMalformedRun - 1,
		},
		"banner":           {strings.Repeat("welcome\n", 40) + requestLines(0, 2), 2, 40},
		"no valid request": {`192.0.2.1 - - [t] "\x16\x03" - 10` + "\n", 1, 0},
		"error log":        {strings.Repeat("2026/10/14 10:06:35 [error] 7#7: failed\n", 500) + requestLines(0, 1), 1, 500},
		"stderr":           {strings.Repeat(strings.Repeat(criTime+"stderr F trace\n", 500)+cri, 2), 2, 1000},
		"long lines": {strings.Repeat("x", 2*maxLineBytes) + "\n" + strings.Repeat("y", maxLineBytes+1) + "\n" +
			strings.Replace(requestLines(0, 2), "agent", strings.Repeat("z", 1<<20), 1), 2, 2},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := withTenant(t, base)
			mustImport(t, cfg, test.log, test.requests)
			mustPipe(t, cfg, test.log)
			checkRequests(t, cfg, test.requests, test.unparsed)
		})
	}
	mustImport(t, base, `{"status":200,"path":"/"}`+"\n", 1) // the size and the client are optional
}

// TestSlowPipe checks that lines are counted as they arrive, and that a banner alone is not a mismatch.
func TestSlowPipe(t *testing.T) {
	cfg := newConfig(t, startServer(t, 0))
	r, w := io.Pipe()
	done := make(chan error)
	go func() {
		_, err := ImportStream(t.Context(), cfg, "pipe", r)
		done <- err
	}()
	io.WriteString(w, "banner\n")
	for i := range 2 {
		io.WriteString(w, requestLines(i, i+1))
		poll.Until(t, "the line to be counted", func() bool {
			n, _ := cfg.Client.Get(t.Context(), nameRequests)
			return n == int64(i+1)
		})
	}
	w.Close()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	checkRequests(t, cfg, 2, 1)
}
