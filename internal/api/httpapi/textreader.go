package httpapi

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"reflect"
	"strings"

	"github.com/quipudb/quipu/internal/wire"
)

const textBlockBytes = 4 << 10

// textReader reads the strings and IDs of a large request, without an allocation for each. Its results share memory, so
// code that keeps one beyond the request must clone it. Like json.Unmarshal, it treats null as an omitted value.
type textReader struct {
	block strings.Builder // holds the most recent strings
}

func (r *textReader) readString(d *jsontext.Decoder) (string, error) {
	value, err := d.ReadValue()
	if err != nil {
		return "", err
	}
	switch value.Kind() {
	case '"':
		content, err := wire.Unquote(value)
		return r.newString(content), err
	case 'n':
		return "", nil
	default:
		return "", &json.SemanticError{JSONPointer: d.StackPointer(), GoType: reflect.TypeFor[string]()}
	}
}

// readNonEmpty reads a wire.NonEmpty.
func (r *textReader) readNonEmpty(d *jsontext.Decoder) (string, error) {
	isString := d.PeekKind() == '"'
	s, err := r.readString(d)
	if err == nil && isString && s == "" {
		return "", &json.SemanticError{JSONPointer: d.StackPointer(), Err: wire.ErrEmptyString}
	}
	return s, err
}

// readID reads a wire.ID or a wire.NonEmptyID. It leaves strings and nulls to readText.
func (r *textReader) readID(d *jsontext.Decoder, readText func(*jsontext.Decoder) (string, error)) (string, error) {
	if kind := d.PeekKind(); kind == '"' || kind == 'n' {
		return readText(d)
	}
	value, err := d.ReadValue()
	if err != nil {
		return "", err
	}
	if value.Kind() != '0' {
		return "", &json.SemanticError{JSONPointer: d.StackPointer(), GoType: reflect.TypeFor[wire.ID]()}
	}
	if err := wire.CheckIDNumber(value); err != nil {
		return "", &json.SemanticError{JSONPointer: d.StackPointer(), Err: err}
	}
	return r.newString(value), nil
}

// newString returns string(b), with one allocation for many calls.
func (r *textReader) newString(b []byte) string {
	if r.block.Len()+len(b) > textBlockBytes {
		r.block.Reset()
		r.block.Grow(textBlockBytes)
	}
	start := r.block.Len()
	r.block.Write(b)
	return r.block.String()[start:]
}
