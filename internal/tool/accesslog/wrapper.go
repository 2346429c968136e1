package accesslog

import (
	"regexp"
	"strings"
)

// message is the text that a server logged, without the wrapper of a container runtime.
type message struct {
	text     string
	wrapper  string     // name of the outermost wrapper that was removed, if any
	stderr   bool       // the container wrote the text to standard error
	fragment bool       // a later line completes the text
	w3c      *w3cHeader // the #Fields directive in effect, if any
}

// headers lists the prefixes that log collectors put before a message.
var headers = []struct {
	name   string
	prefix *regexp.Regexp
}{
	// RFC 5424.
	{"syslog", regexp.MustCompile(`^(?:<\d+>)?1 \S+ \S+ \S+ \S+ \S+ (?:-|(?:\[(?:[^\]\\]|\\.)*\])+) +\x{FEFF}?`)},
	// RFC 3164, in which the host is optional, and the same with an RFC 3339 time. BusyBox adds the facility.
	{"syslog", regexp.MustCompile(`^(?:<\d+>)?(?:[A-Z][a-z]{2} [ \d]?\d [\d:.]+|\d{4}-\d\d-\d\dT\S+) ` +
		`(?:\S+ )??(?:[a-z\d]+\.[a-z]+ )?[^\s:]+: +`)},
	// The option --timestamps of docker logs and kubectl logs.
	{"timestamped lines", regexp.MustCompile(`^\d{4}-\d\d-\d\dT\S+ `)},
}

// maxHeaderBytes limits the search for a header.
const maxHeaderBytes = 2 << 10

// removeHeader removes a syslog header, and reports whether there was one.
func (m *message) removeHeader() bool {
	for _, h := range headers {
		if prefix := h.prefix.FindString(m.text[:min(len(m.text), maxHeaderBytes)]); prefix != "" {
			m.text = m.text[len(prefix):]
			if m.wrapper == "" {
				m.wrapper = h.name
			}
			return true
		}
	}
	return false
}

// unwrapper turns lines into messages. It must see every line of the log, including those that were
// already imported, because the meaning of a line can depend on earlier lines.
type unwrapper struct {
	w3c            *w3cHeader
	stdout, stderr []byte // fragments of the incomplete message on each stream
}

// readComment interprets a line that starts with "#".
func (u *unwrapper) readComment(text string) {
	if list, ok := strings.CutPrefix(text, "#Fields:"); ok {
		u.w3c = parseW3CHeader(list)
	}
}

// unwrap returns the message of a line. An unterminated line will be unwrapped again, so it leaves the
// state unchanged.
func (u *unwrapper) unwrap(l *line) message {
	m := u.unwrapContainer(l)
	m.w3c = u.w3c
	// A comment in a wrapper becomes an empty message.
	if inner := m; !m.fragment && strings.IndexByte(m.text, '#') >= 0 {
		if inner.removeHeader(); strings.HasPrefix(inner.text, "#") {
			if m.text = ""; l.terminated {
				u.readComment(inner.text)
			}
		}
	}
	return m
}

// unwrapContainer removes the wrapper of a container runtime, if there is one, and joins fragments.
func (u *unwrapper) unwrapContainer(l *line) message {
	m, ok := unwrapCRI(l.text)
	if !ok {
		m, ok = unwrapDocker(l.text)
	}
	if !ok {
		return message{text: l.text}
	}
	fragments := &u.stdout
	if m.stderr {
		fragments = &u.stderr
	}
	if m.fragment {
		if l.terminated && len(*fragments) <= maxLineBytes {
			*fragments = append(*fragments, m.text...)
		}
		return m
	}
	m.text = strings.TrimSuffix(string(*fragments)+m.text, "\r")
	if l.terminated {
		*fragments = nil
	}
	return m
}

// unwrapCRI parses a Kubernetes container log line, "TIME STREAM TAG TEXT". The tag P marks a fragment.
func unwrapCRI(text string) (message, bool) {
	if len(text) < len("2006-01-02T") || text[4] != '-' || text[10] != 'T' {
		return message{}, false
	}
	_, text, _ = strings.Cut(text, " ")
	stream, text, _ := strings.Cut(text, " ")
	tags, text, _ := strings.Cut(text, " ")
	tag, _, _ := strings.Cut(tags, ":")
	m := message{text: text, wrapper: "CRI", stderr: stream == "stderr", fragment: tag == "P"}
	return m, (m.stderr || stream == "stdout") && (m.fragment || tag == "F")
}

// unwrapDocker parses a line of Docker's json-file driver. Text without a newline is a fragment.
func unwrapDocker(text string) (message, bool) {
	if text[0] != '{' || !strings.Contains(text, `"log":`) {
		return message{}, false
	}
	object := parseJSONObject(text)
	stream, _ := object.get("stream")
	text, ok := object.get("log")
	text, complete := strings.CutSuffix(text, "\n")
	m := message{text: text, wrapper: "Docker json-file", stderr: stream == "stderr", fragment: !complete}
	return m, ok && (m.stderr || stream == "stdout")
}
