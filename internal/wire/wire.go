// Package wire holds the JSON types of the HTTP API that the server shares with the client and the tools. The types that
// the client's users see are in package client, and the server uses those too.
//
// The tags doc, enum and others describe a field in /openapi.json. Pointer fields distinguish an omitted value from zero.
package wire

import (
	"errors"
	"strconv"

	"github.com/quipudb/quipu"
)

// Errors from decoding a [Number] and a [NonEmpty].
var (
	ErrInvalidNumber = errors.New("invalid number")
	ErrEmptyString   = errors.New("empty string")
)

// Number is an amount in a request: a JSON number, or a string that holds one. Unlike a quipu.Decimal, it rejects null.
type Number quipu.Decimal

// MarshalJSON implements json.Marshaler.
func (n *Number) MarshalJSON() ([]byte, error) { return quipu.Decimal(*n).MarshalJSON() }

// UnmarshalJSON implements json.Unmarshaler. It accepts the numbers that quipu.ParseDecimal accepts.
func (n *Number) UnmarshalJSON(value []byte) error {
	if len(value) > 0 && value[0] == '"' {
		text, err := strconv.Unquote(string(value)) // some encoders escape the plus sign of an exponent
		if err != nil {
			return ErrInvalidNumber
		}
		value = []byte(text)
	}
	if (*quipu.Decimal)(n).UnmarshalText(value) != nil {
		return ErrInvalidNumber
	}
	return nil
}

// NonEmpty is an optional string field. Decoding rejects "", which would look like an omitted field.
type NonEmpty string

// UnmarshalText implements encoding.TextUnmarshaler.
func (s *NonEmpty) UnmarshalText(text []byte) error {
	if len(text) == 0 {
		return ErrEmptyString
	}
	*s = NonEmpty(text)
	return nil
}

// Stale is embedded in the responses of routes that support stale reads.
type Stale struct {
	AgeMs *int64 `json:"ageMs,omitempty" doc:"For a stale read, the age of the data in milliseconds, excluding network and disk delays."`
}

// Page is embedded in the responses of the list routes.
type Page struct {
	Cursor string `json:"cursor" doc:"Empty on the last page."`
	Stale
}

// ProblemPrefix starts the type of every [Problem]. The rest is the name of a quipu.Code, or identifies a failure that has no code.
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
	Value    *quipu.Decimal `json:"value,omitempty"`
	Revision *uint64        `json:"revision,omitempty"`

	Backup string `json:"backup,omitempty" doc:"The ID of a backup that is newer than the data."`
}

// StatusCode is an HTTP status code. It is encoded as a JSON number even with ?int64=string.
type StatusCode int

// MarshalJSON implements json.Marshaler.
func (s StatusCode) MarshalJSON() ([]byte, error) { return strconv.AppendInt(nil, int64(s), 10), nil }
