package accesslog

import (
	"net/netip"
	"strconv"
	"strings"
)

// field is a part of a request that the importer counts.
type field int

const (
	fieldNone field = iota
	fieldStatus
	fieldPath
	fieldBytes
	fieldClient
	fieldTime
	numFields
)

var fieldNames = [numFields]string{
	fieldStatus: "status", fieldPath: "path", fieldBytes: "bytes", fieldClient: "client", fieldTime: "time",
}

func (f field) isRequired() bool { return f == fieldStatus || f == fieldPath }

// request is a parsed log line.
type request struct {
	client string // empty if unknown
	path   string // without the query
	status int    // 0 to 999, and 0 if no response was sent
	bytes  int64  // response size, or 0 if unknown
	time   timestamp
	// w3cDate and w3cTime are the parts of time in a W3C log.
	w3cDate, w3cTime string
	// suspect marks the fields that were absent or implausible. The request still counts, but a field
	// that is suspect in every line suggests a wrong format.
	suspect [numFields]bool
	// openEnded means that the line ends within a counted field, so more text could change the counts.
	openEnded bool
}

func (r *request) numSuspect() (n int) {
	for _, isSuspect := range r.suspect {
		if isSuspect {
			n++
		}
	}
	return n
}

// maxResponseBytes is the largest plausible response size, 16 TiB. It keeps a batch's sum within 64 bits.
// Otherwise one corrupt line could make the sum negative, or get its batch rejected forever.
const maxResponseBytes = 1 << 44

// set parses the value of a field. It returns false if the value makes the line malformed.
func (r *request) set(f field, value string) bool {
	switch f {
	case fieldStatus:
		if isUnset(value) || value == "-1" { // HAProxy logs -1 if it sent no response
			r.suspect[f] = true
			return true
		}
		n, err := strconv.ParseUint(value, 10, 16)
		r.status = int(n)
		return err == nil && len(value) <= 3
	case fieldBytes:
		if isUnset(value) {
			return true
		}
		n, err := strconv.ParseInt(value, 10, 64) // also accepts the "+" of HAProxy's option logasap
		r.bytes = n
		return err == nil && n >= 0 && n <= maxResponseBytes
	case fieldPath:
		r.path = requestPath(value)
		r.suspect[f] = !strings.HasPrefix(r.path, "/") && r.path != "*"
	case fieldClient:
		r.client = firstAddress(value)
		r.suspect[f] = r.client == "" && !isUnset(value) && !isAnonymous(value)
	case fieldTime:
		r.time = parseTimestamp(value)
		r.suspect[f] = r.time == timestamp{}
	}
	return true
}

func isUnset(value string) bool { return value == "" || value == "-" }

// isAnonymous reports whether a client value stands for a Unix socket or a withheld address.
func isAnonymous(value string) bool {
	return value == "unknown" || value == "unix" || strings.HasPrefix(value, "unix:")
}

// requestPath returns the path of a request target or of a request line, "METHOD TARGET VERSION". Other
// input, such as stray bytes of a TLS handshake, is treated as a target.
func requestPath(target string) string {
	if _, after, ok := strings.Cut(target, " "); ok && target[0] != '/' {
		target = after
		if i := strings.LastIndex(after, " HTTP/"); i >= 0 {
			target = after[:i]
		}
	}
	target, _, _ = strings.Cut(target, "?")
	target, _, _ = strings.Cut(target, "#")
	if i := strings.IndexByte(target, '/'); i > 1 && strings.HasPrefix(target[i-1:], "://") {
		_, path, _ := strings.Cut(target[i+2:], "/")
		return "/" + path
	}
	return target
}

// firstAddress returns the first IP address of a comma-separated list, such as X-Forwarded-For, in
// canonical form and without a port. It returns "" if there is none.
func firstAddress(list string) string {
	for s := range strings.SplitSeq(list, ",") {
		s = strings.TrimSpace(s)
		if strings.HasPrefix(s, "[") {
			s, _, _ = strings.Cut(s[1:], "]")
		} else if host, port, ok := strings.Cut(s, ":"); ok && isDigits(port) {
			s = host
		}
		if addr, err := netip.ParseAddr(s); err == nil && addr.Is4() {
			return s
		} else if err == nil {
			return addr.Unmap().WithZone("").String()
		}
	}
	return ""
}

func isDigits(s string) bool {
	return s != "" && !strings.ContainsFunc(s, func(c rune) bool { return c < '0' || c > '9' })
}

// isHostname reports whether s could be a DNS name. Its last label must contain a letter, which excludes
// dates, numbers and damaged IPv4 addresses.
func isHostname(s string) bool {
	const letters = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ_"
	return strings.Trim(s, letters+"0123456789.-") == "" &&
		strings.ContainsAny(s[strings.LastIndexByte(s, '.')+1:], letters)
}
