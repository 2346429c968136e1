package accesslog

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
)

// variable describes a $name in a pattern. The zero value matches any text and ignores it.
type variable struct {
	field field
	// rank chooses among several variables for one field in a pattern. The lowest rank is counted.
	rank int
	// spaces is the number of spaces within a value, which therefore do not end it.
	spaces int
	// parse, if not nil, replaces request.set. It returns false if the line does not match.
	parse func(r *request, value string) bool
}

// needsSeparator reports whether it is an error if v adjoins another variable. A time is ignored instead, because
// formats such as "$pid$msec" use it as part of a request ID.
func (v *variable) needsSeparator() bool { return v.field != fieldNone && v.field != fieldTime }

// variables lists the variables that are counted or validated.
var variables = map[string]variable{
	// NGINX.
	"status":                {field: fieldStatus},
	"request":               {field: fieldPath, spaces: 2},
	"request_uri":           {field: fieldPath, rank: 1},
	"uri":                   {field: fieldPath, rank: 2},
	"document_uri":          {field: fieldPath, rank: 2},
	"body_bytes_sent":       {field: fieldBytes},
	"bytes_sent":            {field: fieldBytes, rank: 1},
	"remote_addr":           {field: fieldClient},
	"http_x_forwarded_for":  {field: fieldClient, rank: 1},
	"http_x_real_ip":        {field: fieldClient, rank: 1},
	"http_cf_connecting_ip": {field: fieldClient, rank: 1},
	"proxy_protocol_addr":   {field: fieldClient, rank: 1},
	"realip_remote_addr":    {field: fieldClient, rank: 2},
	"time_local":            {field: fieldTime, spaces: 1},
	"time_iso8601":          {field: fieldTime},
	"msec":                  {field: fieldTime},

	// These are not NGINX variables. The built-in formats and patternRewrites use them.
	"time":              {field: fieldTime, rank: 1},
	"w3c_date":          {parse: parseW3CDate},
	"w3c_time":          {field: fieldTime, parse: parseW3CTime},
	"remote_host":       {field: fieldClient, parse: parseRemoteHost},
	"remote_addr_port":  {field: fieldClient, parse: parseAddressPort},
	"host_uri":          {field: fieldPath, rank: 1, parse: parseHostAndURI},
	"truncated_request": {field: fieldPath, parse: parseTruncatedRequest},
	"ident_user":        {parse: parseIdentAndUser},
	"virtual_host":      {parse: validator(isVirtualHost)},
	"number":            {parse: validator(func(s string) bool { return s == "-" || isDigits(s) })},
	"timers":            {parse: validator(func(s string) bool { return strings.Count(s, "/") == 4 })},
}

func validator(valid func(string) bool) func(*request, string) bool {
	return func(_ *request, value string) bool { return valid(value) }
}

// parseRemoteHost parses Apache's %h, which is a name if the server resolves addresses.
func parseRemoteHost(r *request, value string) bool {
	r.set(fieldClient, value)
	if r.suspect[fieldClient] && isHostname(value) {
		r.client, r.suspect[fieldClient] = value, false
	}
	return value != "" && !r.suspect[fieldClient]
}

// parseAddressPort parses an address that always has a port, even if it is IPv6 without brackets.
func parseAddressPort(r *request, value string) bool {
	i := strings.LastIndexByte(value, ':')
	return i >= 0 && r.set(fieldClient, value[:i]) && !r.suspect[fieldClient]
}

func parseHostAndURI(r *request, value string) bool {
	if i := strings.IndexByte(value, '/'); i >= 0 {
		r.set(fieldPath, value[i:])
	}
	return true
}

// parseW3CDate and parseW3CTime parse the two columns of a W3C log's time, which is in UTC. They can be in any order.
func parseW3CDate(r *request, value string) bool {
	r.w3cDate = value
	return r.set(fieldTime, r.w3cDate+"T"+r.w3cTime+"Z")
}

