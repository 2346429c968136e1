package otlp

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"runtime"
	"slices"
	"strings"
	"testing"

	"go.opentelemetry.io/collector/pdata/pmetric"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/quipudb/quipu/clients/go/quipu"
	"github.com/quipudb/quipu/internal/metering"
)

func reserveAny(int) error { return nil }

// nest wraps content in messages with the given field numbers, outermost first.
func nest(content []byte, fields ...protowire.Number) []byte {
	for _, field := range slices.Backward(fields) {
		content = protowire.AppendBytes(protowire.AppendTag(nil, field, protowire.BytesType), content)
	}
	return content
}

func TestMalformedBodies(t *testing.T) {
	const attribute = `{"resourceMetrics":[{"resource":{"attributes":[{"value":`
	deepJSON := attribute + strings.Repeat(`{"arrayValue":{"values":[`, 100) + strings.Repeat(`]}}`, 100) + `}]}}]}`
	for encoding, bodies := range map[Encoding][]string{
		JSON: {
			"", "null", "[]", "{", "{}{}", `{"resourceMetrics":[{}]`, `{"resourceMetrics":7}`,
			`{"resourceMetrics":[null]}`, deepJSON,
			attribute + `{"intValue":1.5}}]}}]}`, attribute + `{"stringValue":{}}}]}}]}`,
			attribute + `{"boolValue":"true"}}]}}]}`,
			attribute + `{"bytesValue":"\""}}]}}]}`, attribute + `{"doubleValue":[]}}]}}]}`,
		},
		Protobuf: {
			"\x0a", "\x0a\x02\x0a", "\x08\x01", "\x00", strings.Repeat("\x7b", 1e6),
			string(nest(nest(nil, slices.Repeat([]protowire.Number{5, 1}, 40)...), 1, 1, 1, 2)),
			string(nest(nest(nil, slices.Repeat([]protowire.Number{2, 6, 1}, 25)...), 1, 1000, 2, 9, 1, 8, 7)),
		},
	} {
		for _, body := range bodies {
			if _, err := encoding.Decode([]byte(body), reserveAny); !errors.Is(err, quipu.ErrInvalid) {
				t.Errorf("%s %.40q: got %v, want an invalid body", encoding, body, err)
			}
		}
	}
}

// TestDecodeReservesEnough repeats the smallest encoding of each list element, and measures the decoded size.
func TestDecodeReservesEnough(t *testing.T) {
	const n = 20_000
	bodies := make(map[string]Encoding)
	for _, path := range [][]protowire.Number{
		{1}, {1, 1, 1}, {1, 1, 3}, {1, 1, 3, 3}, {1, 2}, {1, 1000}, {1, 2, 1, 3}, {1, 2, 2}, {1, 2, 2, 12},
		{1, 2, 2, 5, 1}, {1, 2, 2, 7, 1}, {1, 2, 2, 7, 1, 5}, {1, 2, 2, 7, 1, 7}, {1, 2, 2, 7, 1, 5, 7},
		{1, 2, 2, 9, 1}, {1, 2, 2, 9, 1, 8}, {1, 2, 2, 9, 1, 9}, {1, 2, 2, 10, 1}, {1, 2, 2, 10, 1, 1}, {1, 2, 2, 10, 1, 11},
		{1, 2, 2, 11, 1}, {1, 2, 2, 11, 1, 6}, {1, 2, 2, 11, 1, 7}, {1, 1, 1, 2, 5, 1}, {1, 1, 1, 2, 6, 1},
	} {
		last := len(path) - 1
		bodies[string(nest(bytes.Repeat(nest(nil, path[last]), n), path[:last]...))] = Protobuf
	}
	bodies[string(nest(make([]byte, n), 1, 2, 2, 10, 1, 8, 2))] = Protobuf
	const points = `{"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"exponentialHistogram":{"dataPoints":[`
	bodies[points+strings.Repeat("{},", n)+`{}]}}]}]}]}`] = JSON
	bodies[points+`{"positive":{"bucketCounts":[`+strings.Repeat("0,", n)+`0]}}]}}]}]}]}`] = JSON
	heapBytes := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	for text, encoding := range bodies {
		body, reserved, before := []byte(text), 0, heapBytes()
		req, err := encoding.Decode(body, func(n int) error { reserved = n; return nil })
		if used := heapBytes() - before; err != nil || used > reserved {
			t.Errorf("%.120q: uses %d bytes, but reserved %d; error %v", text, used, reserved, err)
		}
		runtime.KeepAlive(req)
	}
	if _, err := Protobuf.Decode(nil, func(int) error { return quipu.ErrBusy }); !errors.Is(err, quipu.ErrBusy) {
		t.Errorf("got %v, want the error of reserve", err)
	}
}

