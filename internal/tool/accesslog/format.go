package accesslog

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// format describes the lines of one kind of log. Exactly one of pattern, keys and w3c is set.
type format struct {
	name    string
	pattern *pattern
	keys    *jsonKeys
	marker  string // if not empty, a JSON key that every line must have
	w3c     bool   // the log's own #Fields directives describe its lines
	custom  bool   // the user supplied the pattern, so a line must match all of it
}

const (
	commonPattern  = `$remote_host $ident_user [$time] "$request" $status $body_bytes_sent`
	combinedFields = ` "$http_referer" "$http_user_agent"`
	haproxyPattern = `$remote_addr:$remote_port [$time] $frontend $backend $timers $status $bytes_sent $details "`
	envoyPattern   = `$number $bytes_sent $number $number "$http_x_forwarded_for" $details`
)

// builtinFormats lists the formats that are detected. Formats that accept the same line must parse it
// identically, so that the counts do not depend on the order in which formats are tried.
var builtinFormats = []format{
	textFormat("combined", commonPattern+combinedFields),
	textFormat("ingress-nginx", commonPattern+combinedFields+` $number $request_time [$upstream] $details`),
	textFormat("ingress-nginx", // older versions
		`$remote_host - [$address] - $user [$time] "$request" $status $body_bytes_sent`),
	textFormat("common", commonPattern),
	textFormat("vhost_combined", `$virtual_host `+commonPattern),
	textFormat("haproxy", haproxyPattern+`$request"`),
	textFormat("haproxy", haproxyPattern+`$truncated_request`), // HAProxy truncates long lines
	textFormat("envoy", `[$time] "$request" $status $flags `+envoyPattern),
	// Istio, older Istio, and Istio with Mixer.
	textFormat("envoy", `[$time] "$request" $status $flags $details $termination "$failure" `+envoyPattern),
	textFormat("envoy", `[$time] "$request" $status $flags "$failure" `+envoyPattern),
	textFormat("envoy", `[$time] "$request" $status $flags "$policy" "$failure" `+envoyPattern),
	textFormat("alb", `$type $time $elb $remote_addr:$remote_port $target $request_time $target_time $response_time `+
		`$status $number $number $bytes_sent "$request" $details`),
	{name: "w3c", w3c: true},
	{name: "caddy", keys: &anyJSONKeys, marker: "request.uri"},
	{name: "traefik", keys: &anyJSONKeys, marker: "DownstreamStatus"},
	{name: "json", keys: &anyJSONKeys},
}

// anyJSONKeys lists the names of NGINX's and Envoy's variables, which most JSON logs use as keys, and their
// usual synonyms. The keys of Caddy, Traefik and Google Cloud Logging follow.
var anyJSONKeys = jsonKeys{
	fieldStatus: {
		"status", "status_code", "response_code", "response_status", "http_status", "response",
		"DownstreamStatus", "httpRequest.status",
	},
	fieldPath: {
		"path", "request_uri", "request_path", "request", "uri", "url",
		"request.uri", "RequestPath", "httpRequest.requestUrl",
	},
	fieldBytes: {
		"bytes", "body_bytes_sent", "bytes_sent", "response_size",
		"size", "DownstreamContentSize", "httpRequest.responseSize",
	},
	fieldClient: {
		"client", "remote_addr", "client_ip", "clientip", "remote_ip",
		"x_forwarded_for", "http_x_forwarded_for", "downstream_remote_address",
		"request.client_ip", "request.remote_ip", "request.remote_addr", "ClientHost", "ClientAddr", "httpRequest.remoteIp",
	},
	fieldTime: {
		"time_iso8601", "time_local", "start_time", "StartUTC", "ts", "timestamp", "@timestamp", "time", "msec",
	},
}

// serverMessages matches lines that servers mix into access logs, but that are not requests. They count
// as unparsed, but are no evidence of a wrong format.
var serverMessages = regexp.MustCompile(`^(?:` + strings.Join([]string{
	`\d{4}/\d\d/\d\d [\d:]{8} \[\w+\] `,              // NGINX error log
	`/docker-entrypoint|\d\d-[\w-]+\.sh: `,           // NGINX container startup
	`[IWEF]\d{4} \d\d:\d\d:`,                         // ingress-nginx controller
	`\[\w{3} \w{3} [ \d]\d [\d:.]+ \d{4}\] \[`,       // Apache error log
	`\[[\d-]{10} [\d:.]+\]\[\d+\]\[`,                 // Envoy
	`\[(?:NOTICE|WARNING|ALERT)\] `,                  // HAProxy process
	`(?:[Pp]roxy|(?:Backup )?Server|backend) \S+ \w`, // HAProxy state change
	`(?:Stopping|Pausing|Health check|Connect from) `,
	`\S+:\d+ \[\S+\] \S+/\S+: `,                            // HAProxy connection error
	`\S+:\d+ \[\S+\] \S+ \S+ -?\d+/-?\d+/\+?\d+ `,          // HAProxy option tcplog
	`\{"level":"\w+",(?:"ts":[\d.]+,)?"(?:msg|message)":"`, // Caddy and Traefik
	`\{"level":"\w+","ts":[\d.]+,"logger":"(?:tls|admin|pki|http"|http\.(?:log"|log\.error|a|handlers|stdlib))`,
}, "|") + `)`)