func parseW3CTime(r *request, value string) bool {
	r.w3cTime = value
	return parseW3CDate(r, r.w3cDate)
}

// parseTruncatedRequest parses a request line that has lost its closing quote.
func parseTruncatedRequest(r *request, value string) bool {
	return !strings.Contains(value, `"`) && r.set(fieldPath, value)
}

// parseIdentAndUser validates Apache's "%l %u". A user name may contain spaces, but must not absorb the
// client address of a line that has additional leading fields, or syslog's "message repeated 5 times:".
func parseIdentAndUser(r *request, s string) bool {
	ident, user, ok := strings.Cut(s, " ")
	if ident == "-" {
		return ok && (!strings.HasSuffix(user, "- -") || !isHostname(r.client))
	}
	return ok && !strings.ContainsAny(user, " :") && firstAddress(ident) == ""
}

// isVirtualHost accepts a name, or anything with a port. A bare address could be a client.
func isVirtualHost(s string) bool {
	i := strings.LastIndexByte(s, ':')
	return isHostname(s) || i > 0 && isDigits(s[i+1:]) && (isHostname(s[:i]) || firstAddress(s) != "")
}

// pattern is a compiled NGINX log_format string. Each variable extends to the next occurrence of the text
// that follows it. There is no backtracking, so matching takes linear time.
type pattern struct {
	prefix string
	steps  []step
	// required is the number of steps up to the last counted field.
	required int
}

type step struct {
	variable
	name   string
	suffix string // the literal text after the variable
}

var variableSyntax = regexp.MustCompile(`\$(\w+|\{\w+\})`)

// patternRewrites removes ambiguous boundaries between variables. For example, an IPv6 address contains
// colons.
var patternRewrites = strings.NewReplacer(
	"$remote_addr:$remote_port", "$remote_addr_port",
	"$host$request_uri", "$host_uri",
	"$http_host$request_uri", "$host_uri",
	"$server_name$request_uri", "$host_uri",
	"$uri$is_args$args", "$uri",
	"$uri$is_args$query_string", "$uri",
)

func compilePattern(text string) (*pattern, error) {
	text = patternRewrites.Replace(text)
	literals := variableSyntax.Split(text, -1)
	p := &pattern{prefix: literals[0]}
	for i, name := range variableSyntax.FindAllString(text, -1) {
		name = strings.Trim(name, "${}")
		s := step{variable: variables[name], name: name, suffix: literals[i+1]}
		if n := len(p.steps); n > 0 && p.steps[n-1].suffix == "" {
			if last := p.steps[n-1]; last.needsSeparator() || s.needsSeparator() {
				return nil, fmt.Errorf("no text separates $%s from $%s", last.name, name)
			}
			p.steps, s.field = p.steps[:n-1], fieldNone // neither is counted, so one step matches both
		}
		p.steps = append(p.steps, s)
	}

	var counted [numFields]*step
	for i := range p.steps {
		s := &p.steps[i]
		if s.field == fieldNone {
			continue
		}
		if best := counted[s.field]; best != nil && best.rank <= s.rank {
			s.field, s.parse = fieldNone, nil
			continue
		} else if best != nil {
			best.field, best.parse = fieldNone, nil
		}
		counted[s.field], p.required = s, i+1
	}
	if counted[fieldStatus] == nil || counted[fieldPath] == nil {
		return nil, errors.New("it needs $status and one of $request, $request_uri and $uri")
	}
	return p, nil
}

// lookalikes matches names that were probably meant to be the variable for an optional field.
var lookalikes = map[string]*regexp.Regexp{
	"body_bytes_sent": regexp.MustCompile(`(?i)byte|size|sent$`),
	"remote_addr":     regexp.MustCompile(`(?i)add?r|(^|_|client|remote)ip$|^client$`),
}

// otherPeer matches variables that describe the server, an upstream server or the request body.
var otherPeer = regexp.MustCompile(`^(upstream|server|proxy)_|received`)