// TestJSONStopsAtFirstError sends flat JSON in which a decoder that continues after an error finds nested values.
func TestJSONStopsAtFirstError(t *testing.T) {
	const values = `{"resourceMetrics":[{"resource":{"attributes":[{"key":"a","value":{"arrayValue":{"values":`
	for _, body := range []string{
		values + `[1]` + strings.Repeat(`,"values":[1,"arrayValue"]`, 50_000) + `}}}]}}]}`,
		`{"resourceMetrics":["` + strings.Repeat(",{}", 50_000) + `"]}`,
	} {
		allocations := testing.AllocsPerRun(1, func() {
			if _, err := JSON.Decode([]byte(body), reserveAny); !errors.Is(err, quipu.ErrInvalid) {
				t.Errorf("got %v, want an invalid body", err)
			}
		})
		if allocations > 1000 {
			t.Errorf("%.120s: made %v allocations", body, allocations)
		}
	}
}

// TestLongJSONStringsAreReserved counts garbage too, because the copies of one string are live together.
func TestLongJSONStringsAreReserved(t *testing.T) {
	for _, unit := range []string{"x", `\n`, `é\n`, "\xff", "~"} {
		for _, format := range []string{
			`{"resourceMetrics":[{"schemaUrl":"%s"}]}`, `{"%s":1}`,
			`{"resourceMetrics":[{"resource":{"droppedAttributesCount":"%s"}}]}`,
		} {
			body, reserved := fmt.Appendf(nil, format, strings.Repeat(unit, 1<<20)), 0
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			JSON.Decode(body, func(n int) error { reserved = n; return nil })
			runtime.ReadMemStats(&after)
			if allocated := int(after.TotalAlloc - before.TotalAlloc); allocated > reserved+reserved/4 {
				t.Errorf("%q in %s: allocated %d bytes, but reserved %d", unit, format, allocated, reserved)
			}
		}
	}
}

// TestJSONMatchesPdata compares the translation with the decoder of pdata, on valid requests.
func TestJSONMatchesPdata(t *testing.T) {
	labels := attrs{"s": "\"é\n", "i": -1, "d": math.Inf(-1), "b": false, "y": []byte{0, 255}, "e": nil}
	labels["m"] = attrs{"l": []any{0, "", attrs{}}}
	p := testPoint{resource: labels, attrs: labels, unit: "s", start: epoch, bounds: []float64{-1, 0.1}}
	generated, _ := new(pmetric.JSONMarshaler).MarshalMetrics(newRequest(p.at(epoch, 0),
		p.at(epoch, 1e-9, 0, math.MaxUint64, 2)).metrics)
	const written = `{"unknown":[{"a":1}],"resource_metrics":[{"resource":null,"scopeMetrics":[{"metrics":[
		{"sum":{"aggregationTemporality":"AGGREGATION_TEMPORALITY_DELTA","is_monotonic":true,"dataPoints":[
			{"asInt":-5,"timeUnixNano":1893499200000000001,"flags":"1"},{"asInt":"0"},{"asDouble":"1e3"}]}},
		{"summary":{"dataPoints":[{"count":3,"sum":1,"quantileValues":[{"quantile":1,"value":2}]}]}},
		{"exponentialHistogram":{"dataPoints":[{"count":"3","zeroCount":1,"positive":{"bucketCounts":["2"]}}]}}]}]}]}`
	for _, body := range [][]byte{generated, []byte(written)} {
		req, err := JSON.Decode(body, reserveAny)
		expected, pdataErr := new(pmetric.JSONUnmarshaler).UnmarshalMetrics(body)
		if err != nil || pdataErr != nil {
			t.Fatal(err, pdataErr)
		}
		got, _ := new(pmetric.JSONMarshaler).MarshalMetrics(req.metrics)
		if want, _ := new(pmetric.JSONMarshaler).MarshalMetrics(expected); !bytes.Equal(got, want) {
			t.Errorf("got %s\nwant %s", got, want)
		}
	}
}

// TestSchemaIsComplete checks that the nesting check of protobuf visits every message that can hold another message.
func TestSchemaIsComplete(t *testing.T) {
	visited := make(map[protoreflect.FullName]bool)
	var visit func(protoreflect.MessageDescriptor, messageType)
	visit = func(message protoreflect.MessageDescriptor, typ messageType) {
		for i := range message.Fields().Len() {
			field := message.Fields().Get(i)
			if field.Message() == nil || visited[field.FullName()] {
				continue
			}
			visited[field.FullName()] = true
			if typ == flatMessage || int(field.Number()) >= len(schema[typ]) || schema[typ][field.Number()] == notMessage {
				t.Fatalf("the schema lacks %s", field.FullName())
			}
			visit(field.Message(), schema[typ][field.Number()])
		}
	}
	visit(requestDescriptor, requestMessage)
}

