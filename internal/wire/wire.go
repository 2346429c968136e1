// Package wire holds the JSON types of the HTTP API that the server shares with the client and the
// tools. The types that the client's users see are in package client, and the server uses those too.
//
// The tags doc, enum and others describe a field in /openapi.json. Pointer fields distinguish an
// omitted value from zero.
package wire

import (
	"errors"
	"strconv"

	"github.com/quipudb/quipu/clients/go/quipu"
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

// UnmarshalJSON implements json.Unmarshaler. It accepts the numbers that quipu.RoundDecimal accepts.
func (n *Number) UnmarshalJSON(value []byte) error {
	if len(value) > 0 && value[0] == '"' {
		text, err := strconv.Unquote(string(value)) // some encoders escape the plus sign of an exponent
		if err != nil {
			return ErrInvalidNumber
		}
		value = []byte(text)
	}
	if (*quipu.Decimal)(n).UnmarshalText(value) == nil { // unlike the call below, this does not allocate for an integer
		return nil
	}
	d, err := quipu.RoundDecimal(string(value))
	if err != nil {
		return ErrInvalidNumber
	}
	*n = Number(d)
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
