package httpapi

import (
	"errors"
	"math"

	"github.com/danielgtaylor/huma/v2"
	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/quipudb/quipu"
)

// number is a quipu.Decimal in a request or response body. Unlike quipu.Decimal, it is encoded as a string with
// ?int64=string, names its field in errors, and has an OpenAPI schema.
type number quipu.Decimal

var errInvalidNumber = errors.New("invalid number")

// UnmarshalJSONFrom implements json.UnmarshalerFrom. It accepts any JSON number that quipu.ParseDecimal accepts.
func (n *number) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	value, err := d.ReadValue()
	if err == nil && (value.Kind() != '0' || (*quipu.Decimal)(n).UnmarshalText(value) != nil) {
		return errInvalidNumber
	}
	return err
}

// MarshalJSONTo implements json.MarshalerTo.
func (n number) MarshalJSONTo(e *jsontext.Encoder) error {
	quoted, _ := json.GetOption(e.Options(), json.StringifyNumbers)
	return e.WriteValue(n.append(e.AvailableBuffer(), quoted))
}

func (n number) append(out []byte, quoted bool) []byte {
	if !quoted {
		return quipu.Decimal(n).Append(out)
	}
	return append(quipu.Decimal(n).Append(append(out, '"')), '"')
}

// Schema implements huma.SchemaProvider.
func (number) Schema(huma.Registry) *huma.Schema {
	// The bounds in huma.Schema are floats, which would be rounded.
	return &huma.Schema{Type: huma.TypeNumber, Extensions: object{"minimum": int64(math.MinInt64), "exclusiveMaximum": uint64(1 << 63)}}
}

// optionalNumber is a number for a field with the option omitzero. Unlike a pointer, it needs no allocation.
type optionalNumber struct {
	number
	present bool
}