// TestAttributesDoNotExpand puts attributes that are large as text in each place that has attributes.
func TestAttributesDoNotExpand(t *testing.T) {
	const size = 4 << 20
	control := strings.Repeat("\x01", size)
	medium := make(attrs)
	for i := range size / 500 {
		medium[fmt.Sprint(i)] = []any{control[:500]}
	}
	for name, large := range map[string]attrs{
		"string":      {"service.name": control, "service.namespace": "x"},
		"array":       {"service.name": []any{"\x7f" + control}, "service.instance.id": []any{control}},
		"map":         {"service.name": attrs{control: 1}},
		"bytes":       {"service.name": []byte(control)},
		"numbers":     {"service.name": slices.Repeat([]any{1e-300}, size/11)},
		"key":         {strings.Repeat("a.", size/2): 1, "service.name": tooLongText},
		"many values": medium,
	} {
		f := newFixture(t, metering.OTLPConfig{ResourceAttributes: slices.Collect(maps.Keys(large))[:min(len(large), 100)]})
		inScope := func(sm pmetric.ScopeMetrics, _ pmetric.Metric) { sm.Scope().Attributes().FromRaw(large) }
		for i, p := range []testPoint{{resource: large}, {attrs: large}, {edit: inScope}} {
			p.start = epoch
			req := newRequest(p.at(second(1), 1))
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			report, err := f.receiver.Export(context.Background(), f.tenant, req)
			runtime.ReadMemStats(&after)
			if err != nil || report.Points[Accepted] != 1 || i < 2 && report.Warnings[Overflow] != 1 {
				t.Errorf("%s in place %d: got %v, %v", name, i, report, err)
			}
			// Hashing copies a value of type bytes, but the copy is garbage at once.
			if allocated := after.TotalAlloc - before.TotalAlloc; allocated > size*5/2 {
				t.Errorf("%s in place %d: allocated %d bytes", name, i, allocated)
			}
		}
	}
}

func FuzzProtobuf(f *testing.F) { fuzzExport(f, Protobuf, &pmetric.ProtoMarshaler{}) }
func FuzzJSON(f *testing.F)     { fuzzExport(f, JSON, &pmetric.JSONMarshaler{}) }

// fuzzExport checks that any body is either rejected, or has one outcome per point and creates only canonical series.
// Sending it again must change nothing.
func fuzzExport(f *testing.F, encoding Encoding, marshaler pmetric.Marshaler) {
	labels := attrs{"service.name": "web", "a.b": 1, "nested": attrs{"list": []any{0.5, true, []byte("x")}}}
	for _, p := range []testPoint{{start: epoch}, {delta: true}, {}} {
		p.attrs, p.resource, p.bounds = labels, labels, []float64{0.5}
		body, _ := marshaler.MarshalMetrics(newRequest(p.at(epoch, 1.5), p.at(second(1), 1), p.at(epoch, 2.5, 1, 2)).metrics)
		f.Add(body)
	}
	for _, name := range []string{"new series", "histogram, summary", "own metrics", "after a restart", "filter lifted"} {
		body, _ := marshaler.MarshalMetrics(scrapeRequest(strings.Split(scrapeCases[name].scrapes, ";")...).metrics)
		f.Add(body)
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		req, err := encoding.Decode(body, reserveAny)
		if err != nil {
			if !errors.Is(err, quipu.ErrInvalid) || len(encoding.Status(err.Error())) == 0 {
				t.Fatalf("got error %v", err)
			}
			return
		}
		f := newFixture(t, defaults)
		var totals [2]map[string]quipu.Decimal
		for i := range totals {
			report, err := f.receiver.Export(context.Background(), f.tenant, req)
			if err != nil {
				t.Fatal(err)
			}
			points := int64(req.Points())
			for _, n := range report.Points {
				points -= n
			}
			if rejected, _ := report.PartialSuccess(); points != 0 || rejected > 0 && len(encoding.Response(report)) == 0 {
				t.Fatalf("got outcomes %v for %d points", report.Points, req.Points())
			}
			if totals[i] = f.list(""); report.Points[Conflict] > 0 {
				return // a negative sum can make a later attempt succeed
			}
		}
		if !maps.Equal(totals[0], totals[1]) {
			t.Errorf("a retry changed the totals from %v to %v", totals[0], totals[1])
		}
		f.checkStreamCount()
		for name := range totals[0] {
			if _, _, ok := quipu.ParseSeries(name); !ok {
				t.Errorf("%q is not a canonical series name", name)
			}
		}
	})
}