func textFormat(name, text string) format {
	p, err := compilePattern(text)
	if err != nil {
		panic(err)
	}
	return format{name: name, pattern: p}
}

// Format selects the line formats that an import accepts. The zero value accepts all built-in formats.
type Format struct {
	formats    []format
	overridden [numFields]bool // the user chose the field's JSON key
}

// FormatNames returns the names of the built-in formats.
func FormatNames() []string {
	var names []string
	for _, f := range builtinFormats {
		names = append(names, f.name)
	}
	return slices.Compact(names)
}

// ParseFormat returns the Format for spec, which is "auto", one of FormatNames, or an NGINX log_format
// string. fields maps "status", "path", "bytes", "client" and "time" to JSON keys, and implies a JSON format.
// An empty key means that the log lacks the field.
func ParseFormat(spec string, fields map[string]string) (Format, error) {
	if spec = cmp.Or(spec, "auto"); spec == "auto" {
		if len(fields) == 0 {
			return Format{}, nil
		}
		spec = "json"
	}
	var f Format
	if strings.Contains(spec, "$") {
		p, err := compilePattern(unquoteLogFormat(spec))
		if err == nil {
			err = p.checkSpelling()
		}
		if err != nil {
			return f, fmt.Errorf("--format: %w", err)
		}
		f.formats = []format{{name: "custom", pattern: p, custom: true}}
	} else {
		f.formats = slices.DeleteFunc(slices.Clone(builtinFormats), func(b format) bool { return b.name != spec })
	}
	if len(f.formats) == 0 {
		return f, fmt.Errorf("--format: unknown format %q; use auto, %s, or an NGINX log_format string",
			spec, strings.Join(FormatNames(), ", "))
	}
	if len(fields) == 0 {
		return f, nil
	}
	if f.formats[0].keys == nil {
		return f, errors.New("--field applies only to JSON formats")
	}
	keys := *f.formats[0].keys
	f.formats[0].keys = &keys
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		i := field(slices.Index(fieldNames[:], name))
		switch {
		case i <= fieldNone:
			return f, fmt.Errorf("--field: unknown field %q; use status, path, bytes, client or time", name)
		case fields[name] != "":
			keys[i], f.overridden[i] = []string{fields[name]}, true
		case i.isRequired():
			return f, fmt.Errorf("--field: %s needs a key", name)
		default:
			keys[i] = nil
		}
	}
	return f, nil
}

var quotedString = regexp.MustCompile(`'([^']*)'|"((?:[^"\\]|\\.)*)"`)

// unquoteLogFormat accepts a log_format string alone, or the directive as it appears in nginx.conf.
func unquoteLogFormat(spec string) string {
	if s := strings.TrimSpace(spec); strings.HasPrefix(s, "log_format ") || strings.HasPrefix(s, "'") {
		spec = ""
		for _, part := range quotedString.FindAllStringSubmatch(s, -1) {
			spec += part[1] + part[2]
		}
	}
	return strings.NewReplacer(`\t`, "\t", `\"`, `"`).Replace(spec)
}

// parser parses the messages of one log.
type parser struct {
	formats []format
	last    int // the format that matched most recently, which is tried first
}

func newParser(f Format) *parser {
	if f.formats == nil {
		return &parser{formats: builtinFormats}
	}
	return &parser{formats: f.formats}
}

// parse parses m into r. If that requires removing a syslog header, parse removes it from m, even if the
// rest is not a request.
func (p *parser) parse(m *message, r *request) bool {
	if !p.match(m, r) {
		return m.removeHeader() && p.match(m, r)
	}
	// The first variable of a pattern can absorb a header, which makes its value implausible.
	if r.numSuspect() > 0 {
		inner, other := *m, request{}
		if inner.removeHeader() && p.match(&inner, &other) && other.numSuspect() < r.numSuspect() {
			*m, *r = inner, other
		}
	}
	return true
}

func (p *parser) match(m *message, r *request) bool {
	object := parseJSONObject(m.text)
	if p.formats[p.last].match(m, object, r) {
		return true
	}
	for i := range p.formats {
		if i != p.last && p.formats[i].match(m, object, r) {
			p.last = i
			return true
		}
	}
	return false
}

func (f *format) match(m *message, object jsonObject, r *request) bool {
	*r = request{}
	switch {
	case f.keys != nil:
		_, hasMarker := object.get(f.marker)
		return object != nil && (hasMarker || f.marker == "") && f.keys.match(object, r)
	case f.w3c:
		return m.w3c != nil && m.w3c.match(m.text, r)
	default:
		return f.pattern.match(m.text, f.custom, r)
	}
}

// formatOf returns the format of a message that was parsed as a request, or nil. It prefers a format
// that describes the whole line.
func (p *parser) formatOf(m *message) *format {
	var r request
	var partial *format
	object := parseJSONObject(m.text)
	for i := range p.formats {
		f := &p.formats[i]
		if !f.match(m, object, &r) {
			continue
		}
		if f.pattern == nil || f.pattern.match(m.text, true, &r) {
			return f
		}
		if partial == nil {
			partial = f
		}
	}
	return partial
}