// checkSpelling rejects an unknown variable that seems to stand for a counted one. Ignoring the variable
// would consume the log without counting the field.
func (p *pattern) checkSpelling() error {
	for name, lookalike := range lookalikes {
		if slices.ContainsFunc(p.steps, func(s step) bool { return s.field == variables[name].field && s.rank == 0 }) {
			continue
		}
		for _, s := range p.steps {
			if _, known := variables[s.name]; !known && lookalike.MatchString(s.name) && !otherPeer.MatchString(s.name) {
				return fmt.Errorf("$%s is not counted; use $%s to count the field, or $other to ignore it", s.name, name)
			}
		}
	}
	return nil
}

// match parses a line into r. If whole is set, the line must match the entire pattern. Otherwise anything
// may follow the last counted field.
func (p *pattern) match(line string, whole bool, r *request) bool {
	rest, ok := strings.CutPrefix(line, p.prefix)
	if !ok {
		return false
	}
	steps := p.steps
	if !whole {
		steps = steps[:p.required]
	}
	for i := range steps {
		s := &steps[i]
		suffix := s.suffix
		if !whole && i == len(steps)-1 && s.field == fieldBytes {
			// The size completes a common log line, regardless of the fields that should follow.
			if suffix = " "; !strings.Contains(rest, suffix) {
				suffix = ""
			}
		}
		value := rest
		if rest = ""; suffix != "" {
			end := s.valueEnd(value, suffix)
			if end < 0 {
				return false
			}
			value, rest = value[:end], value[end+len(suffix):]
		}
		if s.parse != nil && !s.parse(r, value) || s.parse == nil && !r.set(s.field, value) {
			return false
		}
		r.openEnded = suffix == "" && (s.field != fieldNone || s.name == "w3c_date")
	}
	return !whole || rest == ""
}

// valueEnd returns the index of the occurrence of suffix that ends a value, or -1. It passes over escaped
// quotes, the variable's own spaces, and the spaces in NGINX's lists, "a, b" and "a : b".
func (v *variable) valueEnd(s, suffix string) int {
	spaces, isList := v.spaces, suffix == " " && v.field != fieldPath
	for from := 0; ; {
		i := strings.Index(s[from:], suffix)
		if i < 0 {
			return -1
		}
		i += from
		from = i + 1
		switch {
		case suffix[0] == '"' && (i-len(strings.TrimRight(s[:i], `\`)))%2 == 1:
		case suffix == " " && spaces > 0:
			spaces--
		case isList && i > 0 && s[i-1] == ',':
		case isList && strings.HasPrefix(s[i:], " : "):
			from = i + len(" : ")
		default:
			return i
		}
	}
}

// w3cColumns maps the W3C fields that are counted to variables.
var w3cColumns = map[string]string{
	"sc-status": "status", "cs-uri-stem": "request_uri", "cs-uri": "uri", "sc-bytes": "bytes_sent", "c-ip": "remote_addr",
	"date": "w3c_date", "time": "w3c_time",
}

// w3cHeader describes the lines after a #Fields directive.
type w3cHeader struct {
	columns int
	pattern *pattern // separates values with tabs
}

// parseW3CHeader returns nil if the list lacks the status or the path.
func parseW3CHeader(list string) *w3cHeader {
	columns := strings.Fields(strings.ToLower(list))
	for i, column := range columns {
		columns[i] = "$other"
		if name, ok := w3cColumns[column]; ok {
			columns[i] = "$" + name
		}
	}
	p, err := compilePattern(strings.Join(columns, "\t"))
	if err != nil {
		return nil
	}
	return &w3cHeader{columns: len(columns), pattern: p}
}

func (h *w3cHeader) match(line string, r *request) bool {
	if !strings.Contains(line, "\t") { // CloudFront separates values with tabs, and IIS with spaces
		line = strings.ReplaceAll(strings.TrimRight(line, " "), " ", "\t")
	}
	return strings.Count(line, "\t") == h.columns-1 && h.pattern.match(line, true, r)
}
