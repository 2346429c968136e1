package otlp

import (
	"bytes"
	"encoding/base64"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	metricspb "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// requestDescriptor has the same fields as an ExportMetricsServiceRequest, whose package depends on gRPC.
var requestDescriptor = new(metricspb.MetricsData).ProtoReflect().Descriptor()

// otherSignals holds the top-level fields of the requests for traces, logs and profiles. If they were ignored like
// other unknown fields, a sender with the wrong endpoint would see its exports succeed.
var otherSignals = []string{
	"resourceSpans", "resource_spans", "resourceLogs", "resource_logs", "resourceProfiles", "resource_profiles",
}

// OnlyMetrics tells a sender of traces or logs how to correct its settings.
const OnlyMetrics = "Quipu accepts only metrics; set OTEL_TRACES_EXPORTER=none and OTEL_LOGS_EXPORTER=none, " +
	"or point only OTEL_EXPORTER_OTLP_METRICS_ENDPOINT at Quipu"

// measureJSON estimates the memory to translate and decode body. Each element of a list follows "[" or ",".
func measureJSON(body []byte) (int, error) {
	size := 4 * len(body) // a string is unescaped, copied, translated and decoded
	if !utf8.Valid(body) {
		size *= 8 // each invalid byte becomes three, in buffers that then grow
	}
	return size + (bytes.Count(body, []byte("["))+bytes.Count(body, []byte(",")))*largeMessageBytes, nil
}

// jsonToProtobuf translates a request, and stops at the first error. The JSON decoder of pdata is not safe for hostile
// input: it continues after an error, and can then recurse without a limit, even if the JSON is flat. Package protojson
// fails a whole export for one string with invalid UTF-8, and takes the hex IDs of exemplars for base64.
func jsonToProtobuf(body []byte) ([]byte, error) {
	d := jsontext.NewDecoder(bytes.NewBuffer(body), jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
	out, err := appendMessage(make([]byte, 0, len(body)), d, requestDescriptor, 0)
	if syntax, ok := errors.AsType[*jsontext.SyntacticError](err); ok {
		err = syntax.Err // without the name of the Go package
	}
	if err != nil {
		return nil, fmt.Errorf("near byte %d: %w", d.InputOffset(), err)
	}
	if _, err := d.ReadToken(); !errors.Is(err, io.EOF) {
		return nil, errors.New("unexpected data after the object")
	}
	return out, nil
}

// expect reads a delimiter of the named object or list.
func expect(d *jsontext.Decoder, kind jsontext.Kind, name protoreflect.Name) error {
	token, err := d.ReadToken()
	if err == nil && token.Kind() != kind {
		return fmt.Errorf("%s: got %q, want %q", name, token.Kind(), kind)
	}
	return err
}

func appendMessage(out []byte, d *jsontext.Decoder, message protoreflect.MessageDescriptor, depth int) ([]byte, error) {
	if depth > maxDepth {
		return nil, errTooDeep
	}
	err := expect(d, '{', message.Name())
	for err == nil {
		var name jsontext.Token
		if name, err = d.ReadToken(); err != nil || name.Kind() == '}' {
			break
		}
		text := name.String()
		field := message.Fields().ByJSONName(text)
		if field == nil {
			field = message.Fields().ByTextName(text)
		}
		switch {
		case depth == 0 && slices.Contains(otherSignals, text):
			err = fmt.Errorf("found %s: %s", text, OnlyMetrics)
		case field == nil, d.PeekKind() == 'n', field.Name() == "exemplars": // exemplars are unused, and have IDs in hex
			err = d.SkipValue()
		case field.IsList():
			err = expect(d, '[', field.Name())
			for err == nil && d.PeekKind() != ']' {
				out, err = appendField(out, d, field, depth)
			}
			if err == nil {
				err = expect(d, ']', field.Name())
			}
		default:
			out, err = appendField(out, d, field, depth)
		}
	}
	return out, err
}

func appendField(out []byte, d *jsontext.Decoder, field protoreflect.FieldDescriptor, depth int) ([]byte, error) {
	if field.Kind() != protoreflect.MessageKind {
		token, err := d.ReadToken()
		if err != nil {
			return nil, err
		}
		return appendScalar(out, token, field)
	}
	out = protowire.AppendTag(out, field.Number(), protowire.BytesType)
	start := len(out)
	out, err := appendMessage(out, d, field.Message(), depth+1)
	if err != nil {
		return nil, err
	}
	return slices.Insert(out, start, protowire.AppendVarint(make([]byte, 0, 8), uint64(len(out)-start))...), nil
}

// appendScalar accepts a number with or without quotes, and an enum as a name or a number.
func appendScalar(out []byte, token jsontext.Token, field protoreflect.FieldDescriptor) (_ []byte, err error) {
	text, isString := token.String(), token.Kind() == '"'
	tag := func(t protowire.Type) []byte { return protowire.AppendTag(out, field.Number(), t) }
	switch kind := field.Kind(); {
	case kind == protoreflect.StringKind && isString:
		return protowire.AppendString(tag(protowire.BytesType), text), nil
	case kind == protoreflect.BytesKind && isString:
		var value []byte
		value, err = base64Encoding(text).DecodeString(text)
		out = protowire.AppendBytes(tag(protowire.BytesType), value)
	case kind == protoreflect.BoolKind && (token.Kind() == 't' || token.Kind() == 'f'):
		out = protowire.AppendVarint(tag(protowire.VarintType), protowire.EncodeBool(token.Bool()))
	case kind == protoreflect.EnumKind && field.Enum().Values().ByName(protoreflect.Name(text)) != nil:
		enumValue := field.Enum().Values().ByName(protoreflect.Name(text))
		out = protowire.AppendVarint(tag(protowire.VarintType), uint64(enumValue.Number()))
	case kind == protoreflect.DoubleKind:
		var value float64
		value, err = strconv.ParseFloat(text, 64)
		out = protowire.AppendFixed64(tag(protowire.Fixed64Type), math.Float64bits(value))
	case kind == protoreflect.StringKind, kind == protoreflect.BytesKind, kind == protoreflect.BoolKind:
		err = strconv.ErrSyntax
	default:
		return appendInteger(out, text, field)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %.64q is not a valid %v", field.JSONName(), text, field.Kind())
	}
	return out, nil
}

// base64Encoding returns the encoding of text. ProtoJSON allows both alphabets, with or without padding.
func base64Encoding(text string) *base64.Encoding {
	encoding := base64.StdEncoding
	if strings.ContainsAny(text, "-_") {
		encoding = base64.URLEncoding
	}
	if !strings.Contains(text, "=") {
		return encoding.WithPadding(base64.NoPadding)
	}
	return encoding
}
