// Package accesslog implements quipu import, which counts the requests in web server access logs.
//
// Each log file is a source, with a position that records how much of it has been imported. The
// position is stored on the server and advances in the same atomic batch as the counts. Each line is
// therefore counted exactly once, regardless of crashes, retries and request ID retention. See
// [Importer].
package accesslog

import (
	"bytes"
	"strconv"
	"strings"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/quipudb/quipu"
)

// Format is the line format of a log.
type Format string

const (
	// FormatAuto parses lines that start with "{" as FormatJSON, and all others as FormatCommon.
	FormatAuto Format = "auto"
	// FormatCommon is Apache's common log format. Trailing fields are ignored, so it also covers the
	// combined format.
	//
	//	host ident user [time] "request" status bytes
	FormatCommon Format = "common"
	// FormatJSON is one JSON object per line, with the field names given by Fields.
	FormatJSON Format = "json"
)

// Fields holds the field names for FormatJSON. A dot selects a nested field, as in "request.uri".
// Every line must have Status and Path. Bytes and Client are optional.
type Fields struct {
	Status, Path, Bytes, Client string
}

// DefaultFields holds the default JSON field names.
var DefaultFields = Fields{Status: "status", Path: "path", Bytes: "bytes", Client: "client"}

// Request is a parsed log line.
type Request struct {
	Client string // empty if unknown
	Path   string // without the query
	Status int    // 100 to 599
	Bytes  int64  // response size, or 0 if unknown
}

// Parser parses log lines. It is safe for concurrent use.
type Parser struct {
	Format Format
	Fields Fields
}

// Parse parses one line, excluding its newline. It returns false if the line is malformed.
func (p *Parser) Parse(line []byte) (r Request, ok bool) {
	line = bytes.TrimSuffix(line, []byte{'\r'})
	switch {
	case p.Format == FormatJSON, p.Format == FormatAuto && len(line) > 0 && line[0] == '{':
		return p.parseJSON(line)
	default:
		return parseCommon(line)
	}
}

// parseCommon parses FormatCommon. It searches for delimiters instead of splitting on spaces, because
// the user name may contain spaces.
func parseCommon(line []byte) (r Request, ok bool) {
	host, rest, ok := bytes.Cut(line, []byte{' '})
	if !ok || len(host) == 0 {
		return r, false
	}
	_, rest, ok = bytes.Cut(rest, []byte("] \"")) // skip ident, user and time
	if !ok {
		return r, false
	}
	end := indexClosingQuote(rest)
	if end < 0 {
		return r, false
	}
	request := rest[:end]

	rest, ok = bytes.CutPrefix(rest[end+1:], []byte{' '})
	if !ok {
		return r, false
	}
	status, rest, _ := bytes.Cut(rest, []byte{' '})
	size, _, _ := bytes.Cut(rest, []byte{' '})
	if r.Status, ok = parseStatus(string(status)); !ok {
		return r, false
	}
	// The size is "-" if no body was sent.
	if string(size) != "-" {
		if r.Bytes, ok = parseSize(string(size)); !ok {
			return r, false
		}
	}
	r.Client = string(host)
	r.Path = requestPath(request)
	return r, true
}

// indexClosingQuote returns the index of the first unescaped double quote in s, or -1.
func indexClosingQuote(s []byte) int {
	for i := 0; i < len(s); i++ {
		switch s[i] {
		case '\\':
			i++
		case '"':
			return i
		}
	}
	return -1
}

// requestPath extracts the path from a request line, "METHOD TARGET VERSION". Input without a space,
// such as stray bytes of a TLS handshake, is treated as the target.
func requestPath(request []byte) string {
	target := request
	if _, after, ok := bytes.Cut(request, []byte{' '}); ok {
		target = after
		if i := bytes.LastIndex(after, []byte(" HTTP/")); i >= 0 {
			target = after[:i]
		}
	}
	return cutQuery(string(target))
}

func cutQuery(target string) string {
	if i := strings.IndexAny(target, "?#"); i >= 0 {
		return target[:i]
	}
	return target
}

func parseStatus(s string) (int, bool) {
	n, err := strconv.Atoi(s)
	return n, err == nil && len(s) == 3 && n >= 100 && n <= 599
}

// maxResponseBytes is the largest plausible response size, 16 TiB. It keeps a batch's sum within 64 bits.
// Otherwise one corrupt line could make the sum negative, or get its batch rejected forever.
const maxResponseBytes = 1 << 44

func parseSize(s string) (int64, bool) {
	n, err := strconv.ParseInt(s, 10, 64)
	return n, err == nil && n >= 0 && n <= maxResponseBytes
}

// allowInvalidUTF8 is needed because servers log arbitrary client input, such as user agents.
var allowInvalidUTF8 = jsontext.AllowInvalidUTF8(true)

func (p *Parser) parseJSON(line []byte) (r Request, ok bool) {
	var object map[string]jsontext.Value
	if err := json.Unmarshal(line, &object, allowInvalidUTF8); err != nil {
		return r, false
	}
	status, ok := jsonField(object, p.Fields.Status)
	if !ok {
		return r, false
	}
	if r.Status, ok = parseStatus(status); !ok {
		return r, false
	}
	path, ok := jsonField(object, p.Fields.Path)
	if !ok {
		return r, false
	}
	r.Path = cutQuery(path)
	if size, ok := jsonField(object, p.Fields.Bytes); ok && size != "-" {
		if r.Bytes, ok = parseSize(size); !ok {
			return r, false
		}
	}
	r.Client, _ = jsonField(object, p.Fields.Client)
	return r, true
}

// jsonField returns a string or number field as text. It returns false if the field is missing or has
// another type.
func jsonField(object map[string]jsontext.Value, name string) (string, bool) {
	v, ok := object[name]
	if !ok {
		head, tail, dotted := strings.Cut(name, ".")
		var inner map[string]jsontext.Value
		if !dotted || json.Unmarshal(object[head], &inner, allowInvalidUTF8) != nil {
			return "", false
		}
		return jsonField(inner, tail)
	}
	switch v.Kind() {
	case '"': // a string
		var s string
		err := json.Unmarshal(v, &s, allowInvalidUTF8)
		return s, err == nil
	case '0': // a number
		return string(v), true
	default:
		return "", false
	}
}

// counterNameForPath returns the counter name for a path, such as "path/a/b" for "/a/b". It returns
// pathOther if the path is empty or the name would not be valid.
func counterNameForPath(path string) string {
	if name := pathPrefix + strings.TrimPrefix(path, "/"); path != "" && quipu.IsValidName(name) {
		return name
	}
	return pathOther
}
