package accesslog

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
)

// mustFormat parses a format. fields is a space-separated list of FIELD=KEY.
func mustFormat(t testing.TB, spec, fields string) Format {
	t.Helper()
	f, err := ParseFormat(spec, fieldMap(fields))
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func fieldMap(fields string) map[string]string {
	m := make(map[string]string)
	for pair := range strings.FieldsSeq(fields) {
		name, key, _ := strings.Cut(pair, "=")
		m[name] = key
	}
	return m
}

// describe returns "CLIENT PATH STATUS BYTES" for each request in log, or the kind of any other line.
func describe(t testing.TB, p *parser, log string) string {
	w := window{scanner: scanner{r: strings.NewReader(log + "\n")}, parser: p}
	for !w.atEOF {
		if err := w.fill(); err != nil {
			t.Fatal(err)
		}
	}
	var parts []string
	for _, r := range w.records {
		if w.parse(&r); r.kind == kindRequest {
			parts = append(parts,
				fmt.Sprintf("%s %s %d %d", cmp.Or(r.request.client, "-"), r.request.path, r.request.status, r.request.bytes))
		} else if r.kind != kindIgnored {
			parts = append(parts, map[recordKind]string{kindMessage: "message", kindMalformed: "malformed"}[r.kind])
		}
	}
	return strings.Join(parts, "; ")
}

const (
	tail     = ` - - [17/May/2015:10:05:03 +0000] "GET /a HTTP/1.1" 200 5`
	plain    = "1.2.3.4" + tail
	plainAs  = "1.2.3.4 /a 200 5"
	haproxy  = ` [14/Oct/2026:10:09:34.120] front~ pool/n1 0/0/1/6/7 `
	criTime  = "2026-10-14T10:06:35.359291234Z "
	caddyLog = `{"level":"info","ts":1.5,"logger":"http.log.access",` +
		`"request":{"client_ip":"1.2.3.4","host":"h","uri":"/a"},"size":5,"status":200}`
)

var detectedLines = []struct{ log, want string }{
	// The common format and its extensions.
	{plain + ` "-" "agent"`, plainAs},
	{plain + ` "-" "truncated`, plainAs},
	{"\uFEFF" + plain + "\r\n\n# comment", plainAs},
	{"\x00\x00" + plain + "\x00\x00" + plain, plainAs + "; " + plainAs},
	{`::1 - a [user [t] "GET /?q HTTP/1.1" 304 -`, "::1 / 304 0"},
	{`::1 - user - - [t] "GET / HTTP/1.1" 401 1`, "::1 / 401 1"},
	{`host.example ident frank [t] "GET /with space HTTP/1.0" 400 1`, "host.example /with space 400 1"},
	{`h - - [t] "GET /\" 500 9 \\" 400 1 "\"" "-"`, `h /\" 500 9 \\ 400 1`},
	{`h - - [t] "\x16\x03\x01" 400 226`, `h \x16\x03\x01 400 226`},
	{`unix: - - [t] "" 400 0`, "-  400 0"},
	{`h - - [t] "GET http://host:80?a/b HTTP/1.1" 000 0`, "h / 0 0"},
	{`h - - [t] "GET /to/http://host/a HTTP/1.1" 999 0`, "h /to/http://host/a 999 0"},
	{`h - - [t] "GET / HTTP/1.1" 200 17592186044416`, "h / 200 17592186044416"},
	{`h - - [t] "GET / HTTP/1.1" 200 17592186044417`, "malformed"},
	{`h - - [t] "GET / HTTP/1.1" 0200 0`, "malformed"},
	{`h - - [t] "GET / HTTP/1.1" 200 0.5 7`, "malformed"},
	{`h - - [t] "GET / HTTP/1.1" 200`, "malformed"},

	// Clients.
	{"1.2.3.4:5678" + tail, plainAs},
	{"::ffff:1.2.3.4" + tail, plainAs},
	{"[2001:DB8:0::1]:443" + tail, "2001:db8::1 /a 200 5"},
	{"unknown, 1.2.3.4, 10.0.0.1" + tail, plainAs},
	{"1.2.3.4,10.0.0.1" + tail, plainAs},
	{"shop.example:443 " + plain, plainAs},
	{"shop.example " + plain, plainAs},
	{"shop.example -" + tail, "- /a 200 5"},
	{"shop.example:443" + tail, "malformed"},
	{"10.0.0.1 " + plain, "malformed"},
	{"1760436395.359 " + plain, "malformed"},
	{"2026-10-14" + tail, "malformed"},
	{"web-1 | " + plain, "malformed"},
	{`shop.example 1.2.3.4 - [t] "GET / HTTP/1.1" 200 5`, "malformed"},

	// Proxies.
	{"1.2.3.4:80" + haproxy + `200 +5 - - ---- 4/4/1/1/0 0/0 {a b|c} {} "GET https://h/a HTTP/2.0"`, plainAs},
	{"2001:db8::7:80" + haproxy + `-1 0 - - CR-- 4/4/1/1/0 0/0 "<BADREQ>"`, "2001:db8::7 <BADREQ> 0 0"},
	{"unix:1" + haproxy + `200 5 - - ---- 4/4/1/1/0 0/0 "GET /a?truncat`, "- /a 200 5"},
	{"1.2.3.4:80" + haproxy + `200 5 id="7" - ---- 4/4/1/1/0 0/0 "GET /a HTTP/1.1"`, plainAs},
	{"1.2.3.4 - [1.2.3.4]" + tail + ` "-" "agent" 80 0.1 [shop-80] 10.0.0.1:80 5 0.1 200 id`, plainAs},
	{"1.2.3.4:80 [14/Oct/2026:10:09:34.120] front pool/n1 0/0/5007 212 -- 0/0/0/0/3 0/0", "message"},
	{"1.2.3.4:80 [14/Oct/2026:10:09:34.120] front/1: SSL handshake failure", "message"},
	{"Oct  4 10:00:00 lb haproxy[7]: Server pool/n1 is DOWN, reason: Layer4 timeout", "message"},
	{`[t] "GET /a HTTP/2" 0 DC 9 5 7 - "1.2.3.4,10.0.0.1" "agent" "id" "host" "-"`, "1.2.3.4 /a 0 5"},
	{`[t] "GET /a HTTP/2" 200 - via_upstream - "-" 9 5 7 6 "-" "agent" "id" "host" "10.0.0.1:80" out`, "- /a 200 5"},
	{`[t] "GET /a HTTP/2" 200 - "-" 9 5 7 6 "1.2.3.4" "agent" "id" "host" "10.0.0.1:80" out`, plainAs},
	{`[t] "GET /a HTTP/2" 200 - "-" "-" 9 5 7 6 "1.2.3.4" "agent" "id" "host" "10.0.0.1:80" out`, plainAs},
	{`h2 t app/x 2001:db8::7:80 - -1 -1 -1 460 - 9 5 "GET https://h:443/a HTTP/2.0" "agent" -`, "2001:db8::7 /a 460 5"},

	// W3C.
	{"#Fields: c-ip cs-uri-stem sc-status sc-bytes\n1.2.3.4 /a 200 5\n1.2.3.4 /a 200 5 7\n" +
		"#Fields: sc-bytes sc-status cs(User-Agent) cs-uri-stem\n7\t404\ta b\t/b", plainAs + "; malformed; - /b 404 7"},
	{"#Fields: cs(Cookie) cs-uri-stem sc-status\na, /b, 200", "- /b, 200 0"},
	{"#Fields: c-ip cs-uri-stem\n1.2.3.4 /a", "malformed"},

	// JSON.
	{caddyLog, plainAs},
	{strings.Replace(caddyLog, "log.access", "log.error", 1), "message"},
	{
		`{"ClientAddr":"[::1]:5","DownstreamContentSize":5,"DownstreamStatus":200,"OriginStatus":0,"RequestPath":"/a?q"}`,
		"::1 /a 200 5",
	},
	{`{"remote_addr":"1.2.3.4","request":"GET /a?q HTTP/1.1","status":"200","body_bytes_sent":"5","a":1,"a":2}`, plainAs},
	{`{"status":"","path":"/a b","bytes":null,"client":"2026-10-14T10:06:35Z"}`, "- /a b 0 0"},
	{`{"remote_ip":"1.2.3.4","request":"GET /a HTTP/1.1","response":200,"bytes":5}`, plainAs},
	{`{"clientip":"1.2.3.4","request_path":"/a","http_status":200,"response_size":5}`, plainAs},
	{`{"httpRequest":{"remoteIp":"1.2.3.4","requestUrl":"https://h/a","status":200,"responseSize":"5"}}`, plainAs},
	{`{"downstream_remote_address":"1.2.3.4:80","path":"/a","response_code":200,"bytes_sent":5}`, plainAs},
	{`{"remote_addr":"1.2.3.4","request":{"uri":"/a"},"status":200,"bytes_sent":5}`, plainAs},
	{`{"remote_addr":"1.2.3.4","request":"GET","uri":"/a","status":200,"bytes_sent":5}`, plainAs},
	{`{"client":"app","remote_addr":"1.2.3.4","path":"","uri":"/a","status":200,"bytes_sent":5}`, plainAs},
	{`{"remote_addr":"","x_forwarded_for":"1.2.3.4","path":"/a","status":200,"bytes_sent":5}`, plainAs},
	{"{\"status\":200,\"path\":\"/\xff?\xfe\"}", "- /\uFFFD 200 0"},
	{`{"status":200,"path":"/\\x\x22","agent":"\x5C"}`, `- /\x\x22 200 0`},
	{`{"status":200}`, "malformed"},
	{`{"status":200.5,"path":"/"}`, "malformed"},
	{`{"status":200,"path":"/","bytes":-1}`, "malformed"},
	{`{"status":200,"path":"/"`, "malformed"},

	// Wrappers.
	{"<134>Oct 14 10:00:00 nginx: " + plain, plainAs},
	{"Oct  4 10:00:00 web.example nginx[7]: " + caddyLog, plainAs},
	{"2026-10-14T10:00:00.5+02:00 web nginx: " + plain, plainAs},
	{`<134>1 2026-10-14T10:00:00Z web nginx 7 - [a b="\] "][c] ` + "\uFEFF" + plain, plainAs},
	{"<134>1 2026-10-14T10:00:00Z web nginx - - - " + plain, plainAs},
	{"<134>1 2026-10-14T10:00:00Z web nginx - - -  " + plain, plainAs},
	{"Oct  4 10:00:00 web local0.info nginx[7]: " + plain, plainAs},
	{"Oct  4 10:00:00 web nginx: message repeated 5 times: [ " + plain + ` "-" "agent"]`, "malformed"},
	{criTime + plain, plainAs},
	{criTime + "stdout P " + plain + "\n" + criTime + "stderr F 2026/10/14 10:06:35 [error] 7#7: failed\n" +
		criTime + "stdout P 1\n" + criTime + "stdout F 2\n" + criTime + "stdout F " + plain,
		"message; " + plainAs + "12; " + plainAs},
	{`{"log":"1.2.3.4 - - [t] \"GET /a","stream":"stdout"}` + "\n" + `{"log":"oops\n","stream":"stderr"}` + "\n" +
		`{"log":" HTTP/1.1\" 200 5\r\n","stream":"stdout"}`, "malformed; " + plainAs},
}

// TestDetect also checks that the result does not depend on the format of the previous line.
func TestDetect(t *testing.T) {
	for _, test := range detectedLines {
		for last := range builtinFormats {
			if got := describe(t, &parser{formats: builtinFormats, last: last}, test.log); got != test.want {
				t.Errorf("%q after format %d: got %q, want %q", test.log, last, got, test.want)
				break
			}
		}
	}
}

// TestWrappedFormats checks that a wrapper does not change the meaning of any request.
func TestWrappedFormats(t *testing.T) {
	const custom = `$remote_addr - $remote_user [$time_local] "$request" $status $body_bytes_sent`
	prefix := func(p string) func(string) string { return func(line string) string { return p + line } }
	for name, wrap := range map[string]func(string) string{
		"CRI":      prefix(criTime + "stdout F "),
		"RFC 3164": prefix("Oct 14 10:00:00 web server[7]: "),
		"RFC 5424": prefix("<134>1 2026-10-14T10:00:00Z web server 7 - - "),
		"Docker":   func(line string) string { return fmt.Sprintf(`{"log":%q,"stream":"stdout"}`, line+"\n") },
	} {
		for _, test := range []struct{ spec, log string }{
			{"auto", plain},
			{"auto", caddyLog},
			{"auto", `h2 t app/x 1.2.3.4:80 - -1 -1 -1 200 - 9 5 "GET https://h:443/a HTTP/2.0" "agent" -`},
			{"auto", "#Version: 1.0\n#Fields: date c-ip cs-uri-stem sc-status sc-bytes\n2026-10-14 1.2.3.4 /a 200 5"},
			{"auto", "#Fields: c-ip cs-uri-stem sc-status sc-bytes\n1.2.3.4\t/a\t200\t5"},
			{custom, plain},
			{"$remote_addr|$uri|$status|$bytes_sent", "1.2.3.4|/a|200|5"},
			{"$uri|$status|$bytes_sent|$remote_addr", "/a|200|5|1.2.3.4"},
			{"$time_iso8601 $remote_addr $uri $status $bytes_sent", criTime + "1.2.3.4 /a 200 5"},
		} {
			var log string
			for line := range strings.SplitSeq(test.log, "\n") {
				log += wrap(line) + "\n"
			}
			if got := describe(t, newParser(mustFormat(t, test.spec, "")), log); got != plainAs {
				t.Errorf("%s, --format %q: %q: got %q, want %q", name, test.spec, log, got, plainAs)
			}
		}
	}
}

func TestExplicitFormat(t *testing.T) {
	for _, test := range []struct{ spec, fields, log, want string }{
		{"common", "", plain + ` "-" "agent"`, plainAs},
		{"combined", "", plain, plainAs},
		{"haproxy", "", plain, "malformed"},
		{
			"auto", "status=a.code path=a.b.uri client=xff",
			`{"a":{"code":200,"b.uri":"/a"},"xff":["1.2.3.4, ::1"],"size":5}`, plainAs,
		},
		{"caddy", "bytes= client=", caddyLog, "- /a 200 0"},
		{`$time_local $remote_addr:$remote_port $request ${status}\t$bytes_sent`, "",
			"14/Oct/2026:10:00:00 +0000 ::1:80 GET /a HTTP/1.1 200\t5", "::1 /a 200 5"},
		{
			`$http_x_forwarded_for $upstream_status $status $bytes_sent $body_bytes_sent ` +
				`$scheme://$host$request_uri $remote_addr`, "",
			"5.5.5.5, 6.6.6.6 502, 404 : 200 200 99 5 https://h/a?q 1.2.3.4", plainAs,
		},
		{"log_format main escape=json '{\"s\":$status,'\n  '\"u\":\"$uri$is_args$args\",\"x\":\"$a$b\"}';", "",
			`{"s":200,"u":"/a?q","x":"\"}"}`, "- /a 200 0"},
		{`$uri $status`, "", `/a, 200`, "- /a, 200 0"},
		{`log_format main "$uri \"$status\"" ' $bytes_sent';`, "", `/a "200" 5`, "- /a 200 5"},
		{`$uri$is_args$query_string $status $upstream_addr $bytes_received`, "", `/a?q 200 10.0.0.1:80 9`, "- /a 200 0"},
		{`$status "$request" end`, "", `200 "GET / HTTP/1.1" end and more`, "malformed"},
	} {
		if got := describe(t, newParser(mustFormat(t, test.spec, test.fields)), test.log); got != test.want {
			t.Errorf("--format %q: got %q, want %q", test.spec, got, test.want)
		}
	}
}

func TestInvalidFormat(t *testing.T) {
	for _, test := range []struct{ spec, fields, want string }{
		{"apache", "", "unknown format"},
		{"$remote_addr $status", "", "needs $status and one of $request"},
		{"$request $status$body_bytes_sent", "", "no text separates $status from $body_bytes_sent"},
		{"combined", "bytes=size", "only to JSON"},
		{"$remote_addr $uri $status $body_byte_sent", "", "$body_byte_sent is not counted; use $body_bytes_sent"},
		{"$remote_addr $uri $status $size", "", "$size is not counted"},
		{"$remote_adr $uri $status $bytes_sent", "", "$remote_adr is not counted; use $remote_addr"},
		{"$client_ip $uri $status $bytes_sent", "", "$client_ip is not counted"},
		{"auto", "size=bytes", `unknown field "size"`},
		{"auto", "=bytes", `unknown field ""`},
		{"auto", "status=", "status needs a key"},
	} {
		if _, err := ParseFormat(test.spec, fieldMap(test.fields)); err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("ParseFormat(%q, %q): got %v, want %q", test.spec, test.fields, err, test.want)
		}
	}
}

// FuzzImport checks that no format or log causes a panic or impossible totals.
func FuzzImport(f *testing.F) {
	for _, test := range detectedLines {
		f.Add("auto", test.log)
	}
	f.Add(`$remote_addr "$request" $status`, `::1 "GET / HTTP/1.1" 200`)
	f.Fuzz(func(t *testing.T, spec, log string) {
		format, err := ParseFormat(spec, nil)
		if err != nil {
			return
		}
		s, _ := importAt(t.Context(), Config{Format: format}, strings.NewReader(log))
		if s.Bytes < 0 || s.Errors > s.Requests || s.Requests+s.Unparsed != s.Lines {
			t.Fatalf("got impossible totals %+v", s)
		}
	})
}
