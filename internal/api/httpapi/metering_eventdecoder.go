package httpapi

import (
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"reflect"
	"time"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering/usage"
	"github.com/quipudb/quipu/internal/wire"
)

const maxEventLabels = quipu.MaxNameBytes // a series name has no room for more

// eventDecoder decodes and validates events, whose schema is eventJSON. Like json.Unmarshal, it
// treats null as an omitted value, which leaves it to rejectNulls.
//
// It reads tokens, so that an event needs no allocation of its own.
type eventDecoder struct {
	last eventFields // the most recently decoded event

	textReader
	times     []time.Time // holds the targets of usage.Event.Time
	validator usage.Validator
}

// eventFields is an event before validation.
type eventFields struct {
	usage.EventFields
	time string
}

// UnmarshalJSONFrom implements json.UnmarshalerFrom. It decodes one event into ed.last.
func (ed *eventDecoder) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	f := &ed.last
	*f = eventFields{EventFields: usage.EventFields{Labels: f.Labels[:0]}}
	return wire.EachMember(d, func(name []byte) (err error) {
		switch string(name) {
		case "id":
			f.ID, err = ed.readID(d, ed.readString)
		case "time":
			f.time, err = ed.readNonEmpty(d)
		case "name":
			f.Name, err = ed.readString(d)
		case "labels":
			err = ed.readLabels(d)
		case "subject":
			f.Subject, err = ed.readID(d, ed.readNonEmpty)
		case "value":
			err = ed.readValue(d)
		case "item":
			f.Item, err = ed.readID(d, ed.readNonEmpty)
		default:
			err = &json.SemanticError{JSONPointer: d.StackPointer(), Err: json.ErrUnknownName}
		}
		return err
	})
}

func (ed *eventDecoder) readLabels(d *jsontext.Decoder) error {
	if d.PeekKind() == '[' {
		return skipEmptyArray(d)
	}
	return wire.EachMember(d, func(name []byte) (err error) {
		if len(ed.last.Labels) == maxEventLabels {
			return quipu.Invalid(fieldAt(d.StackPointer().Parent()), "has more than %d entries", maxEventLabels)
		}
		label := quipu.Label{Name: ed.newString(name)}
		label.Value, err = ed.readString(d)
		ed.last.Labels = append(ed.last.Labels, label)
		return err
	})
}

// skipEmptyArray consumes [] in place of an object. PHP writes it for an empty map.
func skipEmptyArray(d *jsontext.Decoder) error {
	array, err := d.ReadValue()
	if err == nil && len(bytes.TrimSpace(array[1:len(array)-1])) > 0 {
		return &json.SemanticError{JSONPointer: d.StackPointer(), GoType: reflect.TypeFor[map[string]string]()}
	}
	return err
}

func (ed *eventDecoder) readValue(d *jsontext.Decoder) error {
	value, err := d.ReadValue()
	if err != nil || value.Kind() == 'n' {
		return err
	}
	if err := (*wire.Number)(&ed.last.Value).UnmarshalJSON(value); err != nil {
		return &json.SemanticError{JSONPointer: d.StackPointer(), Err: err}
	}
	ed.last.HasValue = true
	return nil
}

// event validates and returns the most recently decoded event.
func (ed *eventDecoder) event() (usage.Event, error) {
	e, err := ed.validator.Validate(&ed.last.EventFields)
	if err != nil || ed.last.time == "" {
		return e, err
	}
	t, err := wire.ParseTime(ed.last.time)
	if err != nil {
		return e, quipu.Invalid("time", "%v, not %.64q", err, ed.last.time)
	}
	ed.times = append(ed.times, t)
	e.Time = &ed.times[len(ed.times)-1]
	return e, nil
}
