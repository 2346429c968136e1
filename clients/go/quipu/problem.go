package quipu

import (
	"fmt"
	"strconv"
	"strings"
)

// ProblemPrefix starts the type of every [Problem]. The rest is the name of a Code, or identifies a
// failure that has no code.
const (
	ProblemPrefix   = "urn:quipu:problem:"
	ProblemNotFound = ProblemPrefix + "not-found"
	ProblemRejected = ProblemPrefix + "rejected" // an administrative action is not allowed
)

// Problem is an RFC 9457 error with Quipu's extension fields.
type Problem struct {
	Type      string     `json:"type" doc:"Stable identifier: 'urn:quipu:problem:' followed by the error code."`
	Title     string     `json:"title"`
	Status    StatusCode `json:"status"`
	Detail    string     `json:"detail,omitempty"`
	Field     string     `json:"field,omitempty" doc:"The field, header or parameter that caused the error."`
	Outcome   string     `json:"outcome" enum:"not_applied,unknown" doc:"'unknown' means that the request may have been applied."`
	Retryable bool       `json:"retryable" doc:"Whether a retry may succeed. If the outcome is unknown, retry only with the same request ID."`
	// Value and Revision describe the name if its state caused the error. Value is that of a counter or field.
	Value    *Decimal `json:"value,omitempty"`
	Revision *uint64  `json:"revision,omitempty"`

	Backup string `json:"backup,omitempty" doc:"The ID of a backup that is newer than the data."`
}

// IsQuipu reports whether p has one of Quipu's types. A proxy can send problems of its own.
func (p *Problem) IsQuipu() bool { return strings.HasPrefix(p.Type, ProblemPrefix) }

// Err returns p as an error. Its code is [CodeUnknown], which is the safe assumption, unless p is Quipu's and has the
// outcome "not_applied". An error code that this package does not know becomes [CodeUnrecognized] or
// [CodeUnrecognizedTemporary], and the message then names it.
func (p *Problem) Err() *Error {
	e := &Error{Code: CodeUnknown, Message: p.Detail, Field: p.Field}
	if !p.IsQuipu() || p.Outcome != NotApplied.String() {
		return e
	}
	switch p.Type {
	case ProblemNotFound:
		return Invalid("path", "was not found: %s", p.Detail)
	case ProblemRejected:
		e.Code = CodeInvalid
		return e
	}
	name := strings.TrimPrefix(p.Type, ProblemPrefix)
	for code, t := range codeTexts {
		if t.name == name && code != CodeOK {
			e.Code = code
			return e
		}
	}
	e.Code = CodeUnrecognized
	if p.Retryable {
		e.Code = CodeUnrecognizedTemporary
	}
	e.Message = fmt.Sprintf("%v (error code %q)", e, name)
	return e
}

// StatusCode is an HTTP status code. It is encoded as a JSON number even with ?int64=string.
type StatusCode int

// MarshalJSON implements json.Marshaler.
func (s StatusCode) MarshalJSON() ([]byte, error) { return strconv.AppendInt(nil, int64(s), 10), nil }
